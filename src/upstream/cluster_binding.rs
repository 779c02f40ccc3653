//! Binds a data directory to the clusters in the first name server response, so that a copied
//! directory or a wrong `--namesrv` cannot deliver its messages to another cluster.
//!
//! Names alone are not enough, because default installations all use `DefaultCluster` and
//! `broker-a`. A cluster matches if its name and at least one last known name server or broker
//! address match. All addresses may change, but not at the same time.
//!
//! The binding is updated after each cluster poll (code 106), and checked before a message is held
//! or delivered. It is stored next to the timerlog as:
//! `{"format":1,"clusters":["DefaultCluster"],"addresses":["10.0.0.1:10911","10.0.0.1:9876"]}`.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::json_file;

/// Maximum number of addresses shown in logs and remarks.
const NAMED: usize = 3;

/// The clusters that a data directory's messages belong to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bound {
    /// Empty before the first name server response.
    ours: Place,
    /// The clusters that the name servers report, if they do not match `ours`.
    foreign: Place,
}

/// Cluster names and server addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) clusters: BTreeSet<String>,
    /// Configured name server addresses and broker addresses. Missing in files of older releases.
    #[serde(default)]
    pub(super) addresses: BTreeSet<String>,
}

impl Bound {
    /// Creates a binding to these clusters. An empty list means not yet bound.
    pub fn to(clusters: impl IntoIterator<Item = String>) -> Self {
        let clusters = clusters.into_iter().collect();
        Self::at(Place { clusters, addresses: BTreeSet::new() })
    }

    fn at(ours: Place) -> Self {
        Self { ours, foreign: Place::default() }
    }

    /// Whether the name servers belong to a different cluster.
    pub fn is_foreign(&self) -> bool {
        !self.foreign.clusters.is_empty()
    }

    /// Returns the reason if messages may not be held for, or delivered to, this cluster.
    pub fn refusal(&self, cluster: &str) -> Option<String> {
        if self.is_foreign() {
            return Some(self.against_foreign());
        }
        let ours = self.ours.clusters.is_empty() || self.ours.clusters.contains(cluster);
        (!ours).then(|| against(&list(&self.ours.clusters), cluster))
    }

    fn against_foreign(&self) -> String {
        let (ours, foreign) = (&self.ours, &self.foreign);
        match ours.clusters.is_disjoint(&foreign.clusters) {
            true => against(&list(&ours.clusters), &list(&foreign.clusters)),
            false => against(&ours.to_string(), &foreign.to_string()),
        }
    }

    /// Returns the binding after a name server reported `found`. An empty report, as from a
    /// restarted name server, changes nothing. New clusters listed together with a bound one are
    /// added.
    pub(super) fn judge(&self, found: Place, adopt: bool) -> Self {
        if found.clusters.is_empty() {
            self.clone()
        } else if self.ours.is_found_in(&found) {
            let clusters = self.ours.clusters.union(&found.clusters).cloned().collect();
            Self::at(Place { clusters, addresses: found.addresses })
        } else if self.ours.clusters.is_empty() || adopt {
            Self::at(found)
        } else {
            Self { ours: self.ours.clone(), foreign: found }
        }
    }

    /// Logs the transition to `next`.
    pub(super) fn log_change(&self, next: &Self, held: Option<bool>) {
        let clusters = list(&next.ours.clusters);
        if next.is_foreign() {
            if next.foreign.clusters != self.foreign.clusters {
                tracing::error!("cannot hold or deliver messages: {}", next.against_foreign());
            }
        } else if self.ours.clusters.is_empty() {
            tracing::info!(clusters, "bound the data directory to this cluster");
        } else if !self.ours.is_found_in(&next.ours) && held == Some(false) {
            let (ours, next) = (&self.ours, &next.ours);
            tracing::info!(
                "no messages are held for cluster {ours}; rebound the data directory to {next}"
            );
        } else if !self.ours.is_found_in(&next.ours) {
            tracing::warn!(
                "--adopt-store: messages held for cluster {} will be delivered to {}; remove the \
                 flag before the next start",
                self.ours,
                next.ours
            );
        } else if self.is_foreign() {
            tracing::info!(clusters, "the name servers report the expected cluster again");
        } else if self.ours.clusters != next.ours.clusters {
            tracing::info!(clusters, "bound the data directory to an additional cluster");
        }
    }

    /// Loads the binding. If the file is unreadable, the next response creates a new binding.
    pub(super) fn read(file: &Path) -> Self {
        Self::at(json_file::read(file).unwrap_or_default())
    }

    /// The part of the binding that is persisted.
    pub(super) fn to_keep(&self) -> Place {
        self.ours.clone()
    }

    /// Whether both bindings persist the same data.
    pub(super) fn is_kept_as(&self, other: &Self) -> bool {
        self.ours == other.ours
    }
}

