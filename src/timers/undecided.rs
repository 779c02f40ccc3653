//! The causes of an undecided outcome.

use crate::overrides::explain_name_target;
use crate::peers::claims::SharedTopic;
use crate::store::LookupError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Undecided {
    #[error("a message with this key is being committed or accepted")]
    Unstored,
    /// Includes unreachable queues, set-aside slots and damaged history files.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(
        "a message that may match is withdrawn, but its journal has not confirmed the cancel yet"
    )]
    EarlierCancel,
    #[error(
        "this proxy has withdrawn it, but a takeover can undo that until the journal has the \
         cancel; {0}"
    )]
    Unconfirmed(String),
    /// Contains the address of the evacuation's target.
    #[error("{}", explain_name_target(.0))]
    Evacuated(String),
    #[error(transparent)]
    SharedTopic(SharedTopic),
    #[error("a matching expired message is being queued for delivery")]
    Restoring,
    #[error("a delivery is in flight, or the disk is busy")]
    TimedOut,
    /// The store or the journal cannot take the change.
    #[error("{0}")]
    Rejected(String),
}
