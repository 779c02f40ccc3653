//! Admits or rejects the client connections of the name server port or of the broker ports.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::descriptor_budget::{DescriptorBudget, DescriptorPermit};
use crate::clock::Clock;
use crate::metrics::{ByWhy, Metrics, Why, why};
use crate::util::log_limit::LogLimiter;

/// The kind of port that a client connects to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ClientPort {
    NameServer,
    Broker,
}

impl ClientPort {
    /// The file descriptors per connection. A broker port also needs an upstream connection.
    pub(crate) const fn cost(self) -> u64 {
        match self {
            Self::NameServer => 1,
            Self::Broker => 2,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::NameServer => why::NAME_SERVER_PORT,
            Self::Broker => why::BROKER_PORT,
        }
    }
}

pub(crate) struct ConnectionGate {
    port: ClientPort,
    max_connections: usize,
    connections: Arc<Semaphore>,
    descriptors: DescriptorBudget,
    over_limit: ByWhy,
    clock: Arc<dyn Clock>,
    log: LogLimiter,
}

/// Must be kept until the connection's sockets are closed.
pub(crate) struct ConnectionPermit {
    _connection: OwnedSemaphorePermit,
    descriptors: DescriptorPermit,
}

impl ConnectionGate {
    pub(crate) fn new(
        port: ClientPort,
        max_connections: usize,
        descriptors: DescriptorBudget,
        metrics: &Metrics,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let max_connections = max_connections.min(Semaphore::MAX_PERMITS);
        Self {
            port,
            max_connections,
            connections: Arc::new(Semaphore::new(max_connections)),
            descriptors,
            over_limit: metrics.session_over_limit.clone(),
            clock,
            log: LogLimiter::default(),
        }
    }

    /// `None` if the connection must be closed. That is counted and logged.
    pub(crate) fn admit(&self, peer: SocketAddr) -> Option<ConnectionPermit> {
        let connection = Arc::clone(&self.connections).try_acquire_owned().ok();
        let permit = connection.filter(|_| self.is_within_share()).and_then(|_connection| {
            let descriptors = self.descriptors.take(self.port.cost())?;
            Some(ConnectionPermit { _connection, descriptors })
        });
        if permit.is_none() {
            self.report_rejection(peer);
        }
        permit
    }

    /// Whether the port is within its share, including the connection being admitted.
    fn is_within_share(&self) -> bool {
        let open = self.max_connections - self.connections.available_permits();
        match self.port {
            ClientPort::NameServer => open <= self.descriptors.name_server_connections(),
            ClientPort::Broker => true,
        }
    }

    fn report_rejection(&self, peer: SocketAddr) {
        let port = self.port.label();
        self.over_limit.get_or_create(&Why { why: port }).inc();
        if let Some(unlogged) = self.log.may_log(port, self.clock.monotonic()) {
            tracing::error!(
                %peer,
                port,
                unlogged,
                "client rejected: too many connections; add a proxy, or below 10,000 clients raise \
                 ulimit -n"
            );
        }
    }
}

impl ConnectionPermit {
    /// Is cancelled when the connection must close, because the proxy needs its descriptors.
    pub(crate) fn revoked(&self) -> CancellationToken {
        self.descriptors.revoked().clone()
    }
}
