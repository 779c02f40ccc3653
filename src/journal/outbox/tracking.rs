//! Tracks the store's completions while a former owner follows its queue.

use bytes::Bytes;

use super::{ChangeKind, Mode, Outbox};
use crate::clock::EpochMs;
use crate::journal::record::{Record, decode_all};
use crate::store::{HistoryRecord, MessageKey};

/// A message that has completed without a tombstone, and its due time.
pub(in crate::journal) type LocalCompletion = (MessageKey, Option<EpochMs>);

impl Outbox {
    /// Starts tracking, beginning with the completions that are still in the outbox.
    pub(in crate::journal) fn start_tracking(&mut self) {
        let waiting =
            self.changes.iter().filter(|it| matches!(it.kind, ChangeKind::Completion { .. }));
        let waiting = waiting.filter(|change| !change.keys.is_empty());
        // The message's tombstone is the last record, after those of its transaction and name.
        let last_records =
            waiting.filter_map(|it| decode_all(Bytes::copy_from_slice(&it.records))?.pop());
        let tombstones: Vec<_> = last_records.collect();
        self.tracked = Some(Vec::new());
        for (record, _) in tombstones {
            if let Record::Tombstone(key, record) = record {
                self.track_completion(key, &record);
            }
        }
    }

    pub(super) fn track_completion(&mut self, key: MessageKey, record: &HistoryRecord) {
        if let Some(tracked) = &mut self.tracked {
            tracked.push((key, record.details.as_ref().map(|it| it.due_ms)));
        }
    }

    /// The completions since the last call.
    pub(in crate::journal) fn take_completions(&mut self) -> Vec<LocalCompletion> {
        self.tracked.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Makes new changes wait for the claim. Returns the remaining tracked completions.
    pub(in crate::journal) fn end_following(&mut self) -> Vec<LocalCompletion> {
        self.set_mode(Mode::Journaled);
        self.tracked.take().unwrap_or_default()
    }

    pub(in crate::journal) fn stop_tracking(&mut self) {
        self.tracked = None;
    }
}
