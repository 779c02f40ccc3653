//! Converts results for peers of earlier releases. Release 0.1.0 reports no ids for bulk cancels
//! and recalls.

use super::{BulkResults, LineResult, MessageResult, Outcome, RecallOutcome, Recalled, Results};

const REMAINING: &str = "more messages match than one request handles";

impl MessageResult {
    /// A placeholder result that conveys `Changed::more` to peers, because earlier releases
    /// ignore that field.
    pub(crate) fn more_placeholder() -> Self {
        Self::undecided(REMAINING)
    }

    pub(crate) fn is_more_placeholder(&self) -> bool {
        self.id.is_empty() && self.why.as_deref() == Some(REMAINING)
    }
}

/// Release 0.1.0 responds to a peer with the lines of text that users get.
pub(super) fn bulk_results(body: &[u8]) -> BulkResults {
    BulkResults(String::from_utf8_lossy(body).lines().map(name_result).collect())
}

fn name_result(line: &str) -> LineResult {
    let word = line.split(' ').next().unwrap_or_default();
    if word == "unknown" {
        return LineResult::default();
    }
    let outcome = serde_json::from_value::<Outcome>(word.into()).unwrap_or_default();
    LineResult { results: Results::without_id(outcome, None), many: word == "many" }
}

/// Release 0.1.0 reports only the summary.
pub(super) fn add_recall_result(recalled: &mut Recalled) {
    if !recalled.results.is_empty() {
        return;
    }
    let why = recalled.why.take();
    let outcome = match recalled.outcome {
        RecallOutcome::Unknown | RecallOutcome::Mismatch => return,
        RecallOutcome::Cancelled => Outcome::Cancelled,
        RecallOutcome::Undecided => Outcome::Undecided,
        RecallOutcome::Late => Outcome::MaybeDelivered,
    };
    recalled.results = Results::without_id(outcome, why);
}
