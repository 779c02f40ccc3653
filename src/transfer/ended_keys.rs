//! Finds the rows whose unique key is that of a message that has completed since their dump.

use std::collections::HashMap;

use super::identity::MessageIdentity;
use crate::api::rows::DUMP_MARGIN_MS;
use crate::store::{Completion, HistoryQuery, HistoryRecord, LookupError, Store};

/// For each message, whether the history shows such a delivery or cancel.
pub(super) async fn find(
    store: &Store,
    messages: &[MessageIdentity],
) -> Result<Vec<bool>, LookupError> {
    let hashes = Vec::from_iter(messages.iter().filter_map(|it| it.given_key_hash));
    let mut by_key = HashMap::<u64, Vec<HistoryRecord>>::new();
    if !hashes.is_empty() {
        // The search for duplicates reports a gap in the history.
        let found =
            store.current().search_history(HistoryQuery::new([], hashes), usize::MAX).await?;
        for record in found.records {
            if let Some(hash) = record.unique_key_hash() {
                by_key.entry(hash).or_default().push(record);
            }
        }
    }
    let has_ended = |row: &MessageIdentity| {
        let records = row.given_key_hash.and_then(|hash| by_key.get(&hash));
        records.is_some_and(|records| records.iter().any(|it| follows_dump(it, row)))
    };
    Ok(messages.iter().map(has_ended).collect())
}

fn follows_dump(record: &HistoryRecord, row: &MessageIdentity) -> bool {
    let (Some(details), Some(origin)) = (&record.details, row.origins.last()) else { return false };
    let dump_ms = origin.accepted_ms;
    // Several rows of one dump may share a key.
    details.accepted_ms != dump_ms
        && details.topic == row.topic
        && record.ending.at_ms >= dump_ms.saturating_sub(DUMP_MARGIN_MS)
        && record.completion() != Completion::Transferred
        && record.ended_as().is_none()
}
