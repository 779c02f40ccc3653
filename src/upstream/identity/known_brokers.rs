//! Which broker process was last seen at each address, and which addresses the name servers list.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::fingerprint::Fingerprint;
use crate::remoting::route::BrokerId;
use crate::upstream::client::Client;

/// A name server lists a silent broker for 120 s, and checks that every 10 s.
const MAX_STALE_LISTING: Duration = Duration::from_secs(130);
const REJECTION_REPORT_PERIOD: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub(in crate::upstream) struct KnownBroker {
    pub(in crate::upstream) fingerprint: Fingerprint,
    /// The latest pooled connection to it.
    pub(in crate::upstream) connection: Option<Client>,
    /// As of the last poll that succeeded.
    is_unlisted: bool,
    /// Since when a broker with a contradicting fingerprint has been at its address.
    contradicted_since: Option<Instant>,
    /// Whether the name server's registration is not that broker's, and must not be queried again.
    pub(in crate::upstream) is_disproved: bool,
    /// When a new connection was last rejected, and why.
    rejection: Option<(Instant, String)>,
}

/// The result of the latest poll of the name servers.
#[derive(Debug, Default)]
enum Listing {
    #[default]
    NotPolled,
    Failed,
    /// The name server lists no broker. It may have restarted.
    Blank,
    /// The name server lists [`State::last_listed`].
    Current,
}

#[derive(Debug, Default)]
struct State {
    listing: Listing,
    /// The addresses in the latest response that had any.
    last_listed: BTreeSet<String>,
    brokers: BTreeMap<String, KnownBroker>,
    /// A broker has been listed at its own address, so the name servers do not rewrite addresses.
    lists_own_addresses: bool,
}

#[derive(Debug, Default)]
pub(crate) struct KnownBrokers(Mutex<State>);

impl KnownBrokers {
    /// Records a name server's response, or `None` if none has responded.
    pub(crate) fn on_poll(&self, brokers: Option<&BTreeMap<BrokerId, String>>) {
        let state = &mut *self.0.lock();
        let Some(brokers) = brokers else { return state.listing = Listing::Failed };
        let listed: BTreeSet<_> = brokers.values().cloned().collect();
        for (address, known) in &mut state.brokers {
            let was_unlisted = std::mem::replace(&mut known.is_unlisted, !listed.contains(address));
            // A new listing of an IP address is a new registration. That of a name proves less.
            if was_unlisted && !known.is_unlisted && address.parse::<SocketAddr>().is_ok() {
                known.fingerprint.name_servers.clear();
            }
        }
        state.listing = if listed.is_empty() { Listing::Blank } else { Listing::Current };
        if !listed.is_empty() {
            state.last_listed = listed;
        }
    }

    /// The broker addresses that the name servers have last listed. Empty before they list any.
    pub(crate) fn last_listed(&self) -> BTreeSet<String> {
        self.0.lock().last_listed.clone()
    }

    pub(in crate::upstream) fn has_poll_failed(&self) -> bool {
        matches!(self.0.lock().listing, Listing::Failed)
    }

    pub(in crate::upstream) fn get(&self, address: &str) -> KnownBroker {
        self.0.lock().brokers.get(address).cloned().unwrap_or_default()
    }

    pub(in crate::upstream) fn all(&self) -> BTreeMap<String, KnownBroker> {
        self.0.lock().brokers.clone()
    }

    /// Records the broker on a connection that has been identified.
    pub(in crate::upstream) fn record(&self, address: &str, fingerprint: &Fingerprint) {
        if fingerprint.process.is_some() {
            let mut state = self.0.lock();
            state.lists_own_addresses |= fingerprint.registers_as(address);
            let known = state.brokers.entry(address.to_owned()).or_default();
            if !known.fingerprint.is_same_process(fingerprint) {
                (known.contradicted_since, known.rejection, known.is_disproved) =
                    (None, None, false);
            }
            known.fingerprint = fingerprint.clone();
        }
    }

    /// Why new connections to `address` are rejected. Older ones may still reach our broker.
    pub(in crate::upstream) fn recent_rejection(&self, address: &str) -> Option<String> {
        let (at, why) = self.0.lock().brokers.get(address)?.rejection.clone()?;
        (at.elapsed() < REJECTION_REPORT_PERIOD).then_some(why)
    }

    pub(in crate::upstream) fn set_connection(&self, address: &str, client: &Client) {
        let mut state = self.0.lock();
        state.brokers.entry(address.to_owned()).or_default().connection = Some(client.clone());
    }

    /// Forgets the addresses that are not in `table`, and returns the fingerprints of the others.
    pub(in crate::upstream) fn retain(
        &self,
        table: &BTreeMap<BrokerId, String>,
    ) -> BTreeMap<String, Fingerprint> {
        let (addresses, mut state): (BTreeSet<_>, _) = (table.values().collect(), self.0.lock());
        state.brokers.retain(|address, _| addresses.contains(address));
        let known = state.brokers.iter().filter(|(_, it)| it.fingerprint.process.is_some());
        known.map(|(address, it)| (address.clone(), it.fingerprint.clone())).collect()
    }

