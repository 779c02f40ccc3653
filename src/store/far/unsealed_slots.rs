//! The state of the unsealed slot files, shared between the far thread and requests. It lets a
//! request withdraw a message on its own thread, without waiting for a checkpoint.

use std::collections::BTreeSet;

use super::checkpoint::Checkpoint;
use super::early_completions::EarlyCompletions;
use super::files_by_time::FilesByTime;
use super::purged::Purged;
use crate::clock::EpochMs;
use crate::store::counts::PendingCounts;
use crate::store::level::TEN_MINUTES;
use crate::store::message::{Due, Home, LaneKey, Lsn, Place};
use crate::store::near::lane_ids::LaneIds;
use crate::store::near::order_gate::Withdrawal;
use crate::store::queues::to_far::FarInbox;

/// Its lock is never held during disk I/O.
#[derive(Debug, Default)]
pub(crate) struct UnsealedSlots {
    /// Completions not yet applied to a completed set.
    pub(super) completions: EarlyCompletions,
    pub(super) purged: Purged,
    /// All files of the last checkpoint, including sealed and set-aside ones.
    pub(super) files: FilesByTime,
    /// The messages that are only in the timerlog, sorted.
    retained: Vec<Lsn>,
    /// The unsealed files that the far thread is not sealing, splitting or replacing.
    pub(super) shared: BTreeSet<u32>,
    /// Counts the withdrawals, so that a recount can subtract those that happen meanwhile.
    pub(super) withdrawals: u64,
}

impl UnsealedSlots {
    pub(super) fn set_checkpoint(&mut self, checkpoint: &Checkpoint, shared: BTreeSet<u32>) {
        self.files = FilesByTime::new(checkpoint.files.iter().chain(&checkpoint.set_aside));
        self.retained.clone_from(&checkpoint.retained);
        self.shared = shared;
    }

    /// The durably completed records that are due in the ten minutes from `start_ms`.
    pub(crate) fn completed_from(&self, start_ms: EpochMs) -> impl Iterator<Item = Lsn> {
        let files = self.files.covering(start_ms);
        files.flat_map(move |it| {
            self.completions.due_in(it.number, start_ms..start_ms + TEN_MINUTES)
        })
    }

    /// Returns the file of a pending message. `None`: only the far thread can decide.
    pub(crate) fn try_withdraw(
        &mut self,
        withdrawal: &Withdrawal,
        counts: &PendingCounts,
    ) -> Option<u32> {
        let key = withdrawal.place;
        let numbers = self.files.containing(key);
        let is_shared = numbers.iter().all(|number| self.shared.contains(number));
        if !is_shared || self.retained.binary_search(&key.1).is_ok() {
            return None;
        }
        let number = self.withdraw(&numbers, key, withdrawal.is_probe())?;
        if !withdrawal.is_probe() {
            // Under the lock, so that a recount sees both changes or neither.
            counts.record_loaded(1);
        }
        Some(number)
    }

    /// `numbers` are the unsealed files that may contain the message. Returns one of them, unless
    /// the message has completed. A probe changes nothing.
    pub(super) fn withdraw(&mut self, numbers: &[u32], key: Place, is_probe: bool) -> Option<u32> {
        let last = *numbers.last()?;
        // A file that was created after the completion does not list it.
        let is_listed = numbers.iter().any(|number| self.completions.contains(*number, key));
        if is_listed || self.purged.contains(key) {
            return None;
        }
        if !is_probe {
            // Mark it in every candidate file; sealing reveals which one contains it.
            for number in numbers {
                self.completions.withdraw(*number, key);
            }
            self.withdrawals += 1;
        }
        Some(last)
    }
}

/// Replies to a request whose message is pending in this slot file.
pub(crate) fn grant_from_file(
    withdrawal: Withdrawal,
    number: u32,
    lanes: &LaneIds,
    inbox: &FarInbox,
) {
    if withdrawal.is_probe() {
        return withdrawal.reply_to_probe(true);
    }
    // Only the topic of its lane matters.
    let topic = withdrawal.topic.clone();
    let lane = LaneKey { broker: String::new(), topic, queue: 0, ordered: false };
    let lane = lanes.acquire_loaded(&lane, 1);
    let (due_ms, lsn) = withdrawal.place;
    inbox.grant(withdrawal, Due { due_ms, lsn, len: 0, lane, home: Home::slot(number, 0) });
}
