//! The outcome of a hold. Unlike a [`Receipt`], it distinguishes a rejected message from an
//! unconfirmed one that may have been stored.

use super::error::HoldError;
use super::message::{Receipt, TimerId};

/// The outcome of [`super::Store::submit`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The message is held, with the durability selected by [`super::Options::flush`].
    Held(TimerId),
    /// The write was started but not confirmed. The message is delivered when due, but may be lost
    /// if the disk fails or the process exits first.
    Unconfirmed {
        /// The id assigned to the message.
        id: TimerId,
        /// The timeout or sync failure.
        why: HoldError,
    },
    /// The message was rejected and is definitely not stored.
    Refused(HoldError),
}

/// Receives the outcome of a hold. Called once, possibly on a store thread; must not block.
pub type HoldCallback = Box<dyn FnOnce(Outcome) + Send>;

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

/// Adapts a [`Receipt`], which treats an unconfirmed hold as an error.
pub(super) fn from_receipt(receipt: Receipt) -> HoldCallback {
    Box::new(move |outcome| receipt(outcome.into()))
}
