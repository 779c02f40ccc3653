//! Recognizes peers of release 89519ed. They have no store id, so a transferred message names its
//! new owner only by address.

use std::collections::HashSet;
use std::net::SocketAddr;

use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::resolver::DNS_TIMEOUT;
use crate::api::changes::HasResults;

/// Those that have responded to one request.
#[derive(Clone, Default)]
pub(super) struct LegacyPeers(HashSet<SocketAddr>);

impl LegacyPeers {
    pub(super) fn insert(&mut self, address: SocketAddr) {
        self.0.insert(address);
    }

    /// The new owners in `response` whose names resolve to one of these peers.
    pub(super) async fn owners_in(&self, response: &mut impl HasResults) -> HashSet<String> {
        let mut names = HashSet::new();
        for results in response.results() {
            let without_store = results.transferred.iter().filter(|it| it.store().is_none());
            names.extend(without_store.map(|it| it.to.clone()));
        }
        let check = |name: String| async move {
            let mut addresses = timeout(DNS_TIMEOUT, lookup_host(name.clone())).await.ok()?.ok()?;
            addresses.any(|address| self.0.contains(&address)).then_some(name)
        };
        join_all(names.into_iter().map(check)).await.into_iter().flatten().collect()
    }
}
