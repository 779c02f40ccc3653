//! The admin server's listener when TLS is optional or required. Protocol detection and handshakes
//! run concurrently, so a slow client does not block others.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::serve::Listener;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::clock::{Clock, SystemClock};
use crate::metrics::{Metrics, Why};
use crate::net::accept::accept;
use crate::net::stream::{Stream, Wire};
use crate::net::tls::{Doorman, Unwelcome};
use crate::util::log_limit::Quiet;

/// Includes connections that have sent nothing yet, which browsers open in advance.
const COMING: usize = 1_000;

/// Yields each connection once its handshake has completed.
pub(super) struct Doors {
    listener: TcpListener,
    doorman: Arc<Doorman>,
    coming: JoinSet<(Result<Wire, Unwelcome>, SocketAddr)>,
    metrics: Metrics,
    log: Quiet,
    clock: SystemClock,
}

impl Doors {
    pub(super) fn new(listener: TcpListener, doorman: Arc<Doorman>, metrics: Metrics) -> Self {
        let (log, clock) = (Quiet::default(), SystemClock::new());
        Self { listener, doorman, coming: JoinSet::new(), metrics, log, clock }
    }

    fn welcome(&mut self, client: TcpStream, peer: SocketAddr) {
        let doorman = Arc::clone(&self.doorman);
        self.coming.spawn(async move { (doorman.welcome(client).await, peer) });
    }

    fn turn_away(&self, peer: SocketAddr, reason: &Unwelcome) {
        let Some(kind) = reason.kind() else { return };
        self.metrics.session_rejected.get_or_create(&Why { why: kind }).inc();
        if let Some(suppressed) = self.log.may_log(kind, self.clock.monotonic()) {
            tracing::warn!(%peer, %reason, suppressed, "rejected a connection to the admin address");
        }
    }
}

impl Listener for Doors {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        let failed = |err| tracing::error!(%err, "cannot accept connections to the admin address");
        loop {
            tokio::select! {
                Some(came) = self.coming.join_next() => match came {
                    Ok((Ok(client), peer)) => return (client.into_stream(), peer),
                    Ok((Err(reason), peer)) => self.turn_away(peer, &reason),
                    Err(err) => tracing::error!(%err, "handshake task of an admin connection failed"),
                },
                (client, peer) = accept(&self.listener, failed), if self.coming.len() < COMING => {
                    self.welcome(client, peer);
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
