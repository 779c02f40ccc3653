//! Each proxy introduces itself to its peers, so they need no restart when one is added. The
//! response says whether the peer can serve clients, and at which addresses.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;

use super::http::{PING_TIMEOUT, SUSPECT_PING_TIMEOUT};
use super::members::Member;
use super::moves::{MoveDetector, NAME_CACHE_TIME};
use super::resolution::Resolution;
use super::{Candidate, Peers};
use crate::api::client::{ClientError, Request, Response, WrongServer};
use crate::api::peers::{Introduction, PeerState, PeerStates};
use crate::api::{header, path};
use crate::clock::since_boot;
use crate::net::dns;

impl Peers {
    /// Updates [`Self::states`].
    pub(super) async fn introduce(
        self: &Arc<Self>,
        introduction: &Introduction,
        moves: &mut MoveDetector,
    ) {
        let request = Request::new(Method::POST, path::INTRODUCTION).query(introduction);
        let mut fan_out = self.fan_out();
        let responses = fan_out.send(|_| request.clone()).await;
        let state_of = |(address, response): &(String, Response)| {
            let mut state: PeerState = response.json().ok()?;
            // A sidecar on another machine serves only its own applications.
            if is_loopback(&state.host) && !is_loopback(address) {
                state.ports.clear();
            }
            Some(state)
        };
        let states = Vec::from_iter(responses.iter().filter_map(|it| Some((state_of(it)?, &it.0))));
        let mut hosts =
            Vec::from_iter(states.iter().map(|(it, at)| (it.host.as_str(), at.as_str())));
        // A shared name is that of a load balancer.
        hosts.retain(|(host, _)| *host != introduction.host);
        let are_published = states.iter().all(|(state, _)| state.is_published());
        self.publish_states(PeerStates {
            moved_hosts: moves.update(&hosts, since_boot()),
            has_host_names: moves.has_seen_names(),
            addresses: states.iter().map(|(it, at)| (it.store.clone(), (*at).clone())).collect(),
            responses: states.into_iter().map(|(state, _)| state).collect(),
            is_complete: are_published && fan_out.unanswered().is_empty(),
            is_known: true,
        });
        self.add_peers_of_peers().await;
    }

    pub(crate) fn states(&self) -> Arc<PeerStates> {
        Arc::clone(&self.table().states)
    }

    /// Without the peers that have left a request unanswered since. The next poll is up to 2 s away,
    /// and a client keeps a route for 30 s.
    pub(crate) fn reachable_states(&self) -> Arc<PeerStates> {
        let table = self.table();
        let address_of = |it: &PeerState| table.states.addresses.get(&it.store)?.parse().ok();
        let is_suspect = |it: &PeerState| address_of(it).is_some_and(|at| table.is_suspect(at));
        let mut states = Arc::clone(&table.states);
        if states.responses.iter().any(is_suspect) {
            Arc::make_mut(&mut states).responses.retain(|it| !is_suspect(it));
        }
        states
    }

    fn publish_states(&self, states: PeerStates) {
        self.table.update(|table| table.states = Arc::new(states));
    }

