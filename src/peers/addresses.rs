//! Tracks which processes respond at the addresses of `--peers`.
//!
//! A request must reach every proxy, but a load balancer passes it to only one. So an address that
//! may be load-balanced counts as a peer that has not responded.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::resolution::Resolution;
use crate::net::local_address::reaches_directly;

pub(crate) const LOAD_BALANCED_PROBLEM: &str = "several proxies may respond at this address, as behind \
    a load balancer, so no change is confirmed; list each proxy's own address in --peers, or use \
    a headless service";
/// More than the proxies behind one load balancer.
const MAX_PROCESSES: usize = 16;
/// An address is no longer load-balanced once a single process has responded for this long.
const BALANCED_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
pub(super) struct PeerAddresses {
    responders: BTreeMap<SocketAddr, Responders>,
}

#[derive(Clone)]
struct Responders {
    /// The processes that have responded, the latest one last.
    processes: VecDeque<String>,
    /// When the latest process first responded.
    changed_at: Instant,
    /// When two processes were last found running at this address.
    balanced_at: Option<Instant>,
    /// Who the latest process is.
    identity: Identity,
    /// The store id in the latest response.
    store: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Identity {
    Peer,
    /// This proxy, at the address that it listens at.
    Own,
    /// This proxy, through NAT or a load balancer.
    OwnIndirect,
    LoadBalanced,
}

impl Identity {
    /// Of this proxy's own response at `address`. `admin` is its `--admin`.
    pub(super) fn own(address: SocketAddr, admin: SocketAddr) -> Self {
        if reaches_directly(address, admin) { Self::Own } else { Self::OwnIndirect }
    }
}

impl PeerAddresses {
    /// Records which process responded to a request that was sent at `sent_at`.
    pub(super) fn record(
        &mut self,
        address: SocketAddr,
        process: &str,
        responder: Identity,
        sent_at: Instant,
    ) {
        let responders = self.responders.entry(address).or_insert_with(|| Responders {
            processes: VecDeque::new(),
            changed_at: sent_at,
            balanced_at: None,
            identity: Identity::Peer,
            store: None,
        });
        let Responders { processes, changed_at, balanced_at, identity, .. } = responders;
        let is_own = responder != Identity::Peer;
        // An earlier request may have reached a process that has stopped since.
        let is_outdated = !is_own && sent_at < *changed_at;
        if is_outdated || processes.back().is_some_and(|latest| latest == process) {
            return;
        }
        *changed_at = Instant::now();
        // A restart changes the process too, but the former one never responds again.
        let has_returned = processes.iter().any(|earlier| earlier == process);
        if has_returned || *identity != Identity::Peer || (is_own && !processes.is_empty()) {
            *balanced_at = Some(*changed_at);
        }
        *identity = responder;
        processes.push_back(process.to_owned());
        processes.drain(..processes.len().saturating_sub(MAX_PROCESSES));
    }

    pub(super) fn has_responded(&self, address: SocketAddr, process: &String) -> bool {
        self.responders.get(&address).is_some_and(|it| it.processes.contains(process))
    }

    pub(super) fn set_store(&mut self, address: SocketAddr, store: Option<String>) {
        self.responders.entry(address).and_modify(|it| it.store = store);
    }

    /// The store that has last responded at this address.
    pub(super) fn store(&self, address: SocketAddr) -> Option<&str> {
        self.responders.get(&address)?.store.as_deref()
    }

