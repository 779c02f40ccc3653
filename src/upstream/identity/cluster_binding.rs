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

use serde::{Deserialize, Serialize};

/// Maximum number of addresses shown in logs and remarks.
const MAX_SHOWN_ADDRESSES: usize = 3;
const LOST_MESSAGE: &str = "cluster.json is damaged or missing, so the cluster of the messages \
    held here is unknown: restore the file, or check --namesrv and start once with --adopt-store";

/// The clusters that a data directory's messages belong to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterBinding {
    /// Empty before the first name server response.
    ours: ClusterIdentity,
    /// The clusters that the name servers report, if they do not match `ours`.
    foreign: ClusterIdentity,
    /// Whether the saved binding is damaged or missing, so that the right cluster is unknown.
    is_lost: bool,
}

/// Cluster names and server addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::upstream) struct ClusterIdentity {
    pub(in crate::upstream) clusters: BTreeSet<String>,
    /// Configured name server addresses and broker addresses. Missing in files of older releases.
    #[serde(default)]
    pub(in crate::upstream) addresses: BTreeSet<String>,
}

impl ClusterBinding {
    /// Creates a binding to these clusters. An empty list means not yet bound.
    pub fn to(clusters: impl IntoIterator<Item = String>) -> Self {
        let clusters = clusters.into_iter().collect();
        Self::from_identity(ClusterIdentity { clusters, addresses: BTreeSet::new() })
    }

    pub(in crate::upstream) fn from_identity(ours: ClusterIdentity) -> Self {
        Self { ours, ..Self::default() }
    }

    pub(in crate::upstream) fn lost() -> Self {
        Self { is_lost: true, ..Self::default() }
    }

    /// Whether the name servers belong to a different cluster, or may do so.
    pub fn is_foreign(&self) -> bool {
        self.is_lost || !self.foreign.clusters.is_empty()
    }

    /// Returns the reason if messages may not be held for, or delivered to, this cluster.
    pub fn refusal(&self, cluster: &str) -> Option<String> {
        if self.is_foreign() {
            return Some(self.foreign_message());
        }
        let ours = self.ours.clusters.is_empty() || self.ours.clusters.contains(cluster);
        (!ours).then(|| mismatch_message(&join_names(&self.ours.clusters), cluster))
    }

    pub(crate) fn foreign_message(&self) -> String {
        if self.is_lost {
            return LOST_MESSAGE.to_owned();
        }
        let (ours, foreign) = (&self.ours, &self.foreign);
        match ours.clusters.is_disjoint(&foreign.clusters) {
            true => mismatch_message(&join_names(&ours.clusters), &join_names(&foreign.clusters)),
            false => mismatch_message(&ours.to_string(), &foreign.to_string()),
        }
    }

    /// Returns the binding after a name server reported `found`. An empty report, as from a
    /// restarted name server, changes nothing. New clusters listed together with a bound one are
    /// added.
    pub(in crate::upstream) fn updated(&self, found: ClusterIdentity, adopt: bool) -> Self {
        if found.clusters.is_empty() {
            self.clone()
        } else if self.ours.matches(&found) {
            let clusters = self.ours.clusters.union(&found.clusters).cloned().collect();
            Self::from_identity(ClusterIdentity { clusters, addresses: found.addresses })
        } else if (self.ours.clusters.is_empty() && !self.is_lost) || adopt {
            Self::from_identity(found)
        } else {
            Self { foreign: found, ..self.clone() }
        }
    }

    pub(in crate::upstream) fn clusters(&self) -> &BTreeSet<String> {
        &self.ours.clusters
    }

    /// Whether `found` is a bound cluster.
    pub(in crate::upstream) fn matches(&self, found: &ClusterIdentity) -> bool {
        self.ours.matches(found)
    }

    /// Whether this address was last known to belong to a bound cluster.
    pub(in crate::upstream) fn has_address(&self, address: &str) -> bool {
        self.ours.addresses.contains(address)
    }

