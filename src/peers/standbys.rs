//! Keeps track of a group with `--standbys`, whose proxies come and go without an operator.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;

use super::Peers;
use super::members::Member;
use super::resolution::Resolution;
use super::scope::{Extent, ScopeSnapshot};
use super::sync::push_request;
use crate::api::client::Request;
use crate::api::journal::JournalScope;
use crate::api::{header, path};
use crate::overrides::Overrides;

impl Peers {
    fn has_standbys(&self) -> bool {
        self.journal.get().is_some_and(|it| it.has_standbys)
    }

    /// Whether the peers have reported in the last poll that they own all queues of this journal.
    pub(crate) fn is_journal_at_peers(&self, journal: &str) -> bool {
        JournalScope::is_owned_among(&self.table().last_scopes, journal)
    }

    /// Returns a scope for each peer that has saved the overrides. It is empty without a journal.
    pub(crate) async fn announce(self: &Arc<Self>, own: &Overrides) -> Vec<JournalScope> {
        let request = push_request(own);
        let responses = self.fan_out().send(|_| request.clone()).await;
        let saved = responses.iter().filter(|(_, it)| it.0.status().is_success());
        saved.map(|(_, it)| it.journal_scope().unwrap_or_default()).collect()
    }

    /// The addresses of the reachable peers, by store id.
    pub(crate) fn shared_addresses(&self) -> BTreeMap<String, String> {
        if !self.has_standbys() {
            return BTreeMap::new();
        }
        let table = self.table();
        let reachable = table.members.all().iter().filter(|(_, it)| !table.is_suspect(it.address));
        reachable.map(|(store, it)| (store.clone(), it.address.to_string())).collect()
    }

    /// Two proxies that start together cannot find each other while DNS has cached an old answer.
    pub(super) async fn add_peers_of_peers(&self) {
        if !self.has_standbys() {
            return;
        }
        let table = self.table();
        let mut found = BTreeMap::<SocketAddr, String>::new();
        for (store, address) in table.states.responses.iter().flat_map(|it| &it.peers) {
            let Ok(address) = address.parse::<SocketAddr>() else { continue };
            let has_moved = |it: &Member| it.address != address && table.is_suspect(it.address);
            let is_excluded = *store == self.store || table.members.has_left(store);
            if !is_excluded && table.members.all().get(store).is_none_or(has_moved) {
                found.insert(address, store.clone());
            }
        }
        join_all(found.into_iter().map(|(address, store)| self.add_peer(address, store))).await;
    }

    /// Does nothing unless `store` responds at the address.
    async fn add_peer(&self, address: SocketAddr, store: String) {
        let (name, live) = self.ping_new_address(address, address.to_string()).await;
        let Ok(live) = live else { return };
        let Some(process) = live.header(header::PROCESS) else { return };
        if live.header(header::STORE).as_ref() == Some(&store) {
            let journal = self.member(&store).and_then(|it| it.journal);
            self.add_member(&store, &process, Member { address, name, journal });
            self.synchronize_with(&process);
        }
    }

    /// Forgets the peers that have departed and have no messages of this group.
    pub(super) async fn forget_departed(
        self: &Arc<Self>,
        resolution: &Resolution,
        overrides: &Overrides,
    ) {
        if !self.has_standbys() || !resolution.unresolved.is_empty() {
            return;
        }
        let table = self.table();
        let mut departed = table.members.all().clone();
        departed.retain(|store, member| table.has_departed(store, member, resolution));
        if departed.is_empty() {
            return;
        }
        // Unlike the synchronization, a ping counts a journal as owned while its load is deferred.
        let mut fan_out = self.fan_out();
        fan_out.send(|_| Request::get(path::LIVE)).await;
        let mut scopes = fan_out.scopes().to_vec();
        scopes.extend(self.scope_snapshot(Extent::Names).as_ref().map(ScopeSnapshot::finish));
        for (store, member) in departed {
            let Some(journal) = member.journal else { continue };
            if is_taken_over(&journal, &scopes) || is_unlisted(&journal, overrides) {
                tracing::info!(journal, "forgetting a peer that has left the group");
                self.remove_member(&store, None);
            }
        }
    }
}

/// Whether the journal's proxy is silent and others own it. The roster makes requests need those
/// owners.
fn is_taken_over(journal: &str, scopes: &[JournalScope]) -> bool {
    let is_silent = scopes.iter().all(|it| it.name != journal);
    is_silent && JournalScope::is_owned_among(scopes, journal)
}

/// Whether the roster lacks the journal, as for a pod of another group that has got a peer's address.
fn is_unlisted(journal: &str, overrides: &Overrides) -> bool {
    overrides.listed_queues().all(|it| it.journal != journal)
}
