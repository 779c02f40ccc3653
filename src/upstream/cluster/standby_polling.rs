//! Polls the standby name servers in the background, so that an unresponsive one causes no delay.

use std::collections::HashSet;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Addresses;
use crate::upstream::nameservers::NameServers;

/// The requests in flight: at most one per name server.
#[derive(Default)]
pub(super) struct StandbyPoller {
    busy: HashSet<usize>,
    requests: JoinSet<StandbyResponse>,
}

/// The outcome of one request.
pub(super) struct StandbyResponse {
    pub(super) server: usize,
    pub(super) requested: Instant,
    pub(super) brokers: Option<Addresses>,
}

impl StandbyPoller {
    /// Requests the broker list from every name server but `current`.
    pub(super) fn poll(&mut self, nameservers: &NameServers, current: usize) {
        for server in nameservers.servers() {
            if server.id == current || !self.busy.insert(server.id) {
                continue;
            }
            let nameservers = nameservers.clone();
            self.requests.spawn(async move {
                let requested = Instant::now();
                let brokers = nameservers.brokers_at(&server.address).await;
                StandbyResponse { server: server.id, requested, brokers }
            });
        }
    }

    /// The next outcome, or `None` if no request is in flight. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<StandbyResponse> {
        let polled = self.requests.join_next().await?.ok()?;
        self.busy.remove(&polled.server);
        Some(polled)
    }
}
