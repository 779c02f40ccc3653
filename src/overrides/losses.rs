//! The journal queues that have lost entries. They are saved and replicated with the overrides, so
//! a report survives restarts and disk replacements until an operator acknowledges it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Overrides;
use crate::clock::EpochMs;

/// The latest loss of entries in one journal queue.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
pub(crate) struct QueueLoss {
    /// Increases with each loss.
    found_ms: i64,
    acknowledged: bool,
}

impl Overrides {
    /// When the queue's loss was found, unless it has been acknowledged.
    pub(crate) fn unacknowledged_loss_ms(&self, journal: &str, broker: &str) -> Option<EpochMs> {
        let loss = self.losses.get(journal)?.get(broker)?;
        (!loss.acknowledged).then_some(loss.found_ms)
    }

    /// The brokers on which a journal has a loss that has not been acknowledged.
    pub(crate) fn brokers_with_loss(&self, journal: &str) -> Vec<&String> {
        let queues = self.losses.get(journal).into_iter().flatten();
        queues.filter(|(_, loss)| !loss.acknowledged).map(|(broker, _)| broker).collect()
    }

    pub(crate) fn record_loss(&mut self, journal: &str, broker: &str, now_ms: EpochMs) {
        let loss = self
            .losses
            .entry(journal.to_owned())
            .or_default()
            .entry(broker.to_owned())
            .or_default();
        let found_ms = now_ms.max(loss.found_ms.saturating_add(1));
        *loss = QueueLoss { found_ms, acknowledged: false };
    }

    pub(crate) fn acknowledge_losses(&mut self, journal: &str) {
        for loss in self.losses.get_mut(journal).into_iter().flat_map(|it| it.values_mut()) {
            loss.acknowledged = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgment_covers_no_later_loss() {
        let mut owner = Overrides::default();
        owner.record_loss("a", "x", 100);
        owner.record_loss("a", "y", 100);
        let mut peer = owner.clone();
        peer.acknowledge_losses("a");
        assert!(peer.brokers_with_loss("a").is_empty());
        owner.record_loss("a", "y", 50);
        peer.merge(&owner);
        owner.merge(&peer.locations());
        assert_eq!(owner, peer);
        assert_eq!(owner.unacknowledged_loss_ms("a", "x"), None);
        assert_eq!(owner.unacknowledged_loss_ms("a", "y"), Some(101));
    }
}
