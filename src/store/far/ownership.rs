//! Records which messages the far levels own. Requests, the loader and the far thread share it.
//!
//! A request takes a message by adding it to a set of withdrawn messages. The far thread ignores
//! that set, and goes on copying, sealing, splitting or compacting the record. The loader skips it.
//! The message leaves the set when the far thread has recorded its completion, between two jobs.
//!
//! No lock here is held during disk I/O. The state is locked before the store's queues and the
//! journal's outbox. A withdrawal's callback runs under that lock, so it must not withdraw.

mod withdraw;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use super::checkpoint::{Checkpoint, FileState};
use super::early_completions::EarlyCompletions;
use super::files_by_time::FilesByTime;
use super::index_entry::OrdinalEntries;
use super::purged::Purged;
use super::sealed_slot::SealedSlot;
use crate::clock::EpochMs;
use crate::store::context::StoreContext;
use crate::store::level::{TEN_MINUTES, UncopiedMessage};
use crate::store::message::{Due, Lsn, Place};
use crate::store::queues::to_far::FarUpdates;

/// Bulk changes release the locks after this many messages, because requests need them too.
const MESSAGES_PER_LOCK: usize = 1_024;

pub(crate) struct FarOwnership {
    pub(in crate::store) ctx: Arc<StoreContext>,
    state: Mutex<State>,
    pub(super) completions: EarlyCompletions,
    pub(super) purged: Purged,
}

#[derive(Default)]
struct State {
    files: Arc<CommittedFiles>,
    /// The messages that have left the inbox and are in no checkpoint yet, sorted.
    copying: Vec<Lsn>,
    /// The withdrawn messages among `copying`. They count as being in memory.
    withdrawn_copying: BTreeSet<Place>,
    /// The withdrawn messages in slot files.
    withdrawn: BTreeSet<Place>,
}

/// The slot files as of one checkpoint.
#[derive(Default)]
pub(super) struct CommittedFiles {
    pub(super) by_time: FilesByTime,
    pub(super) sealed: BTreeMap<u32, Arc<SealedSlot>>,
    set_aside: Vec<FileState>,
    /// The messages that are only in the timerlog, sorted. Most were cancelled before a cycle.
    retained: Vec<Lsn>,
}

impl FarOwnership {
    pub(in crate::store) fn new(ctx: Arc<StoreContext>) -> Self {
        Self {
            ctx,
            state: Mutex::default(),
            completions: EarlyCompletions::default(),
            purged: Purged::default(),
        }
    }

    pub(super) fn files(&self) -> Arc<CommittedFiles> {
        Arc::clone(&self.state.lock().files)
    }

    /// Up to `limit` durably completed records that are due in the ten minutes from `start_ms`.
    pub(crate) fn completed_from(&self, start_ms: EpochMs, limit: usize) -> Vec<Lsn> {
        let due_in = |file: &FileState| {
            self.completions.due_in(file.number, start_ms..start_ms + TEN_MINUTES, limit)
        };
        self.files().by_time.covering(start_ms).flat_map(due_in).take(limit).collect()
    }

    // === Called by the far thread ===

    pub(super) fn add_recovered(&self, uncopied: &[UncopiedMessage]) {
        self.state.lock().copying.extend(uncopied.iter().map(UncopiedMessage::lsn));
    }

    /// Empties the inbox. A request finds each message either there or here.
    pub(super) fn take_inbox(&self) -> FarUpdates {
        let mut state = self.state.lock();
        let updates = self.ctx.inbox.take();
        state.copying.extend(updates.uncopied().map(|message| message.lsn()));
        updates
    }

    /// Moves the selected messages from `uncopied` to the wheel, unless they are withdrawn. Returns
    /// their positions.
    pub(super) fn move_to_wheel(
        &self,
        uncopied: &mut Vec<UncopiedMessage>,
        select: impl Fn(&Due) -> bool,
    ) -> Vec<Lsn> {
        let mut state = self.state.lock();
        let is_moved = |it: &mut UncopiedMessage| {
            select(&it.due) && !state.withdrawn_copying.contains(&(it.due.due_ms, it.lsn()))
        };
        let dues: Vec<_> = uncopied.extract_if(.., is_moved).map(|it| it.due).collect();
        state.copying = uncopied.iter().map(UncopiedMessage::lsn).collect();
        let moved = dues.iter().map(|due| due.lsn).collect();
        self.ctx.timer.insert(dues);
        moved
    }

