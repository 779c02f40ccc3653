//! A TCP relay that injects network faults.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::peer::listen;

/// A network fault. Setting one also affects connections that are already open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// No fault.
    #[default]
    Pass,
    /// The port is closed: new connections are refused and open ones are reset.
    Refuse,
    /// Sends RST after this many bytes from the client; immediately if 0.
    ResetAfterRequest(usize),
    /// Forwards this many response bytes, then sends FIN to the client.
    CloseAfter(usize),
    /// Forwards this many response bytes, then sends RST to the client.
    ResetAfter(usize),
    /// Silently stops forwarding in both directions. Data stays buffered.
    Stall,
    /// Like `Stall`, but discards data, as a firewall does after losing the connection's state.
    BlackHole,
}

/// A running relay. Dropping it closes its port and all connections.
pub struct FaultRelay {
    address: SocketAddr,
    fault: Arc<watch::Sender<Fault>>,
    /// The fault currently applied to the listener.
    applied: watch::Receiver<Fault>,
    task: JoinHandle<()>,
}

impl FaultRelay {
    /// Starts a relay to `target` on a free port.
    pub async fn start(target: impl Into<String>) -> Self {
        Self::start_at_ip([127, 0, 0, 1], target).await
    }

    /// For a broker whose VIP port must be closed; see [`crate::peer::ScriptedPeer::broker_at_ip`].
    pub async fn start_at_ip(ip: [u8; 4], target: impl Into<String>) -> Self {
        let listener = listen(SocketAddr::from((ip, 0)));
        let address = listener.local_addr().unwrap();
        let fault = Arc::new(watch::Sender::new(Fault::Pass));
        let (apply, applied) = watch::channel(Fault::Pass);
        let running = run(Some(listener), address, target.into(), fault.subscribe(), apply);
        Self { address, fault, applied, task: tokio::spawn(running) }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Sets the fault; [`Fault::Pass`] clears it. On return, the port is closed for `Refuse` and
    /// open otherwise.
    pub async fn set(&self, fault: Fault) {
        self.fault.send_replace(fault);
        let mut applied = self.applied.clone();
        let reached = applied.wait_for(|applied| *applied == fault);
        drop(super::with_timeout("the relay to apply the fault", reached).await.unwrap());
        if fault == Fault::Refuse {
            super::with_timeout("the relay's port to close", async {
                while TcpStream::connect(self.address).await.is_ok() {
                    tokio::task::yield_now().await;
                }
            })
            .await;
        }
    }
}

impl Drop for FaultRelay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// An address where connection attempts hang, as if a firewall dropped the packets, until this
/// value is dropped.
pub struct BlackHole {
    address: SocketAddr,
    _listener: std::net::TcpListener,
    _fill: Vec<std::net::TcpStream>,
}

impl BlackHole {
    pub fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        // The kernel drops SYN packets while the accept queue is full.
        let listener = socket.listen(0).unwrap().into_std().unwrap();
        let address = listener.local_addr().unwrap();
        let fill = vec![std::net::TcpStream::connect(address).unwrap()];
        Self { address, _listener: listener, _fill: fill }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }
}

async fn run(
    mut listener: Option<TcpListener>,
    address: SocketAddr,
    target: String,
    mut fault: watch::Receiver<Fault>,
    apply: watch::Sender<Fault>,
) {
    let mut connections = JoinSet::new();
    loop {
        let current = *fault.borrow_and_update();
        if current == Fault::Refuse {
            listener = None;
        } else if listener.is_none() {
            listener = Some(listen(address));
        }
        apply.send_replace(current);
        let accepted = async {
            match &listener {
                Some(listener) => listener.accept().await.unwrap().0,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            client = accepted => {
                connections.spawn(relay(client, target.clone(), fault.clone()));
            }
            changed = fault.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn relay(mut client: TcpStream, target: String, mut fault: watch::Receiver<Fault>) {
    let Ok(mut server) = TcpStream::connect(target).await else {
        drop(client.set_zero_linger());
        return;
    };
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let (mut up, mut down) = (vec![0; 64 * 1024], vec![0; 64 * 1024]);
    // Counted from the moment a fault is set.
    let (mut sent, mut responded) = (0, 0);
    let mut current = *fault.borrow_and_update();
    loop {
        let reset = matches!(current, Fault::Refuse)
            || matches!(current, Fault::ResetAfterRequest(n) if sent >= n)
            || matches!(current, Fault::ResetAfter(n) if responded >= n);
        if reset {
            drop(client.set_zero_linger());
            return;
        }
        if matches!(current, Fault::CloseAfter(n) if responded >= n) {
            return;
        }
        let stalled = current == Fault::Stall;
        tokio::select! {
            changed = fault.changed() => {
                if changed.is_err() {
                    return;
                }
                current = *fault.borrow_and_update();
                (sent, responded) = (0, 0);
            }
            read = client.read(&mut up), if !stalled => {
                let Ok(n @ 1..) = read else { return };
                sent += n;
                if current != Fault::BlackHole && server.write_all(&up[..n]).await.is_err() {
                    return;
                }
            }
            read = server.read(&mut down), if !stalled => {
                let Ok(n @ 1..) = read else { return };
                let passed = match current {
                    Fault::CloseAfter(limit) | Fault::ResetAfter(limit) => n.min(limit - responded),
                    Fault::BlackHole => 0,
                    _ => n,
                };
                responded += n;
                if client.write_all(&down[..passed]).await.is_err() {
                    return;
                }
            }
        }
    }
}
