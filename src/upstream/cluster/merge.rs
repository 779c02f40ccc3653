//! Merges the broker lists of several name servers.
//!
//! Name servers share no state, and their responses carry no election term. One that missed a
//! registration, or was restarted, is wrong until the broker registers again 30 s later. So each
//! registration is dated by when it first appeared at its name server, and the newer of two
//! conflicting ones takes precedence. Repeating an old list never undoes an election.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::Instant;

use super::Addresses;
use crate::remoting::route::BrokerId;

/// The latest response of each name server, by its id.
#[derive(Default)]
pub(super) struct NameServerViews {
    servers: BTreeMap<usize, NameServerView>,
    /// The name server that clients' routes come from.
    current: usize,
}

struct NameServerView {
    requested: Instant,
    brokers: BTreeMap<BrokerId, Registration>,
}

struct Registration {
    address: String,
    /// `None` if it was in the name server's first response, which says nothing about its age.
    appeared: Option<Instant>,
}

impl NameServerViews {
    /// Notes which name server is in use, and forgets those that have been silent for `max_age`.
    pub(super) fn set_current(&mut self, server: usize, now: Instant, max_age: Duration) {
        self.current = server;
        self.servers.retain(|id, view| *id == server || now - view.requested < max_age);
    }

    /// Forgets the name servers that are no longer in the list.
    pub(super) fn retain(&mut self, is_listed: impl Fn(usize) -> bool) {
        self.servers.retain(|id, _| is_listed(*id));
    }

    /// Whether this name server last reported one of these brokers, at the same address.
    pub(super) fn reports_any(&self, server: usize, brokers: &Addresses) -> bool {
        let mut reported = self.servers.get(&server).into_iter().flat_map(|view| &view.brokers);
        reported.any(|(broker, it)| brokers.get(broker) == Some(&it.address))
    }

    /// Records a response, unless that name server has already responded to a later request.
    pub(super) fn record(&mut self, server: usize, requested: Instant, brokers: Addresses) {
        let previous = self.servers.get(&server);
        if previous.is_some_and(|view| view.requested > requested) {
            return;
        }
        let brokers = brokers.into_iter().map(|(broker, address)| {
            let appeared = previous.and_then(|view| match view.brokers.get(&broker) {
                Some(known) if known.address == address => known.appeared,
                _ => Some(requested),
            });
            (broker, Registration { address, appeared })
        });
        let view = NameServerView { requested, brokers: brokers.collect() };
        self.servers.insert(server, view);
    }

    /// Replays all registrations, oldest first; the current name server wins ties.
    ///
    /// A standby only assigns roles to replicas that are already `known`, so one that belongs to
    /// another cluster by mistake cannot attract traffic.
    pub(super) fn merge(&self, known: &Addresses) -> Addresses {
        let mut history = BTreeMap::<_, Addresses>::new();
        for (server, view) in &self.servers {
            let is_current = *server == self.current;
            for (broker, Registration { address, appeared }) in &view.brokers {
                if is_current || has_replica(known, broker, address) {
                    let step = history.entry((appeared, is_current, server)).or_default();
                    step.insert(broker.clone(), address.clone());
                }
            }
        }
        let mut merged = Addresses::new();
        for step in history.values() {
            register(&mut merged, step);
        }
        merged
    }
}

/// Adds brokers as a name server does: a replica that takes a new id loses its old one.
pub(super) fn register(table: &mut Addresses, brokers: &Addresses) {
    table.retain(|broker, address| !has_replica(brokers, broker, address));
    table.extend(brokers.clone());
}

/// Whether `table` lists `address` under the same broker name, with any id.
pub(super) fn has_replica(table: &Addresses, broker: &BrokerId, address: &str) -> bool {
    table.range(replica_ids(broker)).any(|(_, listed)| listed == address)
}

/// The range of a broker table that holds all replicas with this broker's cluster and name.
pub(crate) fn replica_ids(broker: &BrokerId) -> RangeInclusive<BrokerId> {
    BrokerId { id: i64::MIN, ..broker.clone() }..=BrokerId { id: i64::MAX, ..broker.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);
    const BEFORE: &[(i64, &str)] = &[(0, "a"), (2, "b")];
    const AFTER: &[(i64, &str)] = &[(0, "b"), (1, "a")];

    fn table(replicas: &[(i64, &str)]) -> Addresses {
        let id = |id| BrokerId { cluster: "C".to_owned(), name: "n".to_owned(), id };
        replicas.iter().map(|(n, address)| (id(*n), (*address).to_owned())).collect()
    }

    #[test]
    fn a_silent_name_server_takes_precedence_only_for_a_limited_time() {
        let (mut views, start) = (NameServerViews::default(), Instant::now());
        views.record(0, start, table(BEFORE));
        views.record(0, start + S, table(AFTER));
        for (seconds, expected) in [(40, AFTER), (41, BEFORE)] {
            views.set_current(1, start + seconds * S, 40 * S);
            views.record(1, start + seconds * S, table(BEFORE));
            assert_eq!(views.merge(&table(AFTER)), table(expected));
        }
    }

    #[test]
    fn out_of_order_response_is_ignored() {
        let (mut views, start) = (NameServerViews::default(), Instant::now());
        views.record(0, start + S, table(AFTER));
        views.record(0, start, table(BEFORE));
        assert_eq!(views.merge(&table(AFTER)), table(AFTER));
    }

    #[test]
    fn a_standby_neither_wins_a_tie_nor_introduces_an_address() {
        let (mut views, start) = (NameServerViews::default(), Instant::now());
        views.record(0, start, table(AFTER));
        views.record(1, start, table(BEFORE));
        assert_eq!(views.merge(&table(AFTER)), table(AFTER));
        views.record(1, start + S, table(&[(0, "foreign")]));
        assert_eq!(views.merge(&table(AFTER)), table(AFTER));
    }
}
