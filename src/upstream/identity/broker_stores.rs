//! Remembers which store each broker name had, to recognize a broker that returns under a new name.
//! Does no I/O. The evidence is described in `docs/guide/traffic-control.md`.

mod probe;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(crate) use self::probe::{ProbeResult, may_have_new_store, probe_store};

/// Beyond this, brokers that are gone are forgotten.
const MAX_BROKERS: usize = 1_024;
const MAX_FORMER_NAMES: usize = 16;

/// A master as the name servers list it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Master {
    pub(crate) cluster: String,
    pub(crate) address: String,
}

/// Masters by broker name.
pub(crate) type Masters = BTreeMap<String, Master>;

/// The start of a broker's commit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum LogStart {
    Unknown,
    Empty,
    /// The digest covers the stored bytes, which include the store time and the store host.
    Message {
        offset: i64,
        digest: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoreRecord {
    master: Master,
    log: LogStart,
    /// Oldest first.
    former_names: Vec<String>,
    /// Brokers that have run at the same time. They are other brokers, even with a cloned store.
    seen_with: BTreeSet<String>,
}

/// A possible rename: `old` has no master, and `new` may be the same broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) old: String,
    pub(crate) new: String,
    pub(crate) has_same_address: bool,
    /// Whether both have the same commit log, if that is known.
    pub(crate) has_same_log: Option<bool>,
}

/// The contents of `broker-stores.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BrokerStores {
    brokers: BTreeMap<String, StoreRecord>,
}

impl BrokerStores {
    /// Starts from the saved broker table, for a directory that has no records yet.
    pub(crate) fn from_masters(masters: &Masters) -> Self {
        let mut stores = Self::default();
        for (name, master) in masters {
            stores.record(name, master, LogStart::Unknown);
        }
        stores.note_running_together(&masters.keys().collect::<Vec<_>>());
        stores
    }

    /// Records a master that has responded under this name. If that is a former name of another
    /// broker, returns that broker's current name.
    pub(crate) fn record(&mut self, name: &str, master: &Master, log: LogStart) -> Option<String> {
        let record = self.brokers.entry(name.to_owned()).or_insert_with(|| StoreRecord {
            master: master.clone(),
            log,
            former_names: Vec::new(),
            seen_with: BTreeSet::new(),
        });
        record.master.clone_from(master);
        if log != LogStart::Unknown {
            record.log = log;
        }
        let had_name = |record: &StoreRecord| record.former_names.iter().any(|it| it == name);
        let (successor, record) = self.brokers.iter_mut().find(|(_, record)| had_name(record))?;
        record.former_names.retain(|former| former != name);
        Some(successor.clone())
    }

    /// Records that these brokers ran at the same time. Two names for one address are a stale
    /// registration, not two brokers.
    pub(crate) fn note_running_together(&mut self, names: &[&String]) {
        let address_of = |name: &String| Some(self.brokers.get(name)?.master.address.clone());
        let running: Vec<_> = names.iter().filter_map(|it| Some((*it, address_of(it)?))).collect();
        for (name, address) in &running {
            let others = running.iter().filter(|(_, other)| other != address);
            if let Some(record) = self.brokers.get_mut(*name) {
                record.seen_with.extend(others.map(|(other, _)| (*other).clone()));
            }
        }
    }

