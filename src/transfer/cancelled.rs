//! What the cancel records say about imported messages.

use crate::store::{
    CancelCause, CancelMatches, CancelRecord, Completion, LookupError, MessageKey, Store, Tombstone,
};
use crate::timers::export_format::ImportedMessage;

/// Ordered from the weakest evidence to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CancelEvidence {
    /// The records are complete for its due time, and none is about it.
    NotCancelled,
    /// Its record may have expired or been lost.
    Missing,
    /// An earlier release has completed it in an unknown way.
    Ended,
    /// It was transferred from here after this copy had been exported.
    Transferred,
    /// It was cancelled, or another proxy has delivered it.
    Completed,
}

/// Call it after the search for duplicates: a record is written before its message disappears.
pub(super) async fn find(
    store: &Store,
    messages: &[&ImportedMessage],
) -> Result<Vec<CancelEvidence>, LookupError> {
    let matches = store.find_cancels(messages.iter().flat_map(|it| keys(it)).collect()).await?;
    let wanted = messages.iter().filter_map(|it| tombstones(it)).flatten().collect();
    let found = store.find_tombstones(wanted).await?;
    let evidence = |message: &&ImportedMessage| {
        let has_tombstone = tombstones(message).iter().flatten().any(|it| found.contains(it));
        keys(message)
            .flat_map(|key| matches.of(key))
            .filter_map(|record| evidence_of(record, message))
            .chain(has_tombstone.then_some(CancelEvidence::Ended))
            .max()
            .unwrap_or_else(|| without_record(store, &matches, message))
    };
    Ok(messages.iter().map(evidence).collect())
}

fn keys(message: &ImportedMessage) -> impl Iterator<Item = MessageKey> {
    let ImportedMessage { origins, hold, .. } = message;
    origins.iter().map(|origin| MessageKey { id: origin.id, ..MessageKey::of(origin.id, hold) })
}

fn tombstones(message: &ImportedMessage) -> Option<[Tombstone; 2]> {
    let origin = message.origins.last()?;
    let topic = &message.hold.lane.topic;
    Some([
        Tombstone::of_id(topic, origin.id, origin.accepted_ms),
        Tombstone::of_mark(topic, origin.mark.as_bytes()),
    ])
}

fn evidence_of(record: &CancelRecord, message: &ImportedMessage) -> Option<CancelEvidence> {
    // An export from here adds one origin. With more, the message has had another owner since.
    let is_latest = message.origins.len() <= usize::from(record.origins) + 1;
    match record.cause {
        CancelCause::Completed(Completion::Transferred) => {
            is_latest.then_some(CancelEvidence::Transferred)
        }
        CancelCause::Completed(_) => Some(CancelEvidence::Completed),
        CancelCause::Unknown => is_latest.then_some(CancelEvidence::Ended),
        CancelCause::Replaced | CancelCause::Forgotten | CancelCause::Transaction => None,
    }
}

fn without_record(
    store: &Store,
    matches: &CancelMatches,
    message: &ImportedMessage,
) -> CancelEvidence {
    let due_ms = message.hold.due_ms;
    let is_own = message.origins.iter().any(|origin| store.has_issued(origin.id));
    let is_before_horizon =
        due_ms < matches.horizon.imported_ms || (is_own && due_ms < matches.horizon.own_ms);
    // If it has left this store since, it was pending then.
    let is_unrecorded =
        message.origins.last().is_some_and(|it| store.predates_cancel_records(it.id));
    match is_before_horizon || is_unrecorded {
        true => CancelEvidence::Missing,
        false => CancelEvidence::NotCancelled,
    }
}