    /// Logs the transition to `next`.
    pub(in crate::upstream) fn log_change(&self, next: &Self, has_messages: Option<bool>) {
        let clusters = join_names(&next.ours.clusters);
        if next.is_foreign() {
            if next.foreign.clusters != self.foreign.clusters {
                tracing::error!("cannot hold or deliver messages: {}", next.foreign_message());
            }
        } else if self.ours.clusters.is_empty() {
            tracing::info!(clusters, "bound the data directory to this cluster");
        } else if !self.ours.matches(&next.ours) && has_messages == Some(false) {
            let (ours, next) = (&self.ours, &next.ours);
            tracing::info!(
                "no messages are held for cluster {ours}; rebound the data directory to {next}"
            );
        } else if !self.ours.matches(&next.ours) {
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

    /// The part of the binding that is persisted, if it is bound.
    pub(in crate::upstream) fn to_saved(&self) -> Option<ClusterIdentity> {
        (!self.ours.clusters.is_empty()).then(|| self.ours.clone())
    }
}

impl ClusterIdentity {
    /// Whether `other` shares a cluster name and, if any addresses are known, an address.
    fn matches(&self, other: &Self) -> bool {
        let moved = !self.addresses.is_empty() && self.addresses.is_disjoint(&other.addresses);
        !self.clusters.is_disjoint(&other.clusters) && !moved
    }
}

impl fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join_names(&self.clusters))?;
        for (at, address) in self.addresses.iter().take(MAX_SHOWN_ADDRESSES).enumerate() {
            write!(f, "{}{address}", if at == 0 { " at " } else { ", " })?;
        }
        match self.addresses.len().saturating_sub(MAX_SHOWN_ADDRESSES) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

fn mismatch_message(ours: &str, other: &str) -> String {
    format!(
        "the messages held here belong to cluster {ours}, not to {other}: correct --namesrv or \
         --data-dir, or start once with --adopt-store to deliver them to {other}"
    )
}

fn join_names(clusters: &BTreeSet<String>) -> String {
    clusters.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn identity(clusters: &[&str], addresses: &[&str]) -> ClusterIdentity {
        ClusterIdentity { clusters: names(clusters), addresses: names(addresses) }
    }

    fn binding_of(clusters: &[&str], addresses: &[&str]) -> ClusterBinding {
        ClusterBinding::from_identity(identity(clusters, addresses))
    }

    #[test]
    fn responses_bind_extend_or_reveal_a_foreign_cluster() {
        let foreign = |ours: &[&str], theirs: &[&str]| ClusterBinding {
            ours: identity(ours, &["1"]),
            foreign: identity(theirs, &["1"]),
            is_lost: false,
        };
        let to = |ours: &[&str]| binding_of(ours, &["1"]);
        for (before, found, adopt, after) in [
            (ClusterBinding::default(), &[][..], false, ClusterBinding::default()),
            (ClusterBinding::default(), &["a"][..], false, to(&["a"])),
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
            let actual = before.updated(identity(found, &["1"]), adopt);
            assert_eq!(actual, after, "{before:?} {found:?} {adopt}");
        }
    }

    #[test]
    fn same_name_at_other_addresses_is_a_foreign_cluster() {
        let before = binding_of(&["a"], &["1", "2"]);
        let elsewhere = identity(&["a"], &["3", "4"]);
        let foreign = ClusterBinding { foreign: elsewhere.clone(), ..before.clone() };
        assert_eq!(before.updated(elsewhere.clone(), false), foreign);
        assert_eq!(
            before.updated(elsewhere.clone(), true),
            ClusterBinding::from_identity(elsewhere.clone())
        );
        // A cluster still matches if its addresses change gradually, or if none were known.
        let moved = ["2", "3", "4"]
            .windows(2)
            .fold(before, |binding, addresses| binding.updated(identity(&["a"], addresses), false));
        assert_eq!(moved, binding_of(&["a"], &["3", "4"]));
        assert_eq!(binding_of(&["a"], &[]).updated(elsewhere, false), moved);
    }

    #[test]
    fn rejects_clusters_outside_the_binding() {
        assert_eq!(ClusterBinding::default().refusal("a"), None);
        let binding = ClusterBinding::to(names(&["a", "c"]));
        assert_eq!(binding.refusal("c"), None);
        let reason = binding.refusal("b").unwrap();
        assert!(reason.contains("to cluster a, c, not to b: "), "{reason}");
        let foreign = binding.updated(identity(&["b"], &["1"]), false);
        // Even bound clusters are rejected: the saved brokers may come from a copied directory.
        assert_eq!(foreign.refusal("a").unwrap(), reason);
        let elsewhere =
            binding_of(&["a"], &["1"]).updated(identity(&["a"], &["2", "3", "4", "5"]), false);
        let reason = elsewhere.refusal("a").unwrap();
        let expected = "to cluster a at 1, not to a at 2, 3, 4 and 1 more: ";
        assert!(reason.contains(expected), "{reason}");
    }

    #[test]
    fn a_lost_binding_rejects_every_cluster_until_one_is_adopted() {
        let lost = ClusterBinding::lost();
        let reported = lost.updated(identity(&["a"], &["1"]), false);
        for binding in [&lost, &reported, &lost.updated(identity(&[], &[]), true)] {
            assert_eq!(binding.refusal("a").as_deref(), Some(LOST_MESSAGE));
            assert_eq!(binding.to_saved(), None);
        }
        assert_eq!(reported.updated(identity(&["a"], &["1"]), true), binding_of(&["a"], &["1"]));
    }
}
