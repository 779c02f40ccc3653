//! Each proxy introduces itself to its peers, so they need no restart when one is added. The
//! response says whether the peer can serve clients, and at which addresses.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper::{Method, StatusCode};

use super::members::Member;
use super::resolution::Resolution;
use super::{PING_TIMEOUT, Peers};
use crate::api::client::{Request, WrongServer};
use crate::api::peers::{Introduction, PeerState};
use crate::api::{header, path};
use crate::net::dns;

/// The peer processes that lack the introduction endpoint, by address. They would log each attempt.
pub(super) type OutdatedPeers = HashMap<String, Option<String>>;

impl Peers {
    /// Updates [`Self::serving_peer`].
    pub(super) async fn introduce(
        self: &Arc<Self>,
        introduction: &Introduction,
        outdated: &mut OutdatedPeers,
    ) {
        let request = |address: &str| match outdated.contains_key(address) {
            true => Request::get(path::LIVE),
            false => Request::new(Method::POST, path::INTRODUCTION).query(introduction),
        };
        let responses = self.fan_out().send(request).await;
        for (address, response) in &responses {
            let process = response.header(header::PROCESS);
            if response.0.status() == StatusCode::NOT_FOUND {
                outdated.insert(address.clone(), process);
            } else if outdated.get(address) != Some(&process) {
                outdated.remove(address);
            }
        }
        let states = responses.iter().filter_map(|(_, response)| response.json().ok());
        let serving = states.filter(|state: &PeerState| state.serving);
        // Pick the next peer in store id order, so that no proxy gets the clients of all others.
        let next = serving.min_by_key(|state| (state.store < self.store, state.store.clone()));
        self.serving_peer.store(next.map(Arc::new));
    }

    /// A peer that could accept and relay sends a moment ago.
    pub(crate) fn serving_peer(&self) -> Option<Arc<PeerState>> {
        self.serving_peer.load_full()
    }

    /// Remembers a proxy that has the group's token, unless it is found through `--peers`.
    pub(crate) async fn accept_introduction(
        self: &Arc<Self>,
        introduction: Introduction,
        address: SocketAddr,
    ) -> Result<(), WrongServer> {
        let Introduction { store, process, host, .. } = introduction;
        let known = || self.members.all().remove(&store);
        let is_reached = || known().is_some_and(|it| !self.is_suspect(it.address));
        if !self.is_enabled() || store == self.store || is_reached() {
            return Ok(());
        }
        // TLS verifies the name.
        let name = known().map_or_else(|| format!("{host}:{}", address.port()), |it| it.name);
        let (client, live) = (self.verifier.client(address, &name), Request::get(path::LIVE));
        let (live, ()) = tokio::join!(client.send(&live, PING_TIMEOUT.get()), self.ping_all());
        if live.as_ref().is_err_and(|err| err.wrong_server() == Some(WrongServer::OtherCluster)) {
            return Err(WrongServer::OtherCluster);
        }
        let responds_there = live.is_ok_and(|it| it.header(header::STORE).as_ref() == Some(&store));
        // A new peer may hold messages, so it counts even if it cannot be reached.
        if known().is_none() || (responds_there && !is_reached()) {
            let journal = known().and_then(|it| it.journal);
            self.members.insert(&store, &process, Member { address, name, journal });
            self.ping_all().await;
        }
        Ok(())
    }

    async fn ping_all(self: &Arc<Self>) {
        Resolution::of(&self.names, dns::REFRESH_WAIT).await;
        self.fan_out().send(|_| Request::get(path::LIVE)).await;
    }
}
