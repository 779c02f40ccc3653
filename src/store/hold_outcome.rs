//! What whoever wants a message held is told. Says more than a [`Receipt`]: whether the message may be
//! stored although nothing has confirmed it.

use super::error::HoldError;
use super::message::{Receipt, TimerId};

/// What became of a message that was to be held.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// It is held, and as safe as [`super::Options::flush`] says.
    Held(TimerId),
    /// The disk has it and has not confirmed it. It leaves at its time, unless the disk fails or the
    /// process ends first: then it may be gone.
    Unconfirmed {
        /// Its identity.
        id: TimerId,
        /// What the disk did, or did not do.
        why: HoldError,
    },
    /// Nothing of it was stored, for certain.
    Refused(HoldError),
}

/// Called once, from the store's threads; must not block.
pub type Tell = Box<dyn FnOnce(Outcome) + Send>;

impl From<Outcome> for Result<TimerId, HoldError> {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Held(id) => Ok(id),
            Outcome::Unconfirmed { why, .. } | Outcome::Refused(why) => Err(why),
        }
    }
}

impl From<Result<TimerId, HoldError>> for Outcome {
    fn from(outcome: Result<TimerId, HoldError>) -> Self {
        outcome.map_or_else(Self::Refused, Self::Held)
    }
}

/// For those who need no more than a receipt.
pub(super) fn tell(receipt: Receipt) -> Tell {
    Box::new(move |outcome| receipt(outcome.into()))
}
