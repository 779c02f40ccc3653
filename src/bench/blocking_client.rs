//! A blocking remoting connection: raw frames and synchronous requests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use crate::net::tls;
use crate::remoting::code::request;
use crate::remoting::command::Command;
use crate::remoting::frame::Frame;
use crate::remoting::route::broker_addresses;

const READ_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BUFFER_BYTES: usize = 64 << 10;

/// The client or server side of a connection.
pub(super) struct BlockingConn {
    socket: TcpStream,
    /// The TLS stream on top of `socket`, if TLS is used.
    tls_stream: Option<StreamOwned<ClientConnection, TcpStream>>,
    buffer: BytesMut,
    read_buffer: Vec<u8>,
}

impl BlockingConn {
    pub(super) fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let socket =
            TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        Self::from_socket(socket)
    }

    /// Connects with TLS, without verifying the server certificate.
    pub(super) fn open_tls(address: SocketAddr) -> anyhow::Result<Self> {
        let mut conn = Self::open(address)?;
        let tls_conn = tls::unverified_connection(address.ip())?;
        conn.tls_stream = Some(StreamOwned::new(tls_conn, conn.socket.try_clone()?));
        Ok(conn)
    }

    pub(super) fn from_socket(socket: TcpStream) -> anyhow::Result<Self> {
        socket.set_nodelay(true)?;
        Ok(Self {
            socket,
            tls_stream: None,
            buffer: BytesMut::new(),
            read_buffer: vec![0; READ_BUFFER_BYTES],
        })
    }

    /// Clones the socket for a reader thread. Not for TLS connections.
    pub(super) fn clone_reader(&self) -> anyhow::Result<Self> {
        Self::from_socket(self.socket.try_clone()?)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let written = match &mut self.tls_stream {
            Some(tls_conn) => tls_conn.write_all(bytes),
            None => self.socket.write_all(bytes),
        };
        written.context("cannot write to the connection")
    }

    /// Blocks until more bytes are buffered for [`Self::next_frame`]. Returns `false` at end of stream.
    pub(super) fn fill(&mut self) -> anyhow::Result<bool> {
        let n = match &mut self.tls_stream {
            Some(tls_conn) => tls_conn.read(&mut self.read_buffer)?,
            None => self.socket.read(&mut self.read_buffer)?,
        };
        self.buffer.extend_from_slice(self.read_buffer.get(..n).unwrap_or_default());
        Ok(n > 0)
    }

    /// Takes the next complete frame from the buffer.
    pub(super) fn next_frame(&mut self) -> anyhow::Result<Option<Frame>> {
        Ok(Frame::take(&mut self.buffer)?)
    }

    /// Shuts down both directions; readers see end of stream.
    pub(super) fn shutdown(&self) {
        // An error means that the connection is already closed.
        self.socket.shutdown(std::net::Shutdown::Both).unwrap_or_default();
    }

    /// Sends a request and returns its response, whatever the response code. Does not pipeline.
    pub(super) fn request(&mut self, code: i32, ext: &[(&str, &str)]) -> anyhow::Result<Command> {
        self.call(&Command::request(code, ext, Bytes::new()))
    }

    /// Like [`Self::request`], for a complete command.
    pub(super) fn call(&mut self, request: &Command) -> anyhow::Result<Command> {
        self.write(&request.encode())?;
        loop {
            if let Some(frame) = self.next_frame()? {
                return Ok(Command::decode(&frame)?);
            }
            if !self.fill()? {
                let code = request.header.code;
                bail!("the connection closed before the response to request code {code}");
            }
        }
    }

    /// Like [`Self::request`], but a nonzero response code is an error.
    pub(super) fn request_ok(
        &mut self,
        code: i32,
        ext: &[(&str, &str)],
    ) -> anyhow::Result<Command> {
        let response = self.request(code, ext)?;
        if response.header.code != 0 {
            let remark = response.remark();
            bail!(
                "request code {code} failed with response code {}: {remark}",
                response.header.code
            );
        }
        Ok(response)
    }
}

/// Returns the address of the first master broker registered with a name server.
pub(super) fn find_master(namesrv: SocketAddr) -> anyhow::Result<SocketAddr> {
    let response =
        BlockingConn::open(namesrv)?.request_ok(request::GET_BROKER_CLUSTER_INFO, &[])?;
    let brokers = broker_addresses(&response.body)?;
    let master = brokers.into_iter().find(|(broker, _)| broker.id == 0);
    let (_, address) =
        master.with_context(|| format!("name server {namesrv} lists no master broker"))?;
    address.parse().with_context(|| format!("broker address {address} is not IP:PORT"))
}