    /// Leaves out a name's IPv4 or IPv6 addresses if proxies respond only at those of the other
    /// family. They are the same machines, which do not listen there.
    pub(super) fn in_used_families<'a>(
        &'a self,
        resolution: &'a Resolution,
    ) -> impl Iterator<Item = &'a (SocketAddr, String)> {
        let is_used = move |name: &String, is_ipv4: bool| {
            let mut family = resolution.addresses.iter().filter(|it| it.0.is_ipv4() == is_ipv4);
            family.any(|it| it.1 == *name && self.responders.contains_key(&it.0))
        };
        resolution.addresses.iter().filter(move |(address, name)| {
            !is_used(name, !address.is_ipv4()) || is_used(name, address.is_ipv4())
        })
    }

    /// Whether requests are forwarded to this address.
    pub(super) fn is_peer(&self, address: SocketAddr, now: Instant) -> bool {
        self.identity(address, now) == Identity::Peer
    }

    /// Whether a new connection could show that the address is load-balanced.
    pub(super) fn needs_sample(&self, address: SocketAddr, now: Instant) -> bool {
        self.identity(address, now) != Identity::Own
    }

    /// The addresses that are load-balanced, or may be. An address that reaches this proxy through
    /// NAT looks like a load balancer. It is trusted only if this proxy has, or has had, other
    /// peers.
    pub(super) fn load_balanced(
        &self,
        resolution: &Resolution,
        has_had_peers: bool,
        now: Instant,
    ) -> BTreeSet<SocketAddr> {
        let addresses = resolution.addresses.iter().map(|(address, _)| *address);
        let has_others = has_had_peers || addresses.clone().any(|it| self.is_peer(it, now));
        let is_balanced = |address: &SocketAddr| match self.identity(*address, now) {
            Identity::Peer | Identity::Own => false,
            Identity::OwnIndirect => !has_others,
            Identity::LoadBalanced => true,
        };
        addresses.filter(is_balanced).collect()
    }

    /// Forgets the addresses that no longer matter.
    pub(super) fn retain(&mut self, is_needed: impl Fn(SocketAddr) -> bool) {
        self.responders.retain(|address, _| is_needed(*address));
    }

    fn identity(&self, address: SocketAddr, now: Instant) -> Identity {
        let Some(responders) = self.responders.get(&address) else { return Identity::Peer };
        let is_balanced = responders.balanced_at.is_some_and(|at| now < at + BALANCED_PERIOD);
        if is_balanced { Identity::LoadBalanced } else { responders.identity }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADMIN: &str = "192.0.2.1:9878";
    const OTHER: &str = "192.0.2.2:9878";
    const SERVICE: &str = "192.0.2.9:9878";

    /// The process `o` is this proxy.
    fn record(addresses: &mut PeerAddresses, address: SocketAddr, process: &str, sent_at: Instant) {
        let own = Identity::own(address, ADMIN.parse().unwrap());
        let responder = if process == "o" { own } else { Identity::Peer };
        addresses.record(address, process, responder, sent_at);
    }

    /// Each letter is a process that responds at the first address.
    fn is_balanced(processes: &str, listed: &[&str]) -> bool {
        let mut addresses = PeerAddresses::default();
        let listed: Vec<_> = listed.iter().map(|it| (it.parse().unwrap(), String::new())).collect();
        for process in processes.chars() {
            record(&mut addresses, listed[0].0, &process.to_string(), Instant::now());
        }
        let resolution = Resolution { addresses: listed, ..Resolution::default() };
        !addresses.load_balanced(&resolution, false, Instant::now()).is_empty()
    }

    #[test]
    fn restarts_and_address_translation_are_not_load_balancing() {
        assert!(!is_balanced("aabbc", &[OTHER]));
        assert!(!is_balanced("oo", &[ADMIN]));
        assert!(!is_balanced("oo", &[SERVICE, OTHER]));
    }

    #[test]
    fn an_address_of_several_running_proxies_is_balanced() {
        for processes in ["oa", "ao", "aba", "abca", "abad"] {
            assert!(is_balanced(processes, &[SERVICE, OTHER]), "{processes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_response_proves_nothing_and_a_corrected_address_is_used_again() {
        let mut addresses = PeerAddresses::default();
        let address = OTHER.parse().unwrap();
        let before_restart = Instant::now();
        record(&mut addresses, address, "a", before_restart);
        tokio::time::advance(Duration::from_secs(1)).await;
        record(&mut addresses, address, "b", Instant::now());
        record(&mut addresses, address, "a", before_restart);
        assert!(addresses.is_peer(address, Instant::now()));
        record(&mut addresses, address, "a", Instant::now());
        assert!(!addresses.is_peer(address, Instant::now()));
        tokio::time::advance(BALANCED_PERIOD).await;
        assert!(addresses.is_peer(address, Instant::now()));
        record(&mut addresses, address, "o", before_restart);
        assert!(!addresses.is_peer(address, Instant::now()), "this process has not stopped");
    }

    #[test]
    fn an_indirect_address_does_not_prove_that_a_proxy_is_alone() {
        assert!(is_balanced("o", &[SERVICE]));
    }
}
