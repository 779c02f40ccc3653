//! Which clusters the messages of a data directory are for. The first answer of a name server binds
//! them, so that neither a copied directory nor a wrong `--namesrv` gives them to others.
//!
//! A default installation is called `DefaultCluster`, and its broker `broker-a`. So a cluster is ours if its
//! name is, and one of the addresses, of its name servers and brokers, that we last knew. They may all
//! change, but not all at once.
//!
//! Judged by the cluster table with every answer to 106; asked by dispatch, through that table, and
//! by sessions before a message is held. Kept beside the log:
//! `{"format":1,"clusters":["DefaultCluster"],"addresses":["10.0.0.1:10911","10.0.0.1:9876"]}`.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::json_file;

/// Addresses that a message names.
const NAMED: usize = 3;

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bound {
    /// Empty before the first contact.
    ours: Place,
    /// What the name servers know, while it is not ours.
    foreign: Place,
}

/// Clusters, and where they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) clusters: BTreeSet<String>,
    /// Of name servers, as they are configured, and of brokers; none in a file of an earlier release.
    #[serde(default)]
    pub(super) addresses: BTreeSet<String>,
}

impl Bound {
    /// To these clusters; to none yet, if there are none.
    pub fn to(clusters: impl IntoIterator<Item = String>) -> Self {
        let clusters = clusters.into_iter().collect();
        Self::at(Place { clusters, addresses: BTreeSet::new() })
    }

    fn at(ours: Place) -> Self {
        Self { ours, foreign: Place::default() }
    }

    /// Whether the name servers are another cluster's.
    pub fn is_foreign(&self) -> bool {
        !self.foreign.clusters.is_empty()
    }

    /// Why no message is held for a broker of this cluster, nor delivered to it, if that is so.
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

    /// What holds after a name server has named all it knows. One that was just restarted knows nothing,
    /// and says nothing by that; a further cluster beside one of ours is ours as well.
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

    /// Says what has changed, once.
    pub(super) fn log_change(&self, next: &Self, held: Option<bool>) {
        let clusters = list(&next.ours.clusters);
        if next.is_foreign() {
            if next.foreign.clusters != self.foreign.clusters {
                tracing::error!("nothing is held or delivered: {}", next.against_foreign());
            }
        } else if self.ours.clusters.is_empty() {
            tracing::info!(clusters, "held messages are for this cluster from now on");
        } else if !self.ours.is_found_in(&next.ours) && held == Some(false) {
            let (ours, next) = (&self.ours, &next.ours);
            tracing::info!(
                "nothing is held for cluster {ours}: messages are held for {next} from now on"
            );
        } else if !self.ours.is_found_in(&next.ours) {
            tracing::warn!(
                "--adopt-store: the messages held for cluster {} are for {} from now on; take the flag out again",
                self.ours,
                next.ours
            );
        } else if self.is_foreign() {
            tracing::info!(clusters, "the name servers know the cluster of the held messages");
        } else if self.ours.clusters != next.ours.clusters {
            tracing::info!(clusters, "a further cluster of the same name servers");
        }
    }

    /// As the file has it. After one that cannot be read, the next answer binds.
    pub(super) fn read(file: &Path) -> Self {
        Self::at(json_file::read(file).unwrap_or_default())
    }

    /// What belongs into the file.
    pub(super) fn to_keep(&self) -> Place {
        self.ours.clone()
    }

    /// Whether both say the same in the file.
    pub(super) fn is_kept_as(&self, other: &Self) -> bool {
        self.ours == other.ours
    }
}

impl Place {
    /// Whether a name is found again, and an address if any is known.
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
        "the messages held here are for cluster {ours}, and not for {other}: correct --namesrv or \
         --data-dir, or start once with --adopt-store to give them to {other}"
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
        // One that moves address by address is the same, and so is one of which no address is known.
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
        assert!(refusal.contains("for cluster a, c, and not for b: "), "{refusal}");
        let foreign = bound.judge(place(&["b"], &["1"]), false);
        // Its last known brokers may be those of the directory that this one was copied from.
        assert_eq!(foreign.refusal("a").unwrap(), refusal);
        let elsewhere = to(&["a"], &["1"]).judge(place(&["a"], &["2", "3", "4", "5"]), false);
        let refusal = elsewhere.refusal("a").unwrap();
        let words = "for cluster a at 1, and not for a at 2, 3, 4 and 1 more: ";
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
