//! Keeps name servers in use after the address server has removed them, until the brokers have
//! registered with the listed ones. A 4.x broker fetches the list only every 120 s.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::Instant;

use crate::remoting::route::BrokerId;
use crate::upstream::nameservers::NameServers;

/// The time a broker needs to fetch the list and register again, plus a margin.
const MAX_OVERLAP: Duration = Duration::from_secs(180);

/// Masters and their addresses.
type Masters = BTreeSet<(BrokerId, String)>;

#[derive(Default)]
pub(super) struct RemovedServers {
    /// When the first server was removed.
    since: Option<Instant>,
    /// The masters that the removed servers last reported.
    masters: Masters,
}

impl RemovedServers {
    /// The servers that are no longer `listed`, but must stay in use.
    pub(super) async fn still_needed(
        &mut self,
        nameservers: &NameServers,
        listed: &[String],
    ) -> Vec<String> {
        let mut removed = nameservers.addresses();
        removed.retain(|address| !listed.contains(address));
        if !removed.is_empty() {
            let (old, new) =
                join(reports(nameservers, &removed), reports(nameservers, listed)).await;
            if self.must_stay(old, &new, Instant::now()) {
                return removed;
            }
        }
        *self = Self::default();
        Vec::new()
    }

    /// `old` and `new` are the responses of the removed servers and of the listed ones.
    fn must_stay(&mut self, old: Vec<Masters>, new: &[Masters], now: Instant) -> bool {
        if !old.is_empty() {
            self.masters = old.into_iter().flatten().collect();
        }
        let is_expired = now - *self.since.get_or_insert(now) >= MAX_OVERLAP;
        let has_all = |it: &Masters| !it.is_empty() && it.is_superset(&self.masters);
        let is_complete = !new.is_empty() && new.iter().all(has_all);
        // Switch at once if the list is for another cluster, so that the cluster binding detects
        // it.
        let is_foreign = new.iter().any(|it| !it.is_empty() && it.is_disjoint(&self.masters));
        !(is_expired || is_complete || is_foreign)
    }
}

/// The masters of each server that responds.
async fn reports(nameservers: &NameServers, addresses: &[String]) -> Vec<Masters> {
    let report = async |address: &String| {
        let brokers = nameservers.brokers_at(address).await?;
        Some(brokers.into_iter().filter(|(broker, _)| broker.id == 0).collect::<Masters>())
    };
    join_all(addresses.iter().map(report)).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masters(names: &str) -> Masters {
        let id = |name: char| BrokerId { cluster: "C".into(), name: name.into(), id: 0 };
        names.chars().map(|name| (id(name), format!("{name}:10911"))).collect()
    }

    #[test]
    fn removed_servers_stay_until_the_listed_ones_have_all_masters() {
        for (listed, expected) in [
            (&[][..], true),
            (&[""], true),
            (&["a"], true),
            (&["ab", "b"], true),
            (&["ab", "abc"], false),
            (&["x"], false),
        ] {
            let new: Vec<_> = listed.iter().map(|names| masters(names)).collect();
            let old = vec![masters("ab")];
            let stay = RemovedServers::default().must_stay(old, &new, Instant::now());
            assert_eq!(stay, expected, "{listed:?}");
        }
    }

    #[test]
    fn silent_servers_stay_for_a_limited_time() {
        let start = Instant::now();
        let mut removed = RemovedServers::default();
        assert!(removed.must_stay(Vec::new(), &[masters("")], start));
        assert!(removed.must_stay(vec![masters("a")], &[], start));
        assert!(removed.must_stay(Vec::new(), &[], start + MAX_OVERLAP / 2));
        assert!(!removed.must_stay(vec![masters("a")], &[], start + MAX_OVERLAP));
    }
}
