//! Decides whether a check-back or a resumed commit is for a message that was held and then
//! cancelled or transferred. Its record and its history may both be gone, or damaged.

use super::{CommitError, real_topic};
use crate::intercept::transaction_marks::TransactionMarks;
use crate::remoting::broker_message::BrokerMessage;
use crate::session::local_requests::LocalRequests;
use crate::store::{HistoryQuery, LookupError};

/// How long a commit waits for an operator to restore damaged files. Without a limit, the broker
/// would eventually delete the half message of a committed transaction.
const RESTORE_TIMEOUT_MS: i64 = 3_600_000;
/// The born time comes from the producer's clock.
const CLOCK_TOLERANCE_MS: i64 = 600_000;

impl LocalRequests {
    /// Whether the history has the message. A gap in it does not delay a first commit.
    pub(super) async fn has_completed(
        &self,
        half: &BrokerMessage,
        query: HistoryQuery,
        may_be_repeated: bool,
    ) -> Result<bool, LookupError> {
        let found = self.parts.store.search_history(query, 1).await?;
        let earliest_ms = half.born_ms.min(half.stored_ms).saturating_sub(CLOCK_TOLERANCE_MS);
        let gap = found.gap.filter(|gap| found.records.is_empty() && gap.until_ms >= earliest_ms);
        let Some(gap) = gap.filter(|_| may_be_repeated) else {
            return Ok(!found.records.is_empty());
        };
        if self.now_ms() < half.stored_ms.saturating_add(RESTORE_TIMEOUT_MS) {
            return Err(LookupError::Io(gap.to_string()));
        }
        tracing::error!(
            topic = %real_topic(half).escape_ascii(),
            half.born_ms,
            "completing a commit although its message may have been delivered: {gap}"
        );
        Ok(false)
    }

    pub(super) async fn was_withdrawn(
        &self,
        half: &BrokerMessage,
        broker: &str,
    ) -> Result<bool, CommitError> {
        let store = &self.parts.store;
        // A cancel record has only the mark that a check-back searches for.
        let marks = TransactionMarks::of(half, broker, true);
        let found =
            store.has_withdrawn_transaction(real_topic(half), &marks.searched, half.born_ms);
        if let Some(is_withdrawn) = found.await.map_err(CommitError::retry)? {
            return Ok(is_withdrawn);
        }
        // A broker stores the half message again when it checks back.
        if self.now_ms() < half.stored_ms.saturating_add(RESTORE_TIMEOUT_MS) {
            return Err(CommitError::retry(
                "the message may have been cancelled, but cancel files are missing or corrupt; \
                 run verify and restore them",
            ));
        }
        tracing::error!(
            topic = %real_topic(half).escape_ascii(),
            half.born_ms,
            "completing a commit although its message may have been cancelled: cancel files are \
             still missing or corrupt"
        );
        Ok(false)
    }
}
