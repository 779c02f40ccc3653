//! Moves clients to a peer: by closing their connections, or by naming the peer in their routes.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

use crate::api::peers::{BrokerPort, PeerState, PeerStates};
use crate::config::external::ExternalAddress;
use crate::config::is_loopback_host;
use crate::namesrv::endpoints::{Endpoints, join_host_port};
use crate::remoting::header::NameServerUse;
use crate::remoting::route::{AddressMapper, BrokerId};

/// The routing at one name server port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientRouting {
    /// Set for the port of `--external-listen`.
    pub(crate) external: Option<ExternalAddress>,
    pub(crate) knows_peers: bool,
    /// Clients are disconnected, so that they use their next name server address.
    pub(crate) should_leave: bool,
    /// A peer's addresses, to advertise in routes instead of this proxy's.
    addresses: BTreeMap<BrokerId, String>,
    /// The same at every proxy; see [`alternate`].
    common_addresses: BTreeMap<BrokerId, String>,
    routes_to_peer: bool,
}

impl ClientRouting {
    pub(crate) fn new(external: Option<ExternalAddress>) -> Self {
        Self { external, ..Self::default() }
    }

    /// `setting` is `--route-to-peer`, if it is given.
    pub(crate) fn update(&mut self, own: &PeerState, peers: &PeerStates, setting: Option<bool>) {
        let routes_to_peer = setting.unwrap_or_else(|| are_interchangeable(own, &peers.responses));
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
        let target = if routes_to_peer || !is_usable(own) { next } else { None };
        let mut usable = Vec::from_iter(serving());
        if is_usable(own) {
            usable.push(own);
        }
        usable.sort_by_key(|it| &it.store);
        self.should_leave = !own.serving && next.is_some();
        self.addresses = target.into_iter().flat_map(addresses_of).collect();
        self.common_addresses = alternate(&usable);
        self.routes_to_peer = routes_to_peer;
    }

    fn addresses_for(&self, client: NameServerUse) -> &BTreeMap<BrokerId, String> {
        match client {
            NameServerUse::InTurn => &self.common_addresses,
            NameServerUse::UntilSilent if self.routes_to_peer => &self.common_addresses,
            NameServerUse::UntilSilent | NameServerUse::UntilClosed => &self.addresses,
        }
    }
}

/// Whether each proxy has a host of its own, which the clients of the others can probably reach. A
/// shared host is a load balancer, which moves the clients itself, or a single machine.
fn are_interchangeable(own: &PeerState, peers: &[PeerState]) -> bool {
    let published = || peers.iter().filter(|it| it.is_published());
    let is_alike = |it: &PeerState| is_loopback_host(&it.host) == is_loopback_host(&own.host);
    let hosts = BTreeSet::from_iter(published().chain([own]).map(|it| &it.host));
    hosts.len() > 1 && hosts.len() > published().count() && published().all(is_alike)
}

/// Gives the brokers of each cluster to the proxies in turn, in the order of their names. A send
/// tries the brokers in that order, so its retry reaches another proxy.
fn alternate(proxies: &[&PeerState]) -> BTreeMap<BrokerId, String> {
    let by_proxy = Vec::from_iter(proxies.iter().map(|it| BTreeMap::from_iter(addresses_of(it))));
    let replicas = BTreeSet::from_iter(by_proxy.iter().flat_map(BTreeMap::keys));
    let mut names = Vec::from_iter(replicas.iter().map(|it| (&it.cluster, &it.name)));
    names.sort_unstable();
    names.dedup();
    let address_of = |replica: &BrokerId| {
        let number = names.binary_search(&(&replica.cluster, &replica.name)).ok()?;
        // A proxy may lack the port.
        let mut in_turn =
            by_proxy.iter().cycle().skip(number % by_proxy.len()).take(by_proxy.len());
        let address = in_turn.find_map(|it| it.get(replica))?;
        Some((replica.clone(), address.clone()))
    };
    replicas.iter().copied().filter_map(address_of).collect()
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
    pub(super) client: NameServerUse,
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
        Some(routing.addresses_for(self.client).get(broker).cloned().unwrap_or(own))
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
        routing.update(own, &PeerStates { responses: vec![peer.clone()], ..<_>::default() }, None);
        [routing.addresses, routing.common_addresses].map(|it| it.into_values().collect())
    }

    #[test]
    fn routes_name_a_peer_by_default_unless_it_shares_the_host() {
        for (peer_host, setting, names_peer) in [
            ("y", None, true),
            ("x", None, false),
            ("127.0.0.1", None, false),
            ("y", Some(false), false),
            ("x", Some(true), true),
        ] {
            let peer = PeerState { store: "peer".into(), ..proxy(peer_host) };
            let peers = PeerStates { responses: vec![peer], ..<_>::default() };
            let mut routing = ClientRouting::default();
            routing.update(&proxy("x"), &peers, setting);
            for client in [NameServerUse::UntilSilent, NameServerUse::UntilClosed] {
                let is_named = !routing.addresses_for(client).is_empty();
                assert_eq!(is_named, names_peer, "{peer_host}, {setting:?}");
            }
        }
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

    #[test]
    fn neighboring_brokers_lead_to_different_proxies_from_every_proxy() {
        let port = |number, id| BrokerPort {
            cluster: "c".into(),
            name: format!("broker-{number}"),
            id,
            port: 1,
        };
        let ports = Vec::from_iter((0..4).flat_map(|number| [port(number, 0), port(number, 1)]));
        let all = ["x", "y", "z"].map(|host| PeerState { ports: ports.clone(), ..proxy(host) });
        for own in &all {
            let responses = all.iter().filter(|it| it.store != own.store).cloned().collect();
            let peers = PeerStates { responses, ..<_>::default() };
            let hosts = |routes_to_peer, client| {
                let mut routing = ClientRouting::default();
                routing.update(own, &peers, Some(routes_to_peer));
                String::from_iter(routing.addresses_for(client).values().map(|it| &it[..1]))
            };
            assert_eq!(hosts(true, NameServerUse::UntilSilent), "xxyyzzxx");
            assert_eq!(hosts(false, NameServerUse::InTurn), "xxyyzzxx");
            assert_eq!(hosts(false, NameServerUse::UntilSilent), "");
            assert!(!hosts(true, NameServerUse::UntilClosed).contains(&own.host));
        }
    }
}
