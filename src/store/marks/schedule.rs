//! The marks of named and expiring messages.

use super::Mark;
use crate::api::names::Stamp;
use crate::store::message::Hold;

/// The expiry of a message that has been restored after it had expired.
pub(crate) const NEVER_EXPIRES: u64 = u64::MAX;

impl Hold {
    pub(crate) fn name(&self) -> Option<&str> {
        Mark::all(&self.keys).find_map(|mark| match mark {
            Mark::Name(name) => Some(name),
            _ => None,
        })
    }

    /// The lowest stamp if it has none.
    pub(crate) fn stamp(&self) -> Stamp {
        let stamp = Mark::all(&self.keys).find_map(|mark| match mark {
            Mark::Stamp(stamp) => Some(stamp),
            _ => None,
        });
        stamp.unwrap_or_default()
    }

    pub(crate) fn set_name(&mut self, name: &str, stamp: Stamp) {
        self.add_mark(&Mark::Name(name));
        self.add_mark(&Mark::Stamp(stamp));
    }

    /// The greatest lateness that the producer accepts.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        Mark::all(&self.keys).find_map(|mark| match mark {
            Mark::Expiry(lateness_ms) => Some(lateness_ms),
            _ => None,
        })
    }

    pub(crate) fn set_expiry_ms(&mut self, lateness_ms: u64) {
        self.remove_marks(|mark| matches!(mark, Mark::Expiry(_)));
        self.add_mark(&Mark::Expiry(lateness_ms));
    }

    /// Whether a proxy has applied the message's `SCHEDULE_` properties. An earlier release ignores
    /// them, and may rely on a signature that covers them.
    pub(crate) fn has_schedule(&self) -> bool {
        Mark::all(&self.keys).any(|mark| matches!(mark, Mark::Name(_) | Mark::Expiry(_)))
    }
}
