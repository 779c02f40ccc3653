//! Converts results for the released API: an unconfirmed hold is an error, and a transfer is a
//! cancel.

use super::completion::Completion;
use super::error::HoldError;
use super::handle::Store;
use super::hold_outcome::Outcome;
use super::message::{Hold, Receipt, TimerId};
use super::query::history::{Completed, End, Ending};

impl Store {
    /// Like [`Store::submit`], but an error does not tell whether the message may be stored.
    pub fn hold(&self, hold: Hold, receipt: Receipt) {
        self.submit(hold, Box::new(move |outcome| receipt(outcome.into())));
    }
}

impl From<Outcome> for Result<TimerId, HoldError> {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Held(id) | Outcome::Unreplicated { id, .. } => Ok(id),
            Outcome::Unconfirmed { why, .. } | Outcome::Refused(why) => Err(why),
        }
    }
}

impl From<Result<TimerId, HoldError>> for Outcome {
    fn from(outcome: Result<TimerId, HoldError>) -> Self {
        outcome.map_or_else(Self::Refused, Self::Held)
    }
}

impl From<Completed> for Ending {
    fn from(Completed { id, at_ms, completion }: Completed) -> Self {
        let end = if completion == Completion::Delivered { End::Delivered } else { End::Cancelled };
        Self { id, at_ms, end }
    }
}
