//! Each proxy introduces itself to its peers, so they need no restart when one is added. The
//! response says whether the peer can serve clients, and at which addresses.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper::{Method, StatusCode};

use super::Peers;
use super::members::Member;
use crate::api::client::Request;
use crate::api::peers::{Introduction, PeerState};
use crate::api::{header, path};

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
    ) {
        let Introduction { store, process, host, .. } = introduction;
        let known_address = || Some(self.members.all().remove(&store)?.address);
        let is_reached = || known_address().is_some_and(|it| !self.suspects.contains(&it));
        if !self.is_enabled() || store == self.store || is_reached() {
            return;
        }
        self.ping_all().await;
        if known_address().is_none() {
            // TLS verifies the name.
            let name = format!("{host}:{}", address.port());
            self.members.insert(&store, &process, Member { address, name, journal: None });
            self.ping_all().await;
        }
    }

    async fn ping_all(self: &Arc<Self>) {
        self.fan_out().send(|_| Request::get(path::LIVE)).await;
    }
}
