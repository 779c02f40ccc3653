//! A broker's proxy port, which is closed while the broker refuses connections.
//!
//! Accepting and then resetting is not enough: by then, C++ and Go clients, and some Java threads,
//! have written a request and wait for its timeout. The listener task owns the socket and probes
//! the broker. A session that loses its broker requests a probe, and disconnects its client only
//! after the port reflects the result.

use std::io;
use std::net::SocketAddr;
use std::ops::Deref;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::Door;
use crate::namesrv::endpoints::{BACKLOG, bind};
use crate::net::stream::Wire;
use crate::net::tls::Upstream;

/// How often a broker is probed while its port is closed.
const LOOKS_EVERY: Duration = Duration::from_millis(200);
/// How long a session waits for a probe. An unreachable host never refuses the connection.
const FOUND_WITHIN: Duration = Duration::from_millis(100);

/// Matches the Java client's connect timeout.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// A broker endpoint, with the probe state that its listener and sessions share.
#[derive(Debug)]
pub(super) struct Port {
    door: Door,
    asked: Notify,
    found: watch::Sender<Found>,
}

#[derive(Debug, Default)]
struct Found {
    closed: bool,
    looks: u64,
}

impl Port {
    pub(super) fn new(door: Door) -> Self {
        Self { door, asked: Notify::new(), found: watch::Sender::default() }
    }

    /// Requests a probe and waits for it. If the broker refuses connections, the port is closed by
    /// then.
    pub(super) async fn look(&self) {
        let mut found = self.found.subscribe();
        let before = found.borrow().looks;
        self.asked.notify_one();
        let told = found.wait_for(|found| found.closed || found.looks > before);
        // After a timeout the port is still open, which costs the client one more connection.
        drop(timeout(FOUND_WITHIN, told).await);
    }

    /// Runs the probes that sessions request, until the broker refuses a connection.
    pub(super) async fn refused(&self) {
        loop {
            self.asked.notified().await;
            if is_refusal(&self.reach().await) {
                return;
            }
            self.found.send_modify(|found| found.looks += 1);
        }
    }

    /// Waits until the broker accepts connections, then listens again.
    pub(super) async fn reopen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        // Stay bound meanwhile, to reserve the port.
        let socket = bind(address)?;
        self.found.send_modify(|found| found.closed = true);
        while self.reach().await.is_err() {
            sleep(LOOKS_EVERY).await;
        }
        let listener = socket.listen(BACKLOG);
        self.found.send_modify(|found| found.closed = false);
        listener
    }

    async fn reach(&self) -> io::Result<()> {
        let address = self.target.borrow().clone();
        let address = address.ok_or(io::ErrorKind::ConnectionRefused)?;
        within(open(&address, self.vip)).await.map(drop)
    }
}

impl Deref for Port {
    type Target = Door;
    fn deref(&self) -> &Door {
        &self.door
    }
}

fn is_refusal(reached: &io::Result<()>) -> bool {
    reached.as_ref().is_err_and(|err| err.kind() == io::ErrorKind::ConnectionRefused)
}

/// Opens the upstream connection for a client.
pub(super) async fn connect(
    address: &str,
    vip: bool,
    upstream: Option<&Upstream>,
) -> io::Result<Wire> {
    within(async {
        let socket = open(address, vip).await?;
        match upstream {
            Some(upstream) => upstream.secure(address, socket).await,
            None => Ok(socket.into()),
        }
    })
    .await
}

async fn within<T>(connecting: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(CONNECT_WITHIN, connecting)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Connects to the broker. With `vip`, tries its VIP port first and falls back to the main port.
async fn open(address: &str, vip: bool) -> io::Result<TcpStream> {
    let socket = match vip.then(|| vip_address(address)).flatten() {
        Some(vip) => match TcpStream::connect(vip).await {
            Err(err) if err.kind() == io::ErrorKind::ConnectionRefused => {
                TcpStream::connect(address).await?
            }
            other => other?,
        },
        None => TcpStream::connect(address).await?,
    };
    socket.set_nodelay(true)?;
    Ok(socket)
}

fn vip_address(address: &str) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse::<u16>().ok()?.checked_sub(2)?;
    Some(format!("{host}:{port}"))
}
