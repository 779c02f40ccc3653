//! Everything that this proxy knows of its peers, as one immutable value. Does no I/O.
//!
//! A decision reads one version of the table, so it never mixes two states of a peer.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::addresses::PeerAddresses;
use super::members::{Member, Members};
use super::missing::Missing;
use super::resolution::Resolution;
use crate::api::client::WrongServer;
use crate::api::journal::JournalScope;
use crate::api::peers::PeerStates;

#[derive(Clone, Default)]
pub(crate) struct PeerTable {
    /// The only part that is saved.
    pub(crate) members: Members,
    pub(super) addresses: PeerAddresses,
    /// The addresses whose last request has failed, and whether the wrong server responds there.
    pub(super) suspects: BTreeMap<SocketAddr, Option<WrongServer>>,
    /// Why each peer gave no valid response in the last synchronization.
    pub(super) failures: BTreeMap<Missing, String>,
    /// The journal scopes of the peers in the last exchange.
    pub(crate) last_scopes: Vec<JournalScope>,
    pub(super) states: Arc<PeerStates>,
    /// The latest processes that were found to belong to this cluster. That holds while they run.
    pub(super) verified: VecDeque<String>,
    /// The process of each store that is a member only because it has introduced itself.
    pub(super) unverified: BTreeMap<String, String>,
}

/// An address that a peer may have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) address: SocketAddr,
    /// The entry of `--peers` that it was found through.
    pub(super) name: String,
    /// False for a remembered address, which may belong to another host by now.
    pub(super) is_configured: bool,
}

/// Publishes the current table. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SharedTable(Arc<Mutex<Arc<PeerTable>>>);

impl SharedTable {
    pub(super) fn get(&self) -> Arc<PeerTable> {
        Arc::clone(&self.0.lock())
    }

    /// Copies the table only if a reader still has the current version. `change` must not call
    /// [`Self::get`].
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut PeerTable) -> T) -> T {
        change(Arc::make_mut(&mut *self.0.lock()))
    }
}

impl PeerTable {
    pub(super) fn is_suspect(&self, address: SocketAddr) -> bool {
        self.suspects.contains_key(&address)
    }

    /// Why the server at this peer's address has not got the last request.
    pub(super) fn wrong_server(&self, peer: &Missing) -> Option<WrongServer> {
        let Missing::Peer(address) = peer else { return None };
        *self.suspects.get(address)?
    }

    /// Every address at which a peer may be, remembered or configured.
    pub(super) fn peer_addresses(
        &self,
        resolution: &Resolution,
        now: Instant,
    ) -> BTreeMap<SocketAddr, Candidate> {
        let mut all = BTreeMap::new();
        let mut add = |address, name: &str, is_configured| {
            all.insert(address, Candidate { address, name: name.to_owned(), is_configured });
        };
        self.members.all().values().for_each(|member| add(member.address, &member.name, false));
        let configured = self.addresses.in_used_families(resolution);
        configured.for_each(|(address, name)| add(*address, name, true));
        all.retain(|address, _| self.addresses.is_peer(*address, now));
        all
    }

    /// The addresses that a request goes to. A peer with several addresses is asked at one.
    pub(super) fn candidates(&self, resolution: &Resolution, now: Instant) -> Vec<Candidate> {
        let all = self.peer_addresses(resolution, now);
        let is_alias = |address: SocketAddr| {
            let member = self.addresses.store(address).and_then(|it| self.members.all().get(it));
            let main = member.filter(|it| it.address != address && !self.is_suspect(it.address));
            let main = main.and_then(|member| all.get(&member.address));
            main.is_some_and(|it| it.is_configured || self.is_suspect(address))
        };
        let mut candidates: Vec<_> =
            all.values().filter(|it| !is_alias(it.address)).cloned().collect();
        // A peer is remembered at the first address at which it responds.
        candidates.sort_by_key(|it| !it.is_configured);
        candidates
    }

