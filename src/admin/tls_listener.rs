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
use crate::net::stream::{MaybeTlsStream, Stream};
use crate::net::tls::{AcceptError, ClientAcceptor};
use crate::util::log_limit::LogLimiter;

/// Includes connections that have sent nothing yet, which browsers open in advance.
const MAX_PENDING_HANDSHAKES: usize = 1_000;

/// Yields each connection once its handshake has completed.
pub(super) struct AdminTlsListener {
    listener: TcpListener,
    acceptor: Arc<ClientAcceptor>,
    handshakes: JoinSet<(Result<MaybeTlsStream, AcceptError>, SocketAddr)>,
    metrics: Metrics,
    log: LogLimiter,
    clock: SystemClock,
}

impl AdminTlsListener {
    pub(super) fn new(
        listener: TcpListener,
        acceptor: Arc<ClientAcceptor>,
        metrics: Metrics,
    ) -> Self {
        let (log, clock) = (LogLimiter::default(), SystemClock::new());
        Self { listener, acceptor, handshakes: JoinSet::new(), metrics, log, clock }
    }

    fn start_handshake(&mut self, client: TcpStream, peer: SocketAddr) {
        let acceptor = Arc::clone(&self.acceptor);
        self.handshakes.spawn(async move { (acceptor.accept(client).await, peer) });
    }

    fn record_rejection(&self, peer: SocketAddr, reason: &AcceptError) {
        let Some(kind) = reason.kind() else { return };
        self.metrics.session_rejected.get_or_create(&Why { why: kind }).inc();
        if let Some(unlogged) = self.log.may_log(kind, self.clock.monotonic()) {
            tracing::warn!(%peer, %reason, unlogged, "rejected a connection to the admin address");
        }
    }
}

impl Listener for AdminTlsListener {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        let failed = |err| tracing::error!(%err, "cannot accept connections to the admin address");
        loop {
            tokio::select! {
                Some(result) = self.handshakes.join_next() => match result {
                    Ok((Ok(client), peer)) => return (client.into_stream(), peer),
                    Ok((Err(reason), peer)) => self.record_rejection(peer, &reason),
                    Err(err) => tracing::error!(%err, "handshake task of an admin connection failed"),
                },
                (client, peer) = accept(&self.listener, failed), if self.handshakes.len() < MAX_PENDING_HANDSHAKES => {
                    self.start_handshake(client, peer);
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
