//! Admits or rejects the client connections of the name server port or of the broker ports.

use std::net::SocketAddr;
use std::sync::Arc;

use super::descriptor_budget::{ClientPort, DescriptorBudget, DescriptorPermit};
use crate::clock::Clock;
use crate::metrics::{ByWhy, Metrics, Why, why};
use crate::util::log_limit::LogLimiter;

pub(crate) struct ConnectionGate {
    port: ClientPort,
    descriptors: DescriptorBudget,
    over_limit: ByWhy,
    clock: Arc<dyn Clock>,
    log: LogLimiter,
}

impl ConnectionGate {
    pub(crate) fn new(
        port: ClientPort,
        descriptors: DescriptorBudget,
        metrics: &Metrics,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let over_limit = metrics.session_over_limit.clone();
        Self { port, descriptors, over_limit, clock, log: LogLimiter::default() }
    }

    /// `None` if the connection must be closed. That is counted and logged.
    pub(crate) fn admit(&self, peer: SocketAddr) -> Option<DescriptorPermit> {
        let permit = self.descriptors.take(self.port);
        if permit.is_none() {
            self.report_rejection(peer);
        }
        permit
    }

    fn report_rejection(&self, peer: SocketAddr) {
        let port = match self.port {
            ClientPort::NameServer => why::NAME_SERVER_PORT,
            ClientPort::Broker => why::BROKER_PORT,
        };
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
