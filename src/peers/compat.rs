//! Works with peers of earlier releases. Those of 89519ed have no store id, so a transferred message
//! names its new owner only by address.

use std::collections::HashSet;
use std::net::SocketAddr;

use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::PeerMembers;
use super::resolver::DNS_TIMEOUT;
use crate::api::changes::HasResults;
use crate::api::journal::JournalScope;

/// Release bbe34d13 waits for an address that it has never reached, unless an owner lists it.
pub(super) fn add_represented(scope: &mut JournalScope, members: &PeerMembers) {
    let is_replaced = |name: &String| *name != scope.name && scope.owned.contains(name);
    if scope.owned.iter().any(is_replaced) {
        let replaced = members.all().into_values().filter(|it| it.journal.iter().any(is_replaced));
        scope.represented = replaced.map(|member| member.address.to_string()).collect();
    }
}

/// The peers without a store id that have responded to one request.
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
