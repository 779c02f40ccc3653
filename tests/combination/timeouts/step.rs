//! The steps of the timeout workload.

use crate::scenario::Property;

/// Names the messages of one `Send`, `SendAgain` or `SendMany`.
pub(crate) type Label = usize;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    /// One message, due in this many milliseconds.
    Send(Label, Property, i64),
    /// The producer missed the response, and repeats the send. It must come before any change.
    Retry(Label),
    /// The application sends the message of `original` again on purpose, with another delay.
    SendAgain {
        label: Label,
        original: Label,
        delay_ms: i64,
    },
    /// Sends batches.
    SendMany {
        label: Label,
        count: usize,
        body_bytes: usize,
        delay_ms: i64,
    },
    Cancel(Label, By),
    /// To this many milliseconds from now.
    Reschedule(Label, Attempt, i64),
    /// Cancels all but every tenth message of a `SendMany` with one request.
    CancelMany(Label),
    Export,
    /// Imports one of this proxy's earlier exports, chosen by this number.
    Import(usize),
    ImportLatest,
}

/// Which copy of a retried send a request names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    First,
    Last,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    Id(Attempt),
    RecallHandle(Attempt),
    UniqueKey,
}