    /// Drops withdrawn messages that have completed before they could be copied.
    pub(super) fn drop_uncopied(&self, completed: &BTreeSet<Lsn>) {
        let mut state = self.state.lock();
        state.copying.retain(|lsn| !completed.contains(lsn));
        state.withdrawn_copying.retain(|(_, lsn)| !completed.contains(lsn));
    }

    /// Switches to a checkpoint. The messages before its position are now in slot files.
    pub(super) fn publish(&self, checkpoint: &Checkpoint, sealed: BTreeMap<u32, Arc<SealedSlot>>) {
        let files = Arc::new(CommittedFiles {
            by_time: FilesByTime::new(checkpoint.files.iter()),
            sealed,
            set_aside: checkpoint.set_aside.clone(),
            retained: checkpoint.retained.clone(),
        });
        let state = &mut *self.state.lock();
        state.files = files;
        let copied = state.copying.partition_point(|lsn| *lsn < checkpoint.position);
        state.copying = state.copying.split_off(copied);
        let is_copied = |(_, lsn): &Place| *lsn < checkpoint.position;
        let withdrawn: Vec<_> = state.withdrawn_copying.extract_if(.., is_copied).collect();
        assert!(withdrawn.len() <= copied, "a withdrawn message is not among those being copied");
        self.ctx.counts.record_unloaded((copied - withdrawn.len()) as u64);
        state.withdrawn.extend(withdrawn);
    }

    /// Records each durable completion for every file that covers its due time. The actual file is
    /// resolved later, in bulk.
    pub(super) fn record_completions(&self, completions: &[Place]) {
        let files = self.files();
        for chunk in completions.chunks(MESSAGES_PER_LOCK) {
            for place in chunk {
                for file in files.by_time.covering(place.0) {
                    self.completions.record(file.number, *place);
                }
            }
            let mut state = self.state.lock();
            for place in chunk {
                state.withdrawn.remove(place);
            }
        }
    }

    /// Sets the number of pending messages that are only on disk. `in_unsealed` includes the
    /// withdrawn ones.
    pub(super) fn recount(&self, in_unsealed: u64) {
        let state = self.state.lock();
        let in_sealed: u64 = state.files.sealed.values().map(|it| it.count_unloaded()).sum();
        let withdrawn = state.withdrawn.len() as u64;
        self.ctx.counts.set_far((in_unsealed + in_sealed).saturating_sub(withdrawn));
    }

    // === Called by the loader ===

    /// Keeps the entries that the far levels own. Only the loader withdraws from a sealed file, so
    /// the result stays valid until it does.
    pub(super) fn retain_owned(&self, file: &SealedSlot, entries: &mut OrdinalEntries) {
        let state = self.state.lock();
        // A completion passes through these three places in this order.
        entries.retain(|(_, entry)| !state.withdrawn.contains(&entry.key()));
        drop(state);
        entries.retain(|(_, entry)| !self.completions.contains(file.number(), entry.key()));
        file.retain_unloaded(entries);
    }

    /// Passes messages to the wheel.
    pub(super) fn load(&self, file: &SealedSlot, ordinals: &[u64], dues: Vec<Due>) {
        let _excludes_recount = self.state.lock();
        file.set_loaded(ordinals, true);
        self.ctx.counts.record_loaded(ordinals.len() as u64);
        self.ctx.timer.insert(dues);
    }

    /// Takes spilled messages back.
    pub(super) fn unload(&self, file: &SealedSlot, ordinals: &[u64]) {
        let _excludes_recount = self.state.lock();
        file.set_loaded(ordinals, false);
        self.ctx.counts.record_unloaded(ordinals.len() as u64);
    }
}