    /// Whether the current name server denies that there is a broker at `address`.
    pub(in crate::upstream) fn is_unlisted(&self, address: &str) -> bool {
        let state = self.0.lock();
        match state.listing {
            Listing::NotPolled | Listing::Failed => false,
            // Without an earlier broker to compare with, a restart of the name server is likelier.
            Listing::Blank => state.brokers.contains_key(address),
            Listing::Current => !state.last_listed.contains(address),
        }
    }

    pub(in crate::upstream) fn set_disproved(&self, address: &str) {
        self.0.lock().brokers.entry(address.to_owned()).or_default().is_disproved = true;
    }

    /// Why a new process at a listed address is not one of our brokers. `ours` has our name servers.
    pub(in crate::upstream) fn objection(
        &self,
        address: &str,
        found: &Fingerprint,
        ours: &[String],
    ) -> Option<String> {
        let state = &mut *self.0.lock();
        // A listed host name can lead elsewhere, also right after a registration.
        let other_address = found.other_address(address).filter(|_| state.lists_own_addresses);
        let earlier = state.brokers.get(address).map(|it| &it.fingerprint);
        let is_certain =
            other_address.is_some() && earlier.is_some_and(|it| it.registers_as(address));
        let why = other_address.or_else(|| found.other_name_server(earlier?, ours))?;
        let known = state.brokers.entry(address.to_owned()).or_default();
        let since = known.contradicted_since.get_or_insert_with(Instant::now);
        let why = (is_certain || since.elapsed() < MAX_STALE_LISTING).then_some(why)?;
        known.rejection = Some((Instant::now(), why.clone()));
        Some(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "192.0.2.1:10911";

    fn broker(process: &str, address: &str, name_server: &str) -> Fingerprint {
        Fingerprint {
            process: Some(process.to_owned()),
            address: Some(address.to_owned()),
            name_servers: [name_server.to_owned()].into(),
        }
    }

    fn poll(known: &KnownBrokers, addresses: &[&str]) {
        let id = |name: &str| BrokerId { cluster: "c".to_owned(), name: name.to_owned(), id: 0 };
        known.on_poll(Some(&addresses.iter().map(|it| (id(it), it.to_string())).collect()));
    }

    fn listed_broker() -> KnownBrokers {
        let known = KnownBrokers::default();
        poll(&known, &[ADDRESS]);
        known.record(ADDRESS, &broker("1", ADDRESS, "ns:9876"));
        known
    }

    fn accepts(known: &KnownBrokers, found: &Fingerprint) -> bool {
        !known.is_unlisted(ADDRESS)
            && known.objection(ADDRESS, found, &["own:9876".to_owned()]).is_none()
    }

    #[tokio::test]
    async fn a_new_process_needs_a_listing_unless_no_name_server_responds() {
        let (known, restarted) = (listed_broker(), broker("2", ADDRESS, "ns:9876"));
        assert!(accepts(&known, &restarted));
        for others in [&["192.0.2.2:10911"][..], &[]] {
            poll(&known, others);
            assert!(!accepts(&known, &restarted));
        }
        known.on_poll(None);
        assert!(accepts(&known, &restarted));
    }

    #[tokio::test]
    async fn a_blank_name_server_says_nothing_about_a_broker_that_was_never_seen() {
        let known = KnownBrokers::default();
        poll(&known, &[]);
        assert!(accepts(&known, &Fingerprint::default()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_listing_that_may_be_stale_does_not_cover_another_clusters_broker() {
        let (known, foreign) = (listed_broker(), broker("2", ADDRESS, "other:9876"));
        assert!(!accepts(&known, &broker("2", "192.0.2.2:10911", "ns:9876")));
        assert!(!accepts(&known, &foreign));
        assert!(accepts(&known, &broker("2", ADDRESS, "own:9876")));
        tokio::time::advance(MAX_STALE_LISTING).await;
        assert!(accepts(&known, &foreign), "the name server would have dropped it by now");
    }

    #[tokio::test(start_paused = true)]
    async fn no_listing_covers_a_broker_that_registers_another_address() {
        const NEW: &str = "broker-b.example:10911";
        let (known, foreign) = (listed_broker(), broker("2", "192.0.2.9:10911", "ns:9876"));
        poll(&known, &[]);
        poll(&known, &[ADDRESS, NEW]);
        assert!(known.objection(NEW, &foreign, &[]).is_some());
        assert!(!accepts(&known, &foreign));
        tokio::time::advance(MAX_STALE_LISTING).await;
        assert!(!accepts(&known, &foreign));
        assert!(known.recent_rejection(ADDRESS).is_some());
    }

    #[tokio::test]
    async fn a_new_registration_covers_a_broker_with_other_settings() {
        let known = listed_broker();
        let changed = broker("2", ADDRESS, "other:9876");
        poll(&known, &[]);
        assert!(known.objection(ADDRESS, &changed, &[]).is_some(), "another listing may be stale");
        poll(&known, &[ADDRESS]);
        assert!(accepts(&known, &changed));
    }
}
