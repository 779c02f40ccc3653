//! Tells a former owner what its store has changed while it follows its queue.

use bytes::Bytes;

use super::{ChangeKind, Mode, Outbox};
use crate::clock::{EpochMs, since_boot};
use crate::journal::record::{Record, decode_all};
use crate::journal::unchecked_sends::{Moment, Presence, UncheckedSend, may_have_retry};
use crate::store::{HistoryRecord, MessageKey, StoredRecord};

/// A message that has completed without a tombstone, and its due time.
pub(in crate::journal) type LocalCompletion = (MessageKey, Option<EpochMs>);

#[derive(Default)]
pub(super) struct Tracked {
    /// The queue still has these messages, so they must be loaded again.
    completions: Vec<LocalCompletion>,
    sends: Vec<UncheckedSend>,
}

impl Outbox {
    /// Starts with the completions that wait for the queue.
    pub(in crate::journal) fn start_tracking(&mut self) {
        let waiting =
            self.changes.iter().filter(|it| matches!(it.kind, ChangeKind::Completion { .. }));
        let waiting = waiting.filter(|change| !change.keys.is_empty());
        // The tombstone of a transaction comes first.
        let last_records =
            waiting.filter_map(|it| decode_all(Bytes::copy_from_slice(&it.records))?.pop());
        let tombstones: Vec<_> = last_records.collect();
        self.tracked = Some(Tracked::default());
        for (record, _) in tombstones {
            if let Record::Tombstone(key, record) = record {
                self.track_completion(key, &record);
            }
        }
    }

    pub(super) fn track_completion(&mut self, key: MessageKey, record: &HistoryRecord) {
        if let Some(tracked) = &mut self.tracked {
            tracked.completions.push((key, record.details.as_ref().map(|it| it.due_ms)));
        }
    }

    pub(super) fn track_stored(&mut self, records: &[StoredRecord<'_>]) {
        if let Some(tracked) = &mut self.tracked {
            let sends = records.iter().filter(|it| it.id.0 == it.lsn.0 && may_have_retry(it.hold));
            tracked.sends.extend(sends.map(|record| (record.hold.due_ms, record.id)));
        }
    }

    /// The completions since the last call.
    pub(in crate::journal) fn take_completions(&mut self) -> Vec<LocalCompletion> {
        self.tracked.as_mut().map(|it| std::mem::take(&mut it.completions)).unwrap_or_default()
    }

    pub(in crate::journal) fn stop_tracking(&mut self) {
        self.tracked = None;
    }

    /// Ends the absence, and lets changes wait for the claim. Returns the last completions.
    ///
    /// `sends` are the messages from `unjournaled_from` on, as listed after the tracking began.
    /// The retry check gets them without a search, during which nothing would be delivered.
    pub(in crate::journal) fn end_following(
        &mut self,
        unjournaled_from: u64,
        mut sends: Vec<UncheckedSend>,
        observed: Moment,
    ) -> Vec<LocalCompletion> {
        let tracked = self.tracked.take().unwrap_or_default();
        let presence = Presence { observed, since_ms: None, until: observed.since_boot };
        self.unchecked.exclude_before(unjournaled_from);
        self.unchecked.record_presence(presence, self.stored_end, since_boot());
        if let Some(search) = self.unchecked.search() {
            sends.extend(tracked.sends);
            self.unchecked.add_page(search, sends, None);
        }
        self.set_mode(Mode::Journaled);
        tracked.completions
    }
}
