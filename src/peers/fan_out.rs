//! Executes a request locally and at every peer, concurrently.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use hyper::{Method, StatusCode};
use tokio::time::Instant;

use super::members::Member;
use super::missing::Missing;
use super::owners::Owners;
use super::responses::Responses;
use super::scope::{Extent, ScopeSnapshot};
use super::{Candidate, Peers};
use crate::api::client::{Request, Response, WrongServer};
use crate::api::journal::JournalScope;
use crate::api::problem::Problem;
use crate::api::{Merge, header};
use crate::clock::since_boot;
use crate::domain::actor::Actor;
use crate::util::deadline::Deadline;

/// Calls `read` with the owners according to `own` and the peers' last responses.
fn with_last_owners<T>(peers: &Peers, own: &JournalScope, read: impl FnOnce(Owners<'_>) -> T) -> T {
    let table = peers.table();
    let scopes: Vec<_> = table.last_scopes.iter().cloned().chain([own.clone()]).collect();
    read(Owners { scopes: &scopes, members: table.members.all(), is_in_group: peers.is_in_group() })
}

/// Forwards one request to the peers, possibly in several exchanges. An exchange asks each peer
/// once.
#[derive(Clone)]
pub(crate) struct FanOut {
    /// `None`: only this proxy responds.
    peers: Option<Arc<Peers>>,
    /// `None` if the request comes from a peer, which evaluates the journal scopes itself.
    local: Option<Arc<Peers>>,
    token: Option<String>,
    /// Whom the peers record for the changes that they make.
    actor: Actor,
    timeout: Duration,
    /// Ends the request's repeats. A running exchange has only its `timeout`.
    deadline: Deadline,
    /// When the last exchange with the peers began, on the [`since_boot`] clock.
    exchange_started: Duration,
    /// Peers that did not respond. Later exchanges skip them.
    unanswered: BTreeSet<Missing>,
    /// Set if the request concerns messages, for which a journal's owner responds.
    extent: Option<Extent>,
    /// The journal scopes of this proxy and of the peers that responded in the last exchange.
    scopes: Vec<JournalScope>,
    /// The journals of unreachable peers that were unused when the last exchange began.
    unused: BTreeSet<String>,
}

impl FanOut {
    pub(crate) fn new(peers: &Arc<Peers>, token: Option<String>, timeout: Duration) -> Self {
        Self {
            peers: peers.is_enabled().then(|| Arc::clone(peers)),
            local: Some(Arc::clone(peers)),
            token,
            actor: Actor::default(),
            timeout,
            deadline: Deadline::NONE,
            exchange_started: Duration::ZERO,
            unanswered: BTreeSet::new(),
            extent: None,
            scopes: Vec::new(),
            unused: BTreeSet::new(),
        }
    }

    pub(crate) fn local_only(self) -> Self {
        Self { peers: None, local: None, ..self }
    }

    pub(crate) fn for_messages(self, extent: Extent) -> Self {
        Self { extent: Some(extent), ..self }
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(crate) fn with_token(self, token: Option<String>) -> Self {
        Self { token, ..self }
    }

    pub(crate) fn on_behalf_of(self, actor: Actor) -> Self {
        Self { actor, ..self }
    }

    pub(crate) fn until(self, deadline: Deadline) -> Self {
        Self { deadline, ..self }
    }

    pub(crate) fn has_peers(&self) -> bool {
        self.peers.is_some()
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.deadline
    }

    /// Whether an owner has gone missing only recently, and there is time for another attempt.
    pub(crate) fn may_repeat(&self, pause: Duration, deadline: Deadline) -> bool {
        self.peers.as_ref().is_some_and(|it| it.may_repeat(self.extent, pause, deadline))
    }

    /// Whether the peer with this store id has left the group for good.
    pub(crate) fn has_left(&self, store: &str) -> bool {
        self.peers.as_ref().is_some_and(|it| it.table().members.has_left(store))
    }

    pub(crate) fn extent(&self) -> Option<Extent> {
        self.extent
    }

    pub(super) fn scopes(&self) -> &[JournalScope] {
        &self.scopes
    }

    pub(crate) async fn gather<T: Merge>(
        &mut self,
        request: &Request,
        local: impl Future<Output = Result<T, Problem>>,
    ) -> Responses<T> {
        self.gather_each(|_| request.clone(), local).await
    }

    /// Like [`Self::gather`], but `request` builds a separate request for each peer address.
    pub(crate) async fn gather_each<T: Merge>(
        &mut self,
        request: impl Fn(&str) -> Request + Sync,
        local: impl Future<Output = Result<T, Problem>>,
    ) -> Responses<T> {
        self.gather_parsed(request, local, Response::peer_json).await
    }

    /// Like [`Self::gather_each`], for responses that need not be JSON.
    pub(crate) async fn gather_parsed<T>(
        &mut self,
        request: impl Fn(&str) -> Request + Sync,
        local: impl Future<Output = Result<T, Problem>>,
        parse: fn(&Response) -> Result<T, Problem>,
    ) -> Responses<T> {
        let snapshot = self.own_scope();
        let own_scope = snapshot.as_ref();
        if !self.has_peers() {
            self.scopes.clear();
            let local = local.await;
            return self.combine(own_scope, Vec::new(), parse).with_local(local);
        }
        let (local, remote) =
            join(local, Box::pin(self.send_each(own_scope, &|address, _| request(address)))).await;
        self.combine(own_scope, remote, parse).with_local(local)
    }

    /// Call it before the local request.
    pub(crate) fn own_scope(&self) -> Option<ScopeSnapshot> {
        self.local.as_ref()?.scope_snapshot(self.extent?)
    }

    fn combine<T>(
        &mut self,
        own_scope: Option<&ScopeSnapshot>,
        remote: Vec<(SocketAddr, Response)>,
        parse: fn(&Response) -> Result<T, Problem>,
    ) -> Responses<T> {
        let own_scope = own_scope.map(|it| self.with_unused(it.finish()));
        self.scopes.extend(own_scope);
        let mut all = Responses::new(self.missing_responses(), self.has_peers());
        all.silent.clone_from(&self.unanswered);
        all.unsearched = self.unsearched();
        for (address, response) in remote {
            all.push(address.to_string(), parse(&response));
        }
        all.errors.extend(self.outdated_peers());
        all
    }

    /// Like a removed proxy, one with an unused journal has no messages.
    fn with_unused(&self, mut own: JournalScope) -> JournalScope {
        own.removed.extend(self.unused.iter().cloned());
        own
    }

    /// These peers are silent, but known to run. So they make a result incomplete even if no journal
    /// shows that they have messages.
    fn outdated_peers(&self) -> impl Iterator<Item = (String, Problem)> {
        self.unanswered.iter().filter_map(|peer| {
            let server = self.peers.as_ref()?.table().wrong_server(peer)?;
            let is_outdated = matches!(server, WrongServer::Outdated { .. });
            is_outdated.then(|| (peer.to_string(), Problem::unavailable(server)))
        })
    }

    /// Why a message that the last exchange has not found may exist, although no response is
    /// missing.
    pub(crate) fn unsearched(&self) -> Option<String> {
        let (Some(peers), Some(_)) = (&self.local, &self.extent) else { return None };
        let Some(journal) = self.scopes.iter().flat_map(|scope| &scope.unread).next() else {
            return peers.owned_elsewhere();
        };
        Some(format!(
            "not found, but journal {journal} may have it on a broker that has been unreachable \
             since its proxy started; status names the broker and the remedy"
        ))
    }

    /// The peers that did not respond. For messages: only those that may own some, and the journals
    /// that are changing owners.
    fn missing_responses(&self) -> Vec<Missing> {
        let mut missing = self.unanswered.clone();
        let is_for_owners = self.extent.is_some() && !self.scopes.is_empty();
        let peers = match &self.local {
            Some(peers) if is_for_owners => peers,
            _ => return missing.into_iter().collect(),
        };
        let table = peers.table();
        let members = table.members.all();
        let owners = Owners { scopes: &self.scopes, members, is_in_group: peers.is_in_group() };
        if !peers.is_enabled() {
            // Without peers, a response is not expected to cover other proxies.
            return BTreeSet::from_iter(owners.unrecovered()).into_iter().collect();
        }
        missing = owners.missing(missing);
        if self.extent != Some(Extent::Cancels) {
            // A former owner still has its copies of the messages, and cannot change them.
            let changing = self.scopes.iter().flat_map(|it| it.changing.iter().chain(&it.unread));
            let absent =
                missing.iter().cloned().chain(changing.cloned().map(Missing::Journal)).collect();
            let is_changing = self.scopes.iter().any(|it| !it.changing.is_empty());
            let handover = peers.handover_of(self.extent);
            handover.observe(absent, is_changing, self.exchange_started, since_boot());
        }
        missing.into_iter().collect()
    }

    /// The peers to skip: the last exchange did not need them, and they would only delay this one.
    /// The background synchronization detects when they return.
    fn peers_to_skip(
        &self,
        peers: &Peers,
        own: &JournalScope,
        candidates: &[Candidate],
    ) -> Vec<Missing> {
        let table = peers.table();
        with_last_owners(peers, own, |owners| {
            let is_skipped = |address: &SocketAddr| match table.is_suspect(*address) {
                true => !owners.needs(&Missing::Peer(*address)),
                false => {
                    self.extent == Some(Extent::Names)
                        && owners.is_replaced(&Missing::Peer(*address))
                }
            };
            let addresses = candidates.iter().map(|peer| peer.address);
            addresses.filter(is_skipped).map(Missing::Peer).collect()
        })
    }

    /// Whether a response counts as none. A returning peer is unavailable while its store recovers,
    /// and its standby responds for it.
    fn is_ignored(
        &self,
        own: Option<&ScopeSnapshot>,
        from: SocketAddr,
        response: &Response,
    ) -> bool {
        let (Some(peers), Some(own)) = (&self.peers, own) else { return false };
        self.extent == Some(Extent::Overview)
            && response.0.status() == StatusCode::SERVICE_UNAVAILABLE
            && with_last_owners(peers, &own.scope, |owners| {
                owners.is_replaced(&Missing::Peer(from))
            })
    }

    /// Whether the only peer may decide on a change alone, if this proxy has no matches. A frozen
    /// peer must not, because it could execute the change long after the response.
    pub(crate) fn may_delegate(&self) -> bool {
        self.peers.as_ref().is_some_and(|it| it.has_one_responsive_peer())
    }

    /// Sends the peers a request that depends on a finished local search. `request` is told whether
    /// it may delegate. The result has no local response yet.
    pub(crate) async fn ask_after_search<T: Merge>(
        &mut self,
        own_scope: Option<&ScopeSnapshot>,
        request: impl Fn(bool) -> Request + Sync,
    ) -> Responses<T> {
        let may_delegate = self.may_delegate();
        let request = |_: &str, peers| request(may_delegate && peers == 1);
        let remote = Box::pin(self.send_each(own_scope, &request)).await;
        self.combine(own_scope, remote, Response::peer_json)
    }

    /// Whether the owner of every journal has responded in the last exchange.
    pub(crate) fn has_all_journals(&self) -> bool {
        let is_owned = |name: &String| JournalScope::is_owned_among(&self.scopes, name);
        let mut followed = self.scopes.iter().flat_map(|scope| &scope.followed);
        !self.scopes.is_empty() && followed.all(is_owned) && self.unsearched().is_none()
    }

    /// Whether each proxy that has responded in the last exchange owns exactly its own queues.
    pub(crate) fn has_original_owners(&self) -> bool {
        self.scopes.iter().all(JournalScope::is_original_owner)
    }

    /// One response per peer, with its address.
    pub(crate) async fn send(
        &mut self,
        request: impl Fn(&str) -> Request + Sync,
    ) -> Vec<(String, Response)> {
        let responses = self.send_each(None, &|address, _| request(address)).await;
        responses.into_iter().map(|(address, response)| (address.to_string(), response)).collect()
    }

    /// Like [`Self::send`], with the same request for each peer.
    pub(super) async fn send_to_all(&mut self, request: &Request) -> Vec<(SocketAddr, Response)> {
        self.send_each(None, &|_, _| request.clone()).await
    }

    /// `request` gets a peer's address and the number of peers.
    async fn send_each(
        &mut self,
        own_scope: Option<&ScopeSnapshot>,
        request: &(dyn Fn(&str, usize) -> Request + Sync),
    ) -> Vec<(SocketAddr, Response)> {
        self.scopes.clear();
        let Some(peers) = self.peers.clone() else { return Vec::new() };
        self.exchange_started = since_boot();
        let (mut candidates, resolution) = peers.candidates().await;
        if let Some(own) = own_scope {
            self.unused = peers.unused_journals().await;
            let own = self.with_unused(own.scope.clone());
            self.unanswered.extend(self.peers_to_skip(&peers, &own, &candidates));
        }
        candidates.retain(|peer| !self.unanswered.contains(&Missing::Peer(peer.address)));
        self.unanswered.extend(resolution.unresolved.keys().cloned().map(Missing::Unresolved));
        let authorized = |address: String| {
            let request = self.with_actor(&peers, request(&address, candidates.len()).forwarded());
            request.header(header::PROCESS, Some(&peers.process)).token(self.token.as_deref())
        };
        let requests: Vec<_> =
            candidates.iter().map(|peer| authorized(peer.address.to_string())).collect();
        let sent = candidates
            .iter()
            .zip(&requests)
            .map(|(peer, request)| peers.send(peer, request, self.timeout));
        let sent_at = Instant::now();
        let sent = join_all(sent).await;

        let mut responses = Vec::new();
        let mut processes = HashSet::new();
        let mut stores = HashSet::new();
        for (peer, response) in candidates.into_iter().zip(sent) {
            let Candidate { address, name, is_configured } = peer;
            let Some(response) = response.filter(|it| !self.is_ignored(own_scope, address, it))
            else {
                if is_configured {
                    self.unanswered.insert(Missing::Peer(address));
                }
                continue;
            };
            let process = peers.record_responder(address, &response, sent_at);
            let process = process.unwrap_or_else(|| address.to_string());
            if process != peers.process && processes.insert(process.clone()) {
                let scope = response.journal_scope();
                let journal = scope.as_ref().map(|it| it.name.clone());
                self.scopes.extend(scope);
                if let Some(store) = response.header(header::STORE)
                    && stores.insert(store.clone())
                {
                    peers.add_member(&store, &process, Member { address, name, journal });
                }
                responses.push((address, response));
            }
        }
        let table = peers.table();
        let has_had_peers = table.members.has_ever_had_peers();
        let balanced = table.addresses.load_balanced(&resolution, has_had_peers, Instant::now());
        drop(table);
        self.unanswered.extend(balanced.into_iter().map(Missing::LoadBalanced));
        peers.set_last_scopes(self.scopes.clone());
        self.add_silent_members(&peers, &stores, &responses);
        responses
    }

    /// The proof also covers the actors in the body, where a round has one for each step.
    fn with_actor(&self, peers: &Peers, request: Request) -> Request {
        if request.method == Method::GET {
            return request;
        }
        let request = request.header(header::PEER_PROOF, peers.proof());
        if !self.actor.is_known() {
            return request;
        }
        request.header(header::ACTOR, Some(self.actor.as_str()))
    }

    /// `stores` has the store ids of the peers that have responded.
    fn add_silent_members(
        &mut self,
        peers: &Peers,
        stores: &HashSet<String>,
        responses: &[(SocketAddr, Response)],
    ) {
        let table = peers.table();
        for (store, Member { address, journal, .. }) in table.members.all() {
            let has_recovered = |it: &JournalScope| {
                journal.as_ref() == Some(&it.name) && it.owned.contains(&it.name)
            };
            if stores.contains(store) {
                continue;
            } else if self.scopes.iter().any(has_recovered) {
                // Its proxy has recovered the messages into a new directory.
                peers.remove_member(store, None);
            } else {
                let address = *address;
                let is_replaced = responses.iter().any(|(other, _)| *other == address);
                self.unanswered.insert(if is_replaced {
                    Missing::FormerStore { address, store: store.clone() }
                } else {
                    Missing::Peer(address)
                });
            }
        }
    }

    /// Continues a request for which these peers have not responded.
    pub(crate) fn skip(&mut self, unanswered: BTreeSet<Missing>) {
        self.unanswered.extend(unanswered);
    }

    /// Does not wait again for the peers whose last request has failed.
    pub(crate) fn skip_suspects(&mut self) {
        let Some(peers) = &self.peers else { return };
        self.unanswered.extend(peers.table().suspects.keys().copied().map(Missing::Peer));
    }

    /// Makes the next exchange ask every peer again.
    pub(crate) fn forget_silent_peers(&mut self) {
        self.unanswered.clear();
    }

    pub(crate) fn unanswered(&self) -> &BTreeSet<Missing> {
        &self.unanswered
    }
}