    /// Waits until this proxy's clients could switch to any peer.
    pub(crate) async fn await_name_caches(&self) {
        let (deadline, earlier) = (since_boot() + NAME_CACHE_TIME, self.states());
        let Some(own) = self.own_state.load_full() else { return };
        let has_own_name = own.host.parse::<IpAddr>().is_err();
        if !self.is_enabled() || !(has_own_name || earlier.has_host_names) {
            return;
        }
        // A peer may have returned since the last poll. One that has not responded may be at an
        // address that this proxy does not know yet.
        let is_settled = |it: Arc<PeerStates>| {
            !Arc::ptr_eq(&it, &earlier) && it.is_complete && it.moved_hosts.is_empty()
        };
        tracing::info!(
            "serving for up to {NAME_CACHE_TIME:?}, while a peer is missing or has a new address"
        );
        while !is_settled(self.states()) && since_boot() < deadline {
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }

    /// Whether a peer could accept and relay sends a moment ago.
    pub(crate) fn has_serving_peer(&self) -> bool {
        self.states().responses.iter().any(|it| it.serving)
    }

    /// Whether a peer could take this queue over a moment ago.
    pub(crate) fn has_ready_standby(&self, journal: &str, queue: u64) -> bool {
        let lists =
            |it: &PeerState| it.can_take_over.get(journal).is_some_and(|all| all.contains(&queue));
        self.states().responses.iter().any(lists)
    }

    /// Stands in for a poll of the peers.
    #[cfg(test)]
    pub(crate) fn set_states(&self, responses: Vec<PeerState>) {
        self.publish_states(PeerStates { responses, ..PeerStates::default() });
    }

    /// Whether a peer advertises the same address, so that a load balancer must be in front of both.
    pub(crate) fn shares_address(&self) -> bool {
        let Some(own) = self.own_state.load_full() else { return false };
        let peers = self.states();
        let overlap = |own: &PeerState, peer: &PeerState| {
            let is_own = |port| own.ports.iter().any(|it| it.port == port);
            own.host == peer.host && peer.ports.iter().any(|it| is_own(it.port))
        };
        peers.responses.iter().any(|peer| {
            let external = own.for_external_clients().zip(peer.for_external_clients());
            overlap(&own, peer) || external.is_some_and(|(own, peer)| overlap(&own, &peer))
        })
    }

    /// Remembers a proxy that has the group's token, unless it is found through `--peers`.
    pub(crate) async fn accept_introduction(
        self: &Arc<Self>,
        introduction: Introduction,
        address: SocketAddr,
    ) -> Result<(), WrongServer> {
        let Introduction { store, process, host, .. } = introduction;
        let known = || self.member(&store);
        let is_reached = || known().is_some_and(|it| !self.table().is_suspect(it.address));
        // A peer can restart at a new address before any request has failed at the old one.
        let former = known().filter(|it| {
            it.address != address && !self.table().addresses.has_responded(it.address, &process)
        });
        if !self.is_enabled() || store == self.store || (is_reached() && former.is_none()) {
            return Ok(());
        }
        let name = known().map_or_else(|| format!("{host}:{}", address.port()), |it| it.name);
        let check_former = async {
            let has_moved = match former {
                Some(former) => !self.responds_at(former, &store).await,
                None => false,
            };
            if !has_moved {
                self.ping_all().await;
            }
            has_moved
        };
        let ((name, live), has_moved) =
            tokio::join!(self.ping_new_address(address, name), check_former);
        if live.as_ref().is_err_and(|err| err.wrong_server() == Some(WrongServer::OtherCluster)) {
            return Err(WrongServer::OtherCluster);
        }
        let responds_there = live.is_ok_and(|it| it.header(header::STORE).as_ref() == Some(&store));
        if known().is_none() && !responds_there {
            self.verifier.add_unverified(&store, &process);
        }
        // A new peer may hold messages, so it counts even if it cannot be reached.
        if known().is_none() || (responds_there && (has_moved || !is_reached())) {
            let journal = known().and_then(|it| it.journal);
            self.add_member(&store, &process, Member { address, name, journal });
            self.ping_all().await;
        }
        Ok(())
    }

    /// Whether `store` still responds at its `former` address. It does if the peer has two
    /// addresses, or if the new process runs on a copy of its directory.
    async fn responds_at(self: &Arc<Self>, former: Member, store: &String) -> bool {
        let peer = Candidate { address: former.address, name: former.name, is_configured: true };
        let live = self.send(&peer, &Request::get(path::LIVE), SUSPECT_PING_TIMEOUT.get()).await;
        live.is_some_and(|it| it.header(header::STORE).as_ref() == Some(store))
    }

    /// Also returns the name that TLS has verified. A certificate may list only a name in `--peers`,
    /// whose cached addresses lack this one.
    pub(super) async fn ping_new_address(
        &self,
        address: SocketAddr,
        name: String,
    ) -> (String, Result<Response, ClientError>) {
        let live = Request::get(path::LIVE);
        let mut clients = vec![self.verifier.client(address, &name)];
        if self.verifier.uses_tls() {
            clients.extend(self.names.iter().map(|it| self.verifier.client(address, it)));
        }
        let mut results =
            join_all(clients.iter().map(|it| it.send(&live, PING_TIMEOUT.get()))).await;
        let first = results.iter().position(Result::is_ok).unwrap_or(0);
        (clients[first].name.clone(), results.swap_remove(first))
    }

    async fn ping_all(self: &Arc<Self>) {
        Resolution::of(&self.names, dns::REFRESH_WAIT).await;
        self.fan_out().send(|_| Request::get(path::LIVE)).await;
    }
}

/// `host` may have a port.
fn is_loopback(host: &str) -> bool {
    ["127.", "[::1]", "localhost"].iter().any(|prefix| host.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::api::release;
    use crate::api::status::Live;
    use crate::peers::addresses::Identity;

    fn peers_of(host: &str, dir: &tempfile::TempDir) -> Peers {
        let (names, admin) = (vec!["pod:9878".to_owned()], ([127, 0, 0, 1], 0).into());
        let (disk, network) = Default::default();
        let peers =
            Peers::new(names, admin, &disk, dir.path(), 1, network, Box::new(|| None)).unwrap();
        let own = PeerState { host: host.to_owned(), ..<_>::default() };
        peers.own_state.store(Some(Arc::new(own)));
        peers
    }

    async fn start_peer(store: &'static str, process: &'static str) -> SocketAddr {
        start_peer_with_state(store, process, PeerState::default()).await
    }

    async fn start_peer_with_state(
        store: &'static str,
        process: &'static str,
        state: PeerState,
    ) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let headers = [
            (header::STORE, store),
            (header::PROCESS, process),
            (header::BROKERS, ""),
            (header::RELEASE, release::CURRENT),
        ];
        let respond = async move || (headers, axum::Json(Live::default()));
        let introduce = axum::routing::post(async move || (headers, axum::Json(state)));
        let router = axum::Router::new().route(path::INTRODUCTION, introduce).fallback(respond);
        tokio::spawn(axum::serve(listener, router).into_future());
        address
    }

    /// The addresses that requests go to, after the peer at `old` has introduced itself from `new`.
    async fn candidates_after_restart(old: SocketAddr, new: SocketAddr) -> Vec<SocketAddr> {
        let dir = tempfile::tempdir().unwrap();
        let peers = Arc::new(Peers { names: vec![old.to_string()], ..peers_of("pod", &dir) });
        let (store, earlier) = ("b".to_owned(), "earlier".to_owned());
        let member = Member { address: old, name: old.to_string(), journal: None };
        // Without brokers to compare, only a member is trusted.
        peers.add_member("c", "other", member.clone());
        peers.add_member(&store, &earlier, member);
        peers.table.update(|table| {
            table.addresses.record(old, &earlier, Identity::Peer, Instant::now());
            table.addresses.set_store(old, Some(store.clone()));
        });
        let (process, host) = ("restarted".to_owned(), "other-pod".to_owned());
        let introduction = Introduction { store, process, admin: new.to_string(), host };
        peers.accept_introduction(introduction, new).await.unwrap();
        peers.candidates().await.0.iter().map(|it| it.address).collect()
    }

    #[tokio::test]
    async fn a_restarted_peer_is_used_at_its_new_address_before_a_request_fails() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let new = start_peer("b", "restarted").await;
        assert_eq!(candidates_after_restart(silent.local_addr().unwrap(), new).await, [new]);
    }

