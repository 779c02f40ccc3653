//! The outcome of a hold: held, rejected, or unconfirmed and possibly stored.

use super::error::HoldError;
use super::message::TimerId;

/// The outcome of [`super::Store::submit`].
#[derive(Debug, Clone, PartialEq, Eq)]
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
    /// The message is synced, but its journal does not have it yet.
    Unjournaled(TimerId),
    /// The message was rejected and is definitely not stored.
    Refused(HoldError),
}

/// Receives the outcome of a hold. Called once, possibly on a store thread; must not block.
pub type HoldCallback = Box<dyn FnOnce(Outcome) + Send>;
