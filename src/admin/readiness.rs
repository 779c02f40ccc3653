//! The conditions that must be met before the proxy receives client traffic.
//!
//! Startup code, the store's tasks and the name server tasks set them, and `/ready` reports them. A
//! condition can be cleared again, for example when the store fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// A readiness condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Latch {
    /// All listeners are bound.
    Ports,
    /// The store has recovered its messages from disk and accepts new ones.
    Recovered,
    /// A name server has returned the broker addresses.
    NameServer,
    /// Disk writes and syncs succeed.
    StoreHealthy,
    /// The name servers belong to the cluster that the held messages were sent to.
    OwnCluster,
}

impl Latch {
    /// All conditions.
    pub(crate) const ALL: [Self; 5] =
        [Self::Ports, Self::Recovered, Self::NameServer, Self::StoreHealthy, Self::OwnCluster];

    /// The name that `/ready` reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Ports => "ports",
            Self::Recovered => "recovered",
            Self::NameServer => "nameServer",
            Self::StoreHealthy => "storeHealthy",
            Self::OwnCluster => "ownCluster",
        }
    }

    const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// The set of readiness conditions that are met. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readiness {
    set: Arc<AtomicU8>,
}

impl Readiness {
    /// Creates a set in which no condition is met.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Marks a condition as met.
    pub(crate) fn set(&self, latch: Latch) {
        self.set.fetch_or(latch.bit(), Ordering::Relaxed);
    }

    /// Marks a condition as no longer met.
    pub(crate) fn clear(&self, latch: Latch) {
        self.set.fetch_and(!latch.bit(), Ordering::Relaxed);
    }

    pub(crate) fn has(&self, latch: Latch) -> bool {
        self.set.load(Ordering::Relaxed) & latch.bit() != 0
    }

    /// The names of the unmet conditions; empty when the proxy is ready.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let set = self.set.load(Ordering::Relaxed);
        Latch::ALL.into_iter().filter(|latch| set & latch.bit() == 0).map(Latch::name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_only_when_all_conditions_are_met() {
        let readiness = Readiness::new();
        let names = ["ports", "recovered", "nameServer", "storeHealthy", "ownCluster"];
        assert_eq!(readiness.missing(), names);
        for latch in Latch::ALL {
            readiness.clone().set(latch);
        }
        assert!(readiness.missing().is_empty());
        readiness.clear(Latch::StoreHealthy);
        assert_eq!(readiness.missing(), ["storeHealthy"]);
    }
}