    /// Whether the member has failed the last synchronization, and `--peers` no longer leads to it.
    pub(super) fn has_departed(
        &self,
        store: &str,
        member: &Member,
        resolution: &Resolution,
    ) -> bool {
        let is_configured = resolution.addresses.iter().any(|it| it.0 == member.address)
            && self.addresses.store(member.address).is_none_or(|it| it == store);
        !is_configured && self.failures.keys().any(|peer| member.is_at(store, peer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::addresses::Identity;

    const STORE: &str = "1";
    const NAME: &str = "pods:9878";

    fn address(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 9878).into()
    }

    fn resolution(hosts: &[u8]) -> Resolution {
        let addresses = hosts.iter().map(|host| (address(*host), NAME.to_owned())).collect();
        Resolution { addresses, ..Resolution::default() }
    }

    /// Remembers [`STORE`] at host 1. `responders` has the store that has responded at each host.
    fn table(responders: &[(u8, &str)]) -> PeerTable {
        let mut table = PeerTable::default();
        let member = Member { address: address(1), name: NAME.to_owned(), journal: None };
        table.members.insert_if_unknown(STORE.to_owned(), member);
        for (host, store) in responders {
            let identity = if *store == "own" { Identity::Own } else { Identity::Peer };
            table.addresses.record(address(*host), store, identity, Instant::now());
            table.addresses.set_store(address(*host), Some((*store).to_owned()));
        }
        table
    }

    #[test]
    fn each_peer_is_asked_at_one_address_that_works() {
        let check =
            |configured: &[u8], responders: &[(u8, &str)], suspects: &[u8], asked: &[u8]| {
                let mut table = table(responders);
                table.suspects.extend(suspects.iter().map(|host| (address(*host), None)));
                let candidates = table.candidates(&resolution(configured), Instant::now());
                let found: Vec<_> =
                    candidates.iter().map(|it| (it.address, it.is_configured)).collect();
                let expected: Vec<_> =
                    asked.iter().map(|host| (address(*host), configured.contains(host))).collect();
                assert_eq!(found, expected, "{configured:?}, {responders:?}, {suspects:?}");
            };
        check(&[1, 2], &[], &[], &[1, 2]);
        // A member that has dropped out of DNS comes last.
        check(&[2], &[], &[], &[2, 1]);
        check(&[1, 2], &[(2, "own")], &[], &[1]);
        // A second address counts only while the first one fails or is no longer configured.
        check(&[1, 2], &[(2, STORE)], &[], &[1]);
        check(&[1, 2], &[(2, STORE)], &[1], &[1, 2]);
        check(&[2], &[(2, STORE)], &[], &[2, 1]);
        check(&[2], &[(2, STORE)], &[2], &[1]);
    }

    #[test]
    fn a_member_has_departed_if_it_fails_and_is_no_longer_configured() {
        let former =
            |store: &str| Missing::FormerStore { address: address(1), store: store.into() };
        for (configured, responder, failure, has_departed) in [
            (2, STORE, Missing::Peer(address(1)), true),
            (1, STORE, Missing::Peer(address(1)), false),
            (1, "other", former(STORE), true),
            (1, "other", former("11"), false),
            // The printed address contains the store id.
            (2, STORE, Missing::Peer(address(2)), false),
            (2, STORE, Missing::Unresolved(NAME.to_owned()), false),
        ] {
            let mut table = table(&[(1, responder)]);
            table.failures.insert(failure.clone(), String::new());
            let member = &table.members.all()[STORE];
            let found = table.has_departed(STORE, member, &resolution(&[configured]));
            assert_eq!(found, has_departed, "{configured}, {responder}, {failure}");
        }
    }

    #[test]
    fn a_published_table_never_changes() {
        let shared = SharedTable::default();
        let before = shared.get();
        shared.update(|table| table.suspects.insert(address(1), None));
        assert!(!before.is_suspect(address(1)));
        assert!(shared.get().is_suspect(address(1)));
    }
}
