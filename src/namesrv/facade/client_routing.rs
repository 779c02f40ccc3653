//! Moves clients to a peer: by closing their connections, or by naming the peer in their routes.

use std::collections::BTreeMap;

use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use crate::api::peers::{BrokerPort, PeerState, PeerStates};
use crate::config::external::ExternalAddress;
use crate::namesrv::endpoints::{Endpoints, join_host_port};
use crate::remoting::route::{AddressMapper, BrokerId};

/// The routing at one name server port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClientRouting {
    /// Set for the port of `--external-listen`.
    pub(crate) external: Option<ExternalAddress>,
    pub(crate) knows_peers: bool,
    /// Clients are disconnected, so that they use their next name server address.
    pub(crate) should_leave: bool,
    /// A peer's addresses, to advertise in routes instead of this proxy's.
    addresses: BTreeMap<BrokerId, String>,
    /// The addresses that every proxy gives a client which asks them in turn.
    common_addresses: BTreeMap<BrokerId, String>,
}

impl ClientRouting {
    pub(crate) fn new(external: Option<ExternalAddress>) -> Self {
        Self { external, ..Self::default() }
    }

    pub(crate) fn update(&mut self, own: &PeerState, peers: &PeerStates, routes_to_peer: bool) {
        self.knows_peers = peers.is_known;
        let for_clients = |state: &PeerState| match self.external {
            Some(_) => state.for_external_clients(),
            None => Some(state.clone()),
        };
        let Some(own) = &for_clients(own) else { return };
        let peers: Vec<_> = peers.responses.iter().filter_map(for_clients).collect();
        let proxies = || peers.iter().chain([own]);
        let has_moved = |it: &PeerState| proxies().any(|by| by.moved_hosts.contains(&it.host));
        let avoids_moved = proxies().any(|it| it.serving && !has_moved(it));
        let is_usable = |it: &PeerState| it.serving && !(avoids_moved && has_moved(it));
        let serving = || peers.iter().filter(|it| is_usable(it));
        // Pick the next peer in store id order, so that no proxy gets the clients of all others.
        let next = serving().min_by_key(|it| (it.store < own.store, &it.store));
        let target = next.filter(|_| routes_to_peer || !is_usable(own));
        let all = serving().chain(is_usable(own).then_some(own));
        // Rendezvous hashing: a proxy that comes or goes moves only its own brokers.
        let mut ranked: Vec<_> =
            all.flat_map(|proxy| addresses_of(proxy).map(move |it| (proxy, it))).collect();
        ranked.sort_by_cached_key(|(proxy, (broker, _))| {
            xxh3_64(format!("{}/{}", proxy.store, broker.name).as_bytes())
        });
        self.should_leave = !own.serving && next.is_some();
        self.addresses = target.into_iter().flat_map(addresses_of).collect();
        self.common_addresses = ranked.into_iter().map(|(_, address)| address).collect();
    }
}

fn addresses_of(proxy: &PeerState) -> impl Iterator<Item = (BrokerId, String)> {
    proxy.ports.iter().cloned().map(|BrokerPort { cluster, name, id, port }| {
        (BrokerId { cluster, name, id }, join_host_port(&proxy.host, port))
    })
}

/// Returns true once clients should leave, and false if they never will.
pub(super) async fn should_leave(routing: &mut watch::Receiver<ClientRouting>) -> bool {
    routing.wait_for(|routing| routing.should_leave).await.is_ok()
}

/// The addresses to advertise in one client's routes.
pub(super) struct AdvertisedPorts<'a> {
    pub(super) endpoints: &'a Endpoints,
    pub(super) routing: &'a watch::Receiver<ClientRouting>,
    pub(super) rotates_name_servers: bool,
    /// Maps each missing master to the slave that acts for it.
    pub(super) acting_masters: BTreeMap<BrokerId, BrokerId>,
}

impl AdvertisedPorts<'_> {
    fn own_address(&self, broker: &BrokerId) -> Option<String> {
        let routing = self.routing.borrow();
        let Some(external) = &routing.external else { return self.endpoints.by_id(broker) };
        let port = self.endpoints.advertised_port(broker)?;
        Some(join_host_port(&external.host, port.wrapping_add_signed(external.port_offset)))
    }
}

impl AddressMapper for AdvertisedPorts<'_> {
    fn by_id(&self, broker: &BrokerId) -> Option<String> {
        let broker = self.acting_masters.get(broker).unwrap_or(broker);
        // Keeps this proxy's port in use, because a peer's routes may name it.
        let own = self.own_address(broker)?;
        let routing = self.routing.borrow();
        let addresses = match self.rotates_name_servers {
            true => &routing.common_addresses,
            false => &routing.addresses,
        };
        Some(addresses.get(broker).cloned().unwrap_or(own))
    }

    fn by_address(&self, address: &str) -> Option<String> {
        self.own_address(&self.endpoints.broker_at(address)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(host: &str) -> PeerState {
        let ports = vec![BrokerPort { cluster: "c".into(), name: "b".into(), id: 0, port: 1 }];
        PeerState { store: host.into(), host: host.into(), serving: true, ports, ..<_>::default() }
    }

    /// The peer in a Java client's route, if any, and the proxy in a Go client's.
    fn routes(own: &PeerState, peer: &PeerState) -> [String; 2] {
        let mut routing = ClientRouting::default();
        routing.update(own, &PeerStates { responses: vec![peer.clone()], ..<_>::default() }, true);
        [routing.addresses, routing.common_addresses].map(|it| it.into_values().collect())
    }

    #[test]
    fn routes_name_a_moved_proxy_only_if_no_other_serves() {
        let (mut stable, moved) = (proxy("stable"), proxy("moved"));
        assert_eq!(routes(&stable, &moved)[0], "moved:1");
        stable.moved_hosts.push(moved.host.clone());
        assert_eq!(routes(&stable, &moved), ["", "stable:1"]);
        assert_eq!(routes(&moved, &stable), ["stable:1"; 2]);
        stable.serving = false;
        assert_eq!(routes(&stable, &moved), ["moved:1"; 2]);
    }
}
