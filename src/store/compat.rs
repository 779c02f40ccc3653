//! The released form of a hold's result, which reports an unconfirmed hold as an error.

use super::error::HoldError;
use super::handle::Store;
use super::hold_outcome::Outcome;
use super::message::{Hold, Receipt, TimerId};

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
