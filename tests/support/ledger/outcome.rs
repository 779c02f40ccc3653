//! The outcome of a cancel or reschedule.
//!
//! It is one of the API's (`never`, `moved`, `delivered`, `maybe` and `undecided`), or `unknown`
//! for a message that was not found.

use serde_json::Value;

use crate::wire::response::{BUSY, OK};

/// The outcome of an HTTP request that changes one message. Status 0 means no response. Returns
/// `None` for a status that such a request must not get.
pub fn of_response(status: u16, body: &Value) -> Option<&str> {
    let rows = body["messages"].as_array().into_iter().flatten();
    let mut outcomes: Vec<_> = rows.filter_map(|row| row["outcome"].as_str()).collect();
    outcomes.dedup();
    match (status, &outcomes[..]) {
        (200, _) if body["complete"] == false => Some("undecided"),
        (200, [outcome]) => Some(outcome),
        // The copies from a retry or a repeated commit differ.
        (200, _) => Some("maybe"),
        (404, _) => Some("unknown"),
        (0 | 503, _) => Some("undecided"),
        _ => None,
    }
}

/// The outcome of a recall with this response code, or without a response.
pub fn of_recall(code: Option<i32>) -> &'static str {
    match code {
        Some(OK) => "never",
        Some(BUSY) | None => "undecided",
        // "Too late" also stops the retries of a delivery that the broker never confirmed.
        Some(_) => "maybe",
    }
}

/// What an outcome says about a message with a copy that the change cannot have covered: one that
/// is still in transit, or one that was delivered before an import restored the message.
pub fn with_uncovered_copy(outcome: &str) -> &str {
    match outcome {
        "never" | "moved" => "maybe",
        _ => outcome,
    }
}

/// Whether the outcome says that the change found nothing pending. That is wrong for an
/// acknowledged message that has never been due.
pub fn found_nothing(outcome: &str) -> bool {
    matches!(outcome, "delivered" | "unknown")
}
