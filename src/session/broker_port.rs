//! A port that stands for a broker: closed while the broker refuses connections.
//!
//! To be accepted and then reset is no refusal to every client. By then those in C++ and Go, and some
//! threads of one in Java, have written a request, and wait for its timeout. The listener's task owns
//! the socket and looks at the broker; a session whose broker is gone asks it to, and lets its client
//! go only when the port tells the truth.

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

/// How soon a broker that takes connections again is noticed.
const LOOKS_EVERY: Duration = Duration::from_millis(200);
/// For what a session asks. A host that is gone refuses nothing.
const FOUND_WITHIN: Duration = Duration::from_millis(100);

/// For the twin to connect: a Java client's own connect timeout.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// See the module.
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

    /// Returns once the port is closed, if the broker refuses connections.
    pub(super) async fn look(&self) {
        let mut found = self.found.subscribe();
        let before = found.borrow().looks;
        self.asked.notify_one();
        let told = found.wait_for(|found| found.closed || found.looks > before);
        // A port that stays open costs the client one more session.
        drop(timeout(FOUND_WITHIN, told).await);
    }

    /// Looks whenever a session asks, and returns when the broker refuses connections.
    pub(super) async fn refused(&self) {
        loop {
            self.asked.notified().await;
            if is_refusal(&self.reach().await) {
                return;
            }
            self.found.send_modify(|found| found.looks += 1);
        }
    }

    /// Opens the port again when the broker takes connections.
    pub(super) async fn reopen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        // Bound all the while, so that it does not become another's.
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

/// A connection to the broker as a client of this port has one.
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

/// The broker's port; for the VIP listener its VIP port, or the ordinary one where it has none.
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