    /// Pairs each broker without a master with the `running` ones that have appeared since it ran.
    pub(crate) fn candidates(&self, masters: &Masters, running: &[&String]) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for (old, gone) in self.brokers.iter().filter(|(name, _)| !masters.contains_key(*name)) {
            for new in running.iter().filter(|name| !gone.seen_with.contains(**name)) {
                let record = self.brokers.get(*new);
                let Some(record) = record.filter(|it| it.master.cluster == gone.master.cluster)
                else {
                    continue;
                };
                candidates.push(Candidate {
                    old: old.clone(),
                    new: (*new).clone(),
                    has_same_address: record.master.address == gone.master.address,
                    has_same_log: is_same_log(gone.log, record.log),
                });
            }
        }
        candidates
    }

    /// The brokers without a master, each with its last known master.
    pub(crate) fn missing<'a>(
        &'a self,
        masters: &'a Masters,
    ) -> impl Iterator<Item = (&'a String, &'a Master)> {
        let gone = self.brokers.iter().filter(|(name, _)| !masters.contains_key(*name));
        gone.map(|(name, record)| (name, &record.master))
    }

    /// A broker's last name, and those before it.
    pub(crate) fn names_of(&self, name: &str) -> Vec<String> {
        let former = self.brokers.get(name).into_iter().flat_map(|it| it.former_names.clone());
        [name.to_owned()].into_iter().chain(former).collect()
    }

    /// Each former name, with the name that its broker has now.
    pub(crate) fn former_names(&self) -> BTreeMap<String, String> {
        let mut names = BTreeMap::new();
        for (name, record) in &self.brokers {
            names.extend(record.former_names.iter().map(|former| (former.clone(), name.clone())));
        }
        names
    }

    pub(crate) fn rename(&mut self, old: &str, new: &str) {
        let Some(gone) = self.forget(old) else { return };
        let Some(record) = self.brokers.get_mut(new) else { return };
        record.former_names.extend(gone.former_names);
        record.former_names.push(old.to_owned());
        // Keep the oldest name: the broker's store is most likely to have saved that name's topic.
        let excess = record.former_names.len().saturating_sub(MAX_FORMER_NAMES);
        record.former_names.drain(1..=excess);
    }

    pub(crate) fn limit_size(&mut self, masters: &Masters) {
        let excess = self.brokers.len().saturating_sub(MAX_BROKERS);
        let gone = self.brokers.keys().filter(|name| !masters.contains_key(*name));
        for name in gone.take(excess).cloned().collect::<Vec<_>>() {
            self.forget(&name);
        }
    }

    fn forget(&mut self, name: &str) -> Option<StoreRecord> {
        for record in self.brokers.values_mut() {
            record.seen_with.remove(name);
        }
        self.brokers.remove(name)
    }
}

/// A commit log loses its oldest files over time, but never starts earlier or becomes empty.
fn is_same_log(before: LogStart, now: LogStart) -> Option<bool> {
    let LogStart::Message { offset: offset_before, .. } = before else { return None };
    match now {
        LogStart::Message { offset, .. } if offset <= offset_before => Some(before == now),
        LogStart::Empty => Some(false),
        LogStart::Message { .. } | LogStart::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: LogStart = LogStart::Message { offset: 100, digest: 7 };

    fn master(cluster: &str, address: &str) -> Master {
        Master { cluster: cluster.to_owned(), address: address.to_owned() }
    }

    #[test]
    fn a_log_that_starts_later_proves_nothing() {
        for (before, now, expected) in [
            (LOG, LOG, Some(true)),
            (LOG, LogStart::Message { offset: 100, digest: 8 }, Some(false)),
            (LOG, LogStart::Message { offset: 0, digest: 7 }, Some(false)),
            (LOG, LogStart::Empty, Some(false)),
            (LOG, LogStart::Message { offset: 200, digest: 8 }, None),
            (LOG, LogStart::Unknown, None),
            (LogStart::Empty, LogStart::Empty, None),
            (LogStart::Unknown, LogStart::Unknown, None),
        ] {
            assert_eq!(is_same_log(before, now), expected, "{before:?} {now:?}");
        }
    }

    #[test]
    fn a_clone_that_ran_beside_a_broker_or_in_another_cluster_is_no_candidate() {
        let [old, clone, foreign, new] = ["old", "clone", "foreign", "new"].map(String::from);
        let mut stores = BrokerStores::default();
        stores.record(&old, &master("C", "1"), LOG);
        stores.record(&clone, &master("C", "2"), LOG);
        stores.note_running_together(&[&old, &clone]);
        stores.record(&foreign, &master("D", "1"), LOG);
        stores.record(&new, &master("C", "3"), LOG);
        let running = [&clone, &foreign, &new];
        let mut masters: Masters = running.map(|name| (name.clone(), master("C", ""))).into();
        let expected = Candidate {
            old: old.clone(),
            new: new.clone(),
            has_same_address: false,
            has_same_log: Some(true),
        };
        assert_eq!(stores.candidates(&masters, &running), [expected]);
        masters.insert(old.clone(), master("C", "1"));
        assert_eq!(stores.candidates(&masters, &running), []);
    }

    #[test]
    fn the_first_and_the_latest_names_are_remembered() {
        let mut stores = BrokerStores::default();
        stores.record("0", &master("C", "1"), LOG);
        for number in 1..=20 {
            stores.record(&number.to_string(), &master("C", "1"), LOG);
            stores.rename(&(number - 1).to_string(), &number.to_string());
        }
        let expected = [20, 0].into_iter().chain(5..20).map(|number| number.to_string());
        assert_eq!(stores.names_of("20"), expected.collect::<Vec<_>>());
        assert_eq!(stores.record("19", &master("C", "2"), LOG).as_deref(), Some("20"));
        assert_eq!(stores.record("19", &master("C", "2"), LOG), None);
    }
}
