//! The marks of named, recurring and expiring messages.

use super::{Mark, kind};
use crate::clock::EpochMs;
use crate::domain::stamp::Stamp;
use crate::store::message::Hold;

/// The expiry of a message that has been restored after it had expired.
pub(crate) const NEVER_EXPIRES: u64 = u64::MAX;

impl<'a> Mark<'a> {
    /// Returns the name if `word` is a name mark.
    pub(crate) fn name_in(word: &'a [u8]) -> Option<&'a str> {
        match Self::parse(word)? {
            Self::Name(name) => Some(name),
            _ => None,
        }
    }
}

impl Hold {
    pub(crate) fn name(&self) -> Option<&str> {
        match self.mark_of_kind(kind::NAME) {
            Some(Mark::Name(name)) => Some(name),
            _ => None,
        }
    }

    /// The message's stamp, or the lowest stamp if it has none.
    pub(crate) fn stamp(&self) -> Stamp {
        match self.mark_of_kind(kind::STAMP) {
            Some(Mark::Stamp(stamp)) => stamp,
            _ => Stamp::default(),
        }
    }

    pub(crate) fn set_name(&mut self, name: &str, stamp: Stamp) {
        self.add_mark(&Mark::Name(name));
        self.add_mark(&Mark::Stamp(stamp));
    }

    /// Makes a new message's floor outlast the due times of the messages that it replaces.
    pub(crate) fn inherit_latest_due(&mut self, latest_ms: EpochMs) {
        if latest_ms > self.due_ms {
            self.add_mark(&Mark::LatestDue(latest_ms));
        }
    }

    /// Whether a message of its name was pending when it was stored.
    pub(crate) fn has_replaced(&self) -> bool {
        Mark::all(&self.keys).any(|mark| mark == Mark::Replacing)
    }

    pub(crate) fn set_replacing(&mut self) {
        if !self.has_replaced() {
            self.add_mark(&Mark::Replacing);
        }
    }

    /// The greatest lateness that the producer accepts.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        match self.mark_of_kind(kind::EXPIRY) {
            Some(Mark::Expiry(lateness_ms)) => Some(lateness_ms),
            _ => None,
        }
    }

    pub(crate) fn set_expiry_ms(&mut self, lateness_ms: u64) {
        self.remove_marks(|mark| matches!(mark, Mark::Expiry(_)));
        self.add_mark(&Mark::Expiry(lateness_ms));
    }

    /// Turns a saved expired message into a new one that is due now and does not expire. It keeps
    /// its name and stamp, so that later requests for the name cover it.
    pub(crate) fn renew_after_expiry(&mut self, now_ms: EpochMs) {
        self.remove_marks(|mark| {
            !matches!(mark, Mark::Name(_) | Mark::Stamp(_) | Mark::RetryOf(_))
        });
        self.due_ms = self.due_ms.max(now_ms);
        self.set_expiry_ms(NEVER_EXPIRES);
    }

    pub(crate) fn is_series(&self) -> bool {
        self.mark_of_kind(kind::SERIES).is_some()
    }

    pub(crate) fn set_series(&mut self) {
        if !self.is_series() {
            self.add_mark(&Mark::Series);
        }
    }

    /// Moves a series to its next occurrence, which no broker can have yet.
    pub(crate) fn advance_to(&mut self, due_ms: EpochMs) {
        self.set_due(due_ms);
        self.remove_marks(|mark| mark == Mark::MaybeSent);
    }

    /// Whether a proxy has applied the message's `SCHEDULE_` properties. An earlier release ignores
    /// them, and may rely on a signature that covers them.
    pub(crate) fn has_schedule(&self) -> bool {
        Mark::all(&self.keys).any(|mark| matches!(mark, Mark::Name(_) | Mark::Expiry(_)))
    }
}

/// A message that replaces earlier messages with the same name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Replacement {
    pub(crate) stamp: Stamp,
    /// Its floor lasts at least until then. Zero if that is unknown.
    pub(crate) latest_due_ms: EpochMs,
}

impl Replacement {
    /// Whether its floor keeps an import from restoring the earlier message.
    pub(in crate::store) fn covers(&self, earlier: &Hold) -> bool {
        earlier.stamp().time < self.stamp.time && earlier.latest_due_ms() <= self.latest_due_ms
    }
}
