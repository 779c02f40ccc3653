//! A minimal test client that sends and receives raw frames.

use std::collections::HashMap;
use std::io::ErrorKind;

use bytes::{Bytes, BytesMut};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::Frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::with_timeout;

/// One client connection. Responses are buffered until the test asks for them.
pub struct RawClient {
    pub socket: TcpStream,
    buffer: BytesMut,
    responses: HashMap<i32, Vec<Frame>>,
    /// Requests from the server (no response flag), in the order of arrival.
    pub pushed: Vec<Command>,
}

impl RawClient {
    pub async fn connect(address: impl tokio::net::ToSocketAddrs) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        Self::from_socket(socket)
    }

    /// Like [`Self::connect`], but retries until the port is open.
    pub async fn connect_when_open(address: std::net::SocketAddr) -> Self {
        with_timeout("the port to open", async {
            loop {
                match TcpStream::connect(address).await {
                    Ok(socket) => return Self::from_socket(socket),
                    Err(_) => tokio::task::yield_now().await,
                }
            }
        })
        .await
    }

    /// Asserts that a connection is refused, or is reset during or after the connect. Returns once
    /// the port is closed.
    pub async fn expect_refused(address: std::net::SocketAddr) {
        let result = match TcpStream::connect(address).await {
            Ok(mut socket) => with_timeout("a reset", socket.read(&mut [0])).await,
            Err(err) => Err(err),
        };
        let kind = result.unwrap_err().kind();
        assert!(
            matches!(kind, ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused),
            "{kind}"
        );
        super::await_port_closed(address).await;
    }

    /// Connects from the given loopback address, to simulate another host.
    pub async fn connect_from(from: [u8; 4], address: std::net::SocketAddr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        Self::from_socket(socket.connect(address).await.unwrap())
    }

    fn from_socket(socket: TcpStream) -> Self {
        socket.set_nodelay(true).unwrap();
        Self { socket, buffer: BytesMut::new(), responses: HashMap::new(), pushed: Vec::new() }
    }

    /// Sends a request with the given opaque.
    pub async fn send(&mut self, mut request: Command, opaque: i32) {
        request.header.opaque = opaque;
        self.send_bytes(&request.encode()).await;
    }

    pub async fn send_bytes(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).await.unwrap();
    }

    /// Waits for the response frame with the given opaque.
    pub async fn response_frame(&mut self, opaque: i32) -> Frame {
        loop {
            if let Some(frame) = self.responses.get_mut(&opaque).and_then(Vec::pop) {
                return frame;
            }
            let frame = self.next_frame().await.expect("connection closed before the response");
            let command = Command::decode(&frame).unwrap();
            if command.is_response() {
                let waiting = self.responses.entry(command.header.opaque).or_default();
                waiting.insert(0, frame);
            } else {
                self.pushed.push(command);
            }
        }
    }

    pub async fn response(&mut self, opaque: i32) -> Command {
        Command::decode(&self.response_frame(opaque).await).unwrap()
    }

    /// Sends a request and waits for its response.
    pub async fn call(&mut self, request: Command, opaque: i32) -> Command {
        self.send(request, opaque).await;
        self.response(opaque).await
    }

    /// Reads the next frame of any kind; `None` once the server has closed the connection.
    pub async fn next_frame(&mut self) -> Option<Frame> {
        let (socket, buffer) = (&mut self.socket, &mut self.buffer);
        with_timeout("a frame", super::next_frame(socket, buffer)).await
    }

    /// Waits for the connection to close. Panics if a frame arrives first.
    pub async fn expect_closed(&mut self) {
        assert_eq!(self.next_frame().await, None, "expected the connection to close");
    }

    /// Like [`Self::expect_closed`], but requires a TCP reset.
    pub async fn expect_reset(&mut self) {
        let result = with_timeout("a reset", async {
            loop {
                match self.socket.read_buf(&mut self.buffer).await {
                    Ok(0) => return None,
                    Ok(_) => {}
                    Err(err) => return Some(err.kind()),
                }
            }
        });
        assert_eq!(result.await, Some(ErrorKind::ConnectionReset));
        assert_eq!(Frame::take(&mut self.buffer), Ok(None), "unexpected frame before the reset");
    }
}

/// A send (code 310) as the Java client writes it, with these properties.
pub fn send_v2(topic: &str, queue: i32, properties: &str, body: impl Into<Bytes>) -> Command {
    let queue = queue.to_string();
    let ext = [
        ("a", "group"),
        ("b", topic),
        ("c", "TBW102"),
        ("d", "4"),
        ("e", queue.as_str()),
        ("f", "0"),
        ("g", "1700000000000"),
        ("h", "0"),
        ("i", properties),
        ("j", "0"),
        ("k", "false"),
        ("m", "false"),
    ];
    Command::request(310, &ext, body.into())
}

/// A send (code 10) with full ext field names.
pub fn send_v1(topic: &str, queue: i32, properties: &str, body: impl Into<Bytes>) -> Command {
    let queue = queue.to_string();
    let ext = [
        ("producerGroup", "group"),
        ("topic", topic),
        ("defaultTopic", "TBW102"),
        ("defaultTopicQueueNums", "4"),
        ("queueId", queue.as_str()),
        ("sysFlag", "0"),
        ("bornTimestamp", "1700000000000"),
        ("flag", "0"),
        ("properties", properties),
        ("reconsumeTimes", "0"),
        ("unitMode", "false"),
        ("batch", "false"),
    ];
    Command::request(10, &ext, body.into())
}

/// Encodes a batch body from (properties, body) pairs.
pub fn batch(entries: &[(&str, &str)]) -> Bytes {
    let mut body = Vec::new();
    for (properties, text) in entries {
        let size = 22 + properties.len() + text.len();
        for word in [size, 0, 0, 0, text.len()] {
            body.extend_from_slice(&u32::try_from(word).unwrap().to_be_bytes());
        }
        body.extend_from_slice(text.as_bytes());
        body.extend_from_slice(&u16::try_from(properties.len()).unwrap().to_be_bytes());
        body.extend_from_slice(properties.as_bytes());
    }
    body.into()
}
