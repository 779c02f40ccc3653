//! Finds out whether this proxy has held the message of a transaction, by its marks.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::TimerService;
use crate::clock::EpochMs;
use crate::store::{BulkQuery, Found, HistoryGap, HistoryQuery, LookupError, OnCorrupt};
use crate::util::slowdown::RequestTimeout;

/// How long a search waits for the store to recover and open its key index.
const LOOKUP_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(2);

const CANCEL_FILES_LOST: &str = "the message may have been cancelled, but cancel files are missing \
    or corrupt, or expired while the clock was ahead, or a proxy has left soon after its \
    upgrade; run verify and restore the files that it names";

const HISTORY_TOO_SHORT: &str = "an earlier release may have cancelled the message, and only its \
    history would say so, but the transaction is older than --history";

/// The result of a search in the records and the history.
pub(crate) enum TransactionSearch {
    /// The message is or was held. Contains its record if that is readable and may be pending.
    Held(Option<Box<Found>>),
    /// Contains the history gap that may hide the message, if there is one.
    NotFound(Option<HistoryGap>),
}

pub(crate) struct TransactionLookup<'a> {
    pub(crate) service: &'a TimerService,
    pub(crate) topic: &'a [u8],
    pub(crate) marks: &'a [String],
}

impl TransactionLookup<'_> {
    /// Searches the records, and then the history.
    pub(crate) async fn find(&self) -> Result<TransactionSearch, LookupError> {
        let (store, query) = (&self.service.store, self.query_when_ready().await?);
        let records = store.current().find_all(query, self.marks.len(), OnCorrupt::Skip).await;
        self.or_in_history(records).await
    }

    /// Like [`Self::find`], but does not wait for a takeover's load. No other proxy has had a
    /// producer's first commit, so an unloaded queue cannot have its message.
    pub(crate) async fn find_for_first_commit(&self) -> Result<TransactionSearch, LookupError> {
        let (store, query) = (&self.service.store, self.query_when_ready().await?);
        let records = store.raw().find_all(query, self.marks.len(), OnCorrupt::Skip).await;
        self.or_in_history(records).await
    }

    async fn query_when_ready(&self) -> Result<BulkQuery, LookupError> {
        self.service.store.wait_ready(Instant::now() + LOOKUP_TIMEOUT.get()).await?;
        let names: Vec<_> = self.marks.iter().map(String::as_bytes).collect();
        Ok(BulkQuery::new(Some(self.topic), &names, &[]))
    }

    async fn or_in_history(
        &self,
        records: Result<Vec<(BTreeSet<usize>, Found)>, LookupError>,
    ) -> Result<TransactionSearch, LookupError> {
        match records {
            Ok(mut records) => {
                if let Some((_, record)) = records.pop() {
                    return Ok(TransactionSearch::Held(Some(record.into())));
                }
            }
            Err(LookupError::TooMany) => return Ok(TransactionSearch::Held(None)),
            Err(err) => return Err(err),
        }
        let add_mark =
            |all: HistoryQuery, mark: &String| all.or_key(Some(self.topic), mark.as_bytes());
        let query = self.marks.iter().fold(HistoryQuery::default(), add_mark);
        let found = self.service.store.current().search_history(query, 1).await?;
        if !found.records.is_empty() {
            return Ok(TransactionSearch::Held(None));
        }
        Ok(TransactionSearch::NotFound(found.gap))
    }

    /// Whether the transaction's message was cancelled or transferred. It needs the marks that a
    /// check-back searches for.
    pub(crate) async fn is_withdrawn(&self, born_ms: EpochMs) -> Result<bool, LookupError> {
        let found =
            self.service.store.has_withdrawn_transaction(self.topic, self.marks, born_ms).await?;
        let is_before_upgrade = self.service.settings.attempts.upgraded_ms() >= Some(born_ms);
        match found {
            None => Err(LookupError::Io(CANCEL_FILES_LOST.to_owned())),
            Some(false) if is_before_upgrade && born_ms < self.service.history_start_ms() => {
                Err(LookupError::Io(HISTORY_TOO_SHORT.to_owned()))
            }
            Some(is_withdrawn) => Ok(is_withdrawn),
        }
    }
}
