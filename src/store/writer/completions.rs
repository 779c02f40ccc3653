//! Writes COMPLETE records. A cancel record and its completion are in the same one, so that a crash
//! keeps both or neither.

use std::io;

use super::Writer;
use crate::store::cancel_record::{CANCEL_RECORD_LEN, CancelRecord};
use crate::store::log::record::{MAX_COMPLETIONS, complete_len};
use crate::store::log::timerlog::Timerlog;
use crate::store::message::Due;
use crate::store::queues::to_writer::QueuedCancel;

/// One entry of a COMPLETE record.
#[derive(Debug)]
pub(in crate::store) struct UnwrittenCompletion {
    due: Option<Due>,
    cancel: Option<CancelRecord>,
}

impl Writer {
    pub(super) fn queue_completions(&mut self, delivered: Vec<Due>, cancels: Vec<QueuedCancel>) {
        let delivered = delivered.into_iter().map(|due| (Some(due), None));
        let cancels = cancels.into_iter().map(|cancel| (cancel.due, Some(cancel.record)));
        for (due, cancel) in delivered.chain(cancels) {
            let due = due.map(|due| self.untrack(due));
            self.completions.push(UnwrittenCompletion { due, cancel });
        }
    }

    /// Drops the message's loaded count and relocation. Returns it with its current location.
    pub(super) fn untrack(&self, due: Due) -> Due {
        if !due.home.is_log() {
            self.ctx.lanes.decrement_loaded(due.lane);
        }
        self.ctx.relocations.take(due)
    }

    /// Adds the completions to the batch. On a full disk they wait for the next iteration.
    pub(super) fn add_completions(&mut self) -> io::Result<()> {
        while !self.completions.is_empty() {
            let count = self.completions.len().min(self.max_complete_entries());
            let entries = &self.completions[..count];
            let dues: Vec<_> = entries.iter().filter_map(|entry| entry.due).collect();
            let cancels: Vec<_> = entries.iter().filter_map(|entry| entry.cancel).collect();
            let Some(lsn) = self.log.add_complete(&dues, &cancels) else {
                self.commit(Vec::new())?;
                if let Some(full) = self.rotate(Timerlog::rotate_for_control)? {
                    self.ctx.space.set_exhaustion(Some(full));
                    return Ok(());
                }
                continue;
            };
            self.completions.drain(..count);
            if !cancels.is_empty() {
                self.ctx.inbox.cancels.add(cancels.into_iter().map(|record| (lsn, record)));
            }
            self.far_completions.extend(dues.iter().filter(|due| self.log.concerns_far(**due)));
            self.release(&dues);
        }
        Ok(())
    }

    /// Counts the queued completions without writing them, after the store has failed.
    pub(super) fn discard_completions(&mut self) {
        let dues: Vec<_> = self.completions.drain(..).filter_map(|entry| entry.due).collect();
        self.release(&dues);
    }

    /// Removes completed messages from the counts.
    fn release(&self, dues: &[Due]) {
        for due in dues {
            self.decrement_topic_count(*due);
        }
        for due in dues {
            self.ctx.lanes.release(due.lane, 1);
            self.ctx.counts.record_completion();
        }
        self.ctx.loader.memory_released();
    }

    /// Must be called before the message's lane id is released.
    pub(super) fn decrement_topic_count(&self, due: Due) {
        if let Some(lane) = self.ctx.lanes.get(due.lane) {
            self.ctx.counts.by_topic.add(&lane.topic, [due.due_ms].into_iter(), -1);
        }
    }

    /// The number of entries that are certain to fit one COMPLETE record in an empty segment.
    fn max_complete_entries(&self) -> usize {
        let max_bytes = usize::try_from(self.ctx.dir.format.largest_record()).unwrap_or(usize::MAX);
        let entries = max_bytes.saturating_sub(complete_len(0, 0)) / (16 + CANCEL_RECORD_LEN);
        entries.clamp(1, MAX_COMPLETIONS)
    }
}
