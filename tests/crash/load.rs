//! The load generator: several connections that send raw frames at a steady rate without waiting
//! for responses, and reconnect after each restart of the proxy.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::Frame;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::ledger::{Ledger, SendOutcome};
use crate::support::{next_frame, with_timeout};

const CONNECTIONS: usize = 4;
/// Messages per connection and interval.
const BURST_SIZE: usize = 4;
/// Gives 1,600 messages per second in total.
const SEND_INTERVAL: Duration = Duration::from_millis(10);

/// The broker endpoint of the current run of the proxy. It has no address while the proxy is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Endpoint {
    pub(crate) run: usize,
    pub(crate) address: Option<SocketAddr>,
}

/// Clients that send until [`Load::stop`].
pub(crate) struct Load {
    clients: JoinSet<()>,
    stop: watch::Sender<bool>,
}

impl Load {
    pub(crate) fn start(ledger: &Arc<Ledger>, endpoint: &watch::Receiver<Endpoint>) -> Self {
        let mut clients = JoinSet::new();
        let stop = watch::Sender::new(false);
        for _ in 0..CONNECTIONS {
            let client = LoadClient {
                ledger: Arc::clone(ledger),
                endpoint: endpoint.clone(),
                stop: stop.subscribe(),
                in_flight: HashMap::new(),
                opaque: 0,
            };
            clients.spawn(client.run());
        }
        Self { clients, stop }
    }

    /// Stops sending and waits for the outstanding responses on open connections.
    pub(crate) async fn stop(mut self) {
        self.stop.send_replace(true);
        while let Some(result) = with_timeout("the last responses", self.clients.join_next()).await
        {
            result.unwrap();
        }
    }
}

struct LoadClient {
    ledger: Arc<Ledger>,
    endpoint: watch::Receiver<Endpoint>,
    stop: watch::Receiver<bool>,
    /// Message numbers by opaque.
    in_flight: HashMap<i32, u64>,
    opaque: i32,
}

impl LoadClient {
    async fn run(mut self) {
        let mut run = 0;
        let mut stop = self.stop.clone();
        loop {
            let endpoint = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                endpoint = self.endpoint.wait_for(|endpoint| endpoint.run > run && endpoint.address.is_some()) => {
                    *endpoint.unwrap()
                }
            };
            run = endpoint.run;
            // Connecting fails if the proxy has already been killed again.
            if let Ok(socket) = TcpStream::connect(endpoint.address.unwrap()).await {
                self.run_connection(socket, run).await;
            }
            self.in_flight.clear();
        }
    }

    /// Returns when the connection closes, or when the load has stopped and nothing is in flight.
    async fn run_connection(&mut self, mut socket: TcpStream, run: usize) {
        socket.set_nodelay(true).unwrap();
        let (mut reader, mut writer) = socket.split();
        let mut buffer = BytesMut::new();
        let mut ticker = interval(SEND_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            let stopping = *self.stop.borrow();
            if stopping && self.in_flight.is_empty() {
                return;
            }
            tokio::select! {
                frame = next_frame(&mut reader, &mut buffer) => match frame {
                    Some(frame) => self.handle_response(&frame),
                    None => return,
                },
                _ = ticker.tick(), if !stopping => {
                    // Responses that arrived before a reset are still readable.
                    drop(writer.write_all(&self.encode_burst(run)).await);
                }
                _ = self.stop.changed(), if !stopping => {}
            }
        }
    }

    fn encode_burst(&mut self, run: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..BURST_SIZE {
            let plan = self.ledger.next(run);
            let mut send = plan.request();
            self.opaque += 1;
            send.header.opaque = self.opaque;
            self.in_flight.insert(self.opaque, plan.number);
            bytes.extend_from_slice(&send.encode());
        }
        bytes
    }

    fn handle_response(&mut self, frame: &Frame) {
        let response = Command::decode(frame).unwrap();
        let number =
            self.in_flight.remove(&response.header.opaque).expect("a response to a send in flight");
        self.ledger.record_response(number, classify_response(&response));
    }
}

pub(crate) fn classify_response(response: &Command) -> SendOutcome {
    if response.header.code != 0 {
        return SendOutcome::Rejected(response.header.code);
    }
    let id = response.header.ext.get("msgId").expect("an id");
    let id = std::str::from_utf8(id).unwrap();
    let offset = u64::from_str_radix(&id[id.len() - 16..], 16).unwrap();
    if offset & (1 << 62) != 0 { SendOutcome::Held } else { SendOutcome::Relayed }
}
