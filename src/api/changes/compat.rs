//! Converts the responses of peers of release 89519ed, which reports no ids for bulk cancels and
//! recalls.

use super::{BulkResults, LineResult, Outcome, RecallOutcome, Recalled, Results};

/// That release responds to a peer with the lines of text that users get.
pub(super) fn bulk_results(body: &[u8]) -> BulkResults {
    BulkResults(String::from_utf8_lossy(body).lines().map(name_result).collect())
}

fn name_result(line: &str) -> LineResult {
    let word = line.split(' ').next().unwrap_or_default();
    if word == "unknown" {
        return LineResult::default();
    }
    let outcome = Outcome::ALL.into_iter().find(|it| it.as_str() == word).unwrap_or_default();
    LineResult { results: Results::without_id(outcome, None), many: word == "many" }
}

/// That release reports only the summary.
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
