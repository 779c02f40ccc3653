//! The HTTP status of each service error.

use axum::http::StatusCode;

use crate::api::problem::{Problem, Restart};
use crate::store::LookupError;
use crate::timers::{MAX_BULK_RECORDS, MAX_MESSAGES, TimerError, Undecided};
use crate::transfer::TransferError;

impl From<LookupError> for Problem {
    fn from(err: LookupError) -> Self {
        match err {
            LookupError::TooMany => Self::conflict(format!(
                "{err} (over {MAX_MESSAGES} for a key, or {MAX_BULK_RECORDS} in total): give \
                     fewer ids or keys, or a time range"
            )),
            _ => Self::unavailable(format!("undecided: {err}; retry, or see `warnings` in /ready")),
        }
    }
}

impl From<TimerError> for Problem {
    fn from(err: TimerError) -> Self {
        let status = match err {
            TimerError::Lookup(err) | TimerError::Undecided(Undecided::Lookup(err)) => {
                return err.into();
            }
            TimerError::Undecided(_) => StatusCode::SERVICE_UNAVAILABLE,
            TimerError::NotFound => StatusCode::NOT_FOUND,
            TimerError::KeyWithoutTopic(_) => StatusCode::BAD_REQUEST,
            TimerError::AmbiguousId | TimerError::UnexpectedCount(_) => StatusCode::CONFLICT,
            TimerError::PreemptedShift | TimerError::OutdatedShift => {
                return Self::conflict(err).with_restart(Restart::Resume);
            }
            TimerError::OutdatedPreview => {
                return Self::conflict(err).with_restart(Restart::Preview);
            }
            TimerError::Backup(_) => {
                let problem = Self::new(StatusCode::INSUFFICIENT_STORAGE, err);
                return problem.with_restart(Restart::Preview);
            }
        };
        Self::new(status, err)
    }
}

impl From<TransferError> for Problem {
    fn from(err: TransferError) -> Self {
        let status = match err {
            TransferError::Lookup(err) => return err.into(),
            TransferError::Store(_)
            | TransferError::NotJournaled(_)
            | TransferError::ReceiptsUnchecked(_)
            | TransferError::PeersUnchecked(_) => StatusCode::SERVICE_UNAVAILABLE,
            TransferError::PartialExport(_) | TransferError::BackupUnreadable(_) => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            TransferError::ExpiredCursor => StatusCode::GONE,
            TransferError::Disk(_) | TransferError::FileNotSaved(_) => {
                StatusCode::INSUFFICIENT_STORAGE
            }
            TransferError::Conflict(_)
            | TransferError::JournalUnavailable(_)
            | TransferError::ChangeRefused(_) => StatusCode::CONFLICT,
            TransferError::Rejected { .. } | TransferError::CancelsNotCopied(_) => {
                StatusCode::BAD_GATEWAY
            }
            TransferError::InDoubt { .. } => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::new(status, err)
    }
}