    #[tokio::test]
    async fn a_restarted_peer_with_two_addresses_keeps_the_configured_one() {
        let (old, new) = (start_peer("b", "restarted").await, start_peer("b", "restarted").await);
        assert_eq!(candidates_after_restart(old, new).await, [old]);
    }

    #[tokio::test]
    async fn a_copy_of_its_directory_does_not_displace_a_running_peer() {
        let (old, new) = (start_peer("b", "earlier").await, start_peer("b", "restarted").await);
        assert_eq!(candidates_after_restart(old, new).await, [old]);
    }

    #[tokio::test]
    async fn a_restarted_peer_is_found_when_another_proxy_has_its_old_address() {
        let (old, new) = (start_peer("c", "other").await, start_peer("b", "restarted").await);
        assert_eq!(candidates_after_restart(old, new).await, [old, new]);
    }

    async fn after_poll_of(address: SocketAddr, dir: &tempfile::TempDir) -> Arc<Peers> {
        let name = address.to_string();
        let peers = Arc::new(Peers { names: vec![name.clone()], ..peers_of("pod", dir) });
        peers.add_member("b", "first", Member { address, name, journal: None });
        let [store, process, admin, host] = ["a", "own", "127.0.0.1:1", "pod"].map(String::from);
        peers.introduce(&Introduction { store, process, admin, host }, &mut <_>::default()).await;
        peers
    }

    #[tokio::test]
    async fn a_poll_is_incomplete_while_a_peer_has_not_published_its_state() {
        let published = PeerState { store: "b".to_owned(), ..<_>::default() };
        for (state, is_complete) in [(published, true), (PeerState::default(), false)] {
            let dir = tempfile::tempdir().unwrap();
            let peers = after_poll_of(start_peer_with_state("b", "first", state).await, &dir).await;
            assert_eq!(peers.states().responses.len(), 1);
            assert_eq!(peers.states().is_complete, is_complete);
        }
    }

    #[tokio::test]
    async fn a_peer_that_fails_a_request_is_left_out_before_the_next_poll() {
        let state = PeerState { store: "b".to_owned(), ..<_>::default() };
        let address = start_peer_with_state("b", "first", state).await;
        let dir = tempfile::tempdir().unwrap();
        let peers = after_poll_of(address, &dir).await;
        assert_eq!(peers.reachable_states().responses.len(), 1);
        peers.table.update(|table| table.suspects.insert(address, None));
        assert!(peers.reachable_states().responses.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxy_with_an_ip_address_waits_only_for_a_peer_with_a_name() {
        let dir = tempfile::tempdir().unwrap();
        let peers = peers_of("192.0.2.1", &dir);
        for has_host_names in [false, true] {
            peers.publish_states(PeerStates { has_host_names, ..<_>::default() });
            let waits = timeout(Duration::from_secs(2), peers.await_name_caches()).await.is_err();
            assert_eq!(waits, has_host_names);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_while_a_peer_is_missing_or_has_moved() {
        let dir = tempfile::tempdir().unwrap();
        let peers = peers_of("other-pod", &dir);
        let mut stop = std::pin::pin!(peers.await_name_caches());
        let mut ends_after_poll = async |is_complete, moved_hosts| {
            peers.publish_states(PeerStates { is_complete, moved_hosts, ..<_>::default() });
            timeout(Duration::from_secs(2), &mut stop).await.is_ok()
        };
        assert!(!ends_after_poll(true, vec![]).await, "this poll has preceded the stop");
        assert!(!ends_after_poll(false, vec![]).await);
        assert!(!ends_after_poll(true, vec!["pod".to_owned()]).await);
        assert!(ends_after_poll(true, vec![]).await);
    }
}
