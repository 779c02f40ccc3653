//! What the cancel records say about imported messages.

use super::identity::MessageIdentity;
use super::import_source::ImportSource;
use crate::store::{
    CancelCause, CancelMatches, CancelRecord, Completion, LookupError, Store, Tombstone,
};

/// Ordered from the weakest evidence to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CancelEvidence {
    /// The cancel records are complete for the message's due time, and none matches it.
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

pub(super) async fn find(
    store: &Store,
    messages: &[MessageIdentity],
    source: ImportSource,
) -> Result<Vec<CancelEvidence>, LookupError> {
    let matches =
        store.find_cancels(messages.iter().flat_map(MessageIdentity::keys).collect()).await?;
    let wanted = messages.iter().filter_map(tombstones).flatten().collect();
    let found = store.find_tombstones(wanted).await?;
    let evidence = |message: &MessageIdentity| {
        let has_tombstone = tombstones(message).iter().flatten().any(|it| found.contains(it));
        message
            .keys()
            .flat_map(|key| matches.of(key))
            .filter(|record| !(record.is_revocable() && message.outlives_revocable_cancels(source)))
            .filter_map(|record| evidence_of(record, message))
            .chain(has_tombstone.then_some(CancelEvidence::Ended))
            .max()
            .unwrap_or_else(|| without_record(store, &matches, message))
    };
    Ok(messages.iter().map(evidence).collect())
}

fn tombstones(message: &MessageIdentity) -> Option<[Tombstone; 2]> {
    let origin = message.origins.last()?;
    let topic = &message.topic;
    Some([
        Tombstone::of_id(topic, origin.id, origin.accepted_ms),
        Tombstone::of_mark(topic, origin.mark.as_bytes()),
    ])
}

fn evidence_of(record: &CancelRecord, message: &MessageIdentity) -> Option<CancelEvidence> {
    // An export from here adds one origin. With more, the message has had another owner since.
    let is_latest = message.origins.len() <= usize::from(record.origins) + 1;
    match record.cause {
        CancelCause::Completed(Completion::Transferred) => {
            is_latest.then_some(CancelEvidence::Transferred)
        }
        CancelCause::Completed(_) | CancelCause::Unconfirmed { .. } => {
            Some(CancelEvidence::Completed)
        }
        CancelCause::Unknown => is_latest.then_some(CancelEvidence::Ended),
        CancelCause::Replaced
        | CancelCause::Forgotten
        | CancelCause::Transaction
        | CancelCause::Floor { .. }
        | CancelCause::Settled
        | CancelCause::KeyRequest
        | CancelCause::Unrecorded => None,
    }
}

fn without_record(
    store: &Store,
    matches: &CancelMatches,
    message: &MessageIdentity,
) -> CancelEvidence {
    // It may have been due before it was first imported, so its due time says nothing about its
    // record. The floors of its name and the history show what has become of an earlier import.
    if message.is_derived {
        return CancelEvidence::NotCancelled;
    }
    let due_ms = message.due_ms;
    let is_own = message.origins.iter().any(|origin| store.has_issued(origin.id));
    let is_before_horizon =
        due_ms < matches.horizon.imported_ms || (is_own && due_ms < matches.horizon.own_ms);
    // Only the last origin matters: the message was pending when it left the earlier ones.
    let is_unrecorded = message.origins.last().is_some_and(|it| matches.is_unrecorded(it));
    match is_before_horizon || is_unrecorded {
        true => CancelEvidence::Missing,
        false => CancelEvidence::NotCancelled,
    }
}