impl Place {
    /// Whether `other` shares a cluster name and, if any addresses are known, an address.
    fn is_found_in(&self, other: &Self) -> bool {
        let moved = !self.addresses.is_empty() && self.addresses.is_disjoint(&other.addresses);
        !self.clusters.is_disjoint(&other.clusters) && !moved
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&list(&self.clusters))?;
        for (at, address) in self.addresses.iter().take(NAMED).enumerate() {
            write!(f, "{}{address}", if at == 0 { " at " } else { ", " })?;
        }
        match self.addresses.len().saturating_sub(NAMED) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

fn against(ours: &str, other: &str) -> String {
    format!(
        "the messages held here belong to cluster {ours}, not to {other}: correct --namesrv or \
         --data-dir, or start once with --adopt-store to deliver them to {other}"
    )
}

fn list(clusters: &BTreeSet<String>) -> String {
    clusters.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn place(clusters: &[&str], addresses: &[&str]) -> Place {
        Place { clusters: names(clusters), addresses: names(addresses) }
    }

    fn to(clusters: &[&str], addresses: &[&str]) -> Bound {
        Bound::at(place(clusters, addresses))
    }

    #[test]
    fn answers_bind_extend_and_betray_another_cluster() {
        let foreign = |ours: &[&str], theirs: &[&str]| Bound {
            ours: place(ours, &["1"]),
            foreign: place(theirs, &["1"]),
        };
        let to = |ours: &[&str]| to(ours, &["1"]);
        for (before, found, adopt, after) in [
            (Bound::default(), &[][..], false, Bound::default()),
            (Bound::default(), &["a"][..], false, to(&["a"])),
            (to(&["a"]), &[], false, to(&["a"])),
            (to(&["a"]), &["a"], false, to(&["a"])),
            (to(&["a"]), &["a", "b"], false, to(&["a", "b"])),
            (to(&["a", "b"]), &["b"], false, to(&["a", "b"])),
            (to(&["a"]), &["b"], false, foreign(&["a"], &["b"])),
            (foreign(&["a"], &["b"]), &[], false, foreign(&["a"], &["b"])),
            (foreign(&["a"], &["b"]), &["a"], false, to(&["a"])),
            (to(&["a"]), &["b"], true, to(&["b"])),
            (to(&["a"]), &[], true, to(&["a"])),
            (to(&["a"]), &["a", "b"], true, to(&["a", "b"])),
        ] {
            let after_all = before.judge(place(found, &["1"]), adopt);
            assert_eq!(after_all, after, "{before:?} {found:?} {adopt}");
        }
    }

    #[test]
    fn a_cluster_of_the_same_name_elsewhere_is_another_one() {
        let before = to(&["a"], &["1", "2"]);
        let elsewhere = place(&["a"], &["3", "4"]);
        let foreign = Bound { ours: place(&["a"], &["1", "2"]), foreign: elsewhere.clone() };
        assert_eq!(before.judge(elsewhere.clone(), false), foreign);
        assert_eq!(before.judge(elsewhere.clone(), true), Bound::at(elsewhere.clone()));
        // A cluster still matches if its addresses change gradually, or if none were known.
        let moved = ["2", "3", "4"]
            .windows(2)
            .fold(before, |bound, addresses| bound.judge(place(&["a"], addresses), false));
        assert_eq!(moved, to(&["a"], &["3", "4"]));
        assert_eq!(to(&["a"], &[]).judge(elsewhere, false), moved);
    }

    #[test]
    fn only_its_own_clusters_are_held_for() {
        assert_eq!(Bound::default().refusal("a"), None);
        let bound = Bound::to(names(&["a", "c"]));
        assert_eq!(bound.refusal("c"), None);
        let refusal = bound.refusal("b").unwrap();
        assert!(refusal.contains("to cluster a, c, not to b: "), "{refusal}");
        let foreign = bound.judge(place(&["b"], &["1"]), false);
        // Even bound clusters are rejected: the saved brokers may come from a copied directory.
        assert_eq!(foreign.refusal("a").unwrap(), refusal);
        let elsewhere = to(&["a"], &["1"]).judge(place(&["a"], &["2", "3", "4", "5"]), false);
        let refusal = elsewhere.refusal("a").unwrap();
        let words = "to cluster a at 1, not to a at 2, 3, 4 and 1 more: ";
        assert!(refusal.contains(words), "{refusal}");
    }

    #[tokio::test]
    async fn a_file_says_what_it_was_told_or_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.json");
        assert_eq!(Bound::read(&file), Bound::default());
        let bound = to(&["a", "\"b\""], &["10.0.0.1:9876"]);
        json_file::write(&file, bound.to_keep()).await.unwrap();
        assert_eq!(Bound::read(&file), bound);
        for text in ["", "{", r#"{"format":2,"clusters":["a"]}"#] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(Bound::read(&file), Bound::default(), "{text}");
        }
        // Without addresses, as in earlier releases.
        std::fs::write(&file, r#"{"format":1,"clusters":["a"]}"#).unwrap();
        assert_eq!(Bound::read(&file), to(&["a"], &[]));
    }
}
