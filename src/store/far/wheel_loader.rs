//! Loads messages from sealed slot files into the wheel, in due order, as far as the near memory
//! budget allows. Messages due within seconds are loaded regardless of the budget, up to their
//! lane's share.
//!
//! The loader has its own thread, so that no delivery waits for a write of the far thread.

mod spill;

use std::collections::HashMap;
use std::sync::Arc;

use super::backlog::DiskBacklog;
use super::index_entry::OrdinalEntries;
use super::merge_iterator::MergeIterator;
use super::ownership::FarOwnership;
use super::sealed_slot::SealedSlot;
use super::slot_index::CHUNK_ENTRIES;
use super::wait_for_descriptors;
use crate::clock::EpochMs;
use crate::store::context::StoreContext;
use crate::store::message::{Due, Home, LaneKey, Lsn, Place};
use crate::store::near::order_gate::Notice;

/// Messages due within this time are loaded even if the budget is exhausted.
const URGENT_WITHIN_MS: i64 = 3_000;
/// Withdrawals are handled after each step.
const ENTRIES_PER_STEP: usize = CHUNK_ENTRIES as usize;
const FIRST_PLACE: Place = (EpochMs::MIN, Lsn(0));

/// State of the loader thread.
pub(in crate::store) struct WheelLoader {
    ctx: Arc<StoreContext>,
    ownership: Arc<FarOwnership>,
    unscanned: MergeIterator,
    /// Messages before this key are in memory or in the backlog, unless still in `unscanned`.
    scanned_to: Place,
    /// The loader knows every file with messages due before this time.
    sealed_until: EpochMs,
    /// The last value sent as [`Notice::Horizon`].
    horizon: EpochMs,
    backlog: DiskBacklog,
    /// Whether a spill request to the dispatcher is in flight.
    is_spilling: bool,
    /// When the first message that did not fit into the budget must be loaded anyway.
    deadline: Option<EpochMs>,
}

// === impl WheelLoader ===

impl WheelLoader {
    /// Loads the files that are already sealed. The wheel must release nothing until this returns,
    /// so that overdue messages from all levels are delivered in due order.
    pub(in crate::store) fn start(ownership: Arc<FarOwnership>) -> Self {
        let mut loader = Self {
            ctx: Arc::clone(&ownership.ctx),
            backlog: DiskBacklog::new(Arc::clone(&ownership.ctx)),
            ownership,
            unscanned: MergeIterator::default(),
            scanned_to: FIRST_PLACE,
            sealed_until: EpochMs::MIN,
            horizon: EpochMs::MAX,
            is_spilling: false,
            deadline: None,
        };
        loader.handle_inbox();
        loader
    }

    pub(in crate::store) fn run(mut self) {
        let _wait = wait_for_descriptors(&self.ctx.queue);
        while self.handle_inbox() {
            self.ctx.loader.wait(self.deadline);
        }
    }

    /// Returns `false` at shutdown.
    fn handle_inbox(&mut self) -> bool {
        let work = self.ctx.loader.take();
        if work.stopped {
            return false;
        }
        let files = self.ownership.files();
        for file in work.files.iter().filter_map(|number| files.sealed.get(number)) {
            self.unscanned.add(Arc::clone(file), FIRST_PLACE);
        }
        self.sealed_until = work.sealed_until.unwrap_or(self.sealed_until);
        if let Some(dues) = work.spilled {
            self.finish_spill(dues);
        }
        self.handle_withdrawals();
        if work.should_spill && !self.is_spilling {
            self.begin_spill();
        }
        self.load();
        let next_ms = self.unscanned.first().map_or(EpochMs::MAX, |(due_ms, _)| due_ms);
        let horizon = next_ms.min(self.sealed_until);
        if std::mem::replace(&mut self.horizon, horizon) != horizon {
            self.ctx.timer.notify(Notice::Horizon(horizon));
        }
        true
    }

    fn handle_withdrawals(&self) {
        // A withdrawal would miss a message that is on its way back from the dispatcher.
        if !self.is_spilling {
            for withdrawal in self.ctx.loader.take_withdrawals() {
                self.ownership.withdraw_from_sealed(withdrawal);
            }
        }
    }

    /// Loads as many messages as fit.
    fn load(&mut self) {
        let mut wants_wakeup = false;
        loop {
            // Request the wakeup before loading, so that no completion in between is missed.
            wants_wakeup |= !self.backlog.is_empty();
            if wants_wakeup {
                self.ctx.loader.request_memory_wakeup();
            }
            // A lane's stop must not advance while a spill may lower it.
            if !self.is_spilling {
                self.load_backlog();
            }
            self.load_unscanned();
            if wants_wakeup || self.backlog.is_empty() {
                return;
            }
        }
    }

    /// Loads messages that have not been scanned yet.
    fn load_unscanned(&mut self) {
        let near = self.sealed_until;
        self.deadline = None;
        while let Some((due_ms, _)) = self.unscanned.first().filter(|first| first.0 < near) {
            let now = self.ctx.clock.wall_ms();
            let capacity = self.ctx.counts.load_capacity();
            let urgent_until = now.saturating_add(URGENT_WITHIN_MS);
            if capacity == 0 && due_ms > urgent_until {
                self.deadline = Some(due_ms - URGENT_WITHIN_MS);
                self.ctx.loader.request_memory_wakeup();
                return;
            }
            let end = if capacity == 0 { near.min(urgent_until.saturating_add(1)) } else { near };
            let Some((file, taken)) = self.unscanned.take((end, Lsn(0)), ENTRIES_PER_STEP) else {
                return;
            };
            if let Some((_, last)) = taken.last() {
                self.scanned_to = self.scanned_to.max(key_after(last.key()));
            }
            let backlog = &self.backlog;
            let quota = |lane: &LaneKey, due_ms: EpochMs| match () {
                () if backlog.contains(lane) => 0,
                () if capacity > 0 && due_ms > now => u64::MAX,
                () => backlog.lane_capacity(lane),
            };
            for (lane, key) in load_entries(&self.ownership, &file, taken, &quota) {
                self.backlog.lower_stop(&lane, key);
            }
            self.handle_withdrawals();
        }
    }

    /// Loads the backlog of lanes that have capacity again.
    fn load_backlog(&mut self) {
        let (mut ready, Some(from)) = self.backlog.lanes_with_capacity() else { return };
        let mut scanned = MergeIterator::default();
        for file in self.ownership.files().sealed.values().filter(|it| it.slot().end_ms() > from.0)
        {
            scanned.add(Arc::clone(file), from);
        }
        while !ready.is_empty()
            && let Some((file, taken)) = scanned.take(self.scanned_to, ENTRIES_PER_STEP)
        {
            let quota = |lane: &LaneKey, _: EpochMs| match ready.contains(lane) {
                true => self.backlog.lane_capacity(lane),
                false => 0,
            };
            for (lane, key) in load_entries(&self.ownership, &file, taken, &quota) {
                if ready.remove(&lane) {
                    self.backlog.advance_stop(&lane, key);
                }
            }
            self.handle_withdrawals();
        }
        for lane in ready {
            self.backlog.clear_stop(&lane);
        }
    }
}

fn key_after((due_ms, lsn): Place) -> Place {
    (due_ms, Lsn(lsn.0 + 1))
}

/// Inserts messages into the wheel, up to the `quota` of each lane. Returns the first message of
/// each lane that stays on disk.
fn load_entries(
    ownership: &FarOwnership,
    file: &SealedSlot,
    mut taken: OrdinalEntries,
    quota: &dyn Fn(&LaneKey, EpochMs) -> u64,
) -> HashMap<LaneKey, Place> {
    ownership.retain_owned(file, &mut taken);
    let mut dues = Vec::with_capacity(taken.len());
    let mut ordinals = Vec::with_capacity(taken.len());
    let mut deferred = HashMap::new();
    let index = file.index();
    let lanes = index.lanes.lanes();
    for run in taken.chunk_by(|(_, a), (_, b)| a.lane == b.lane) {
        let Some((_, first)) = run.first() else { continue };
        let Some(key) = lanes.get(first.lane as usize) else { continue };
        let capacity = match deferred.contains_key(key) {
            true => 0,
            false => usize::try_from(quota(key, first.due_ms)).unwrap_or(usize::MAX),
        };
        let (to_load, to_defer) = run.split_at(capacity.min(run.len()));
        if let Some((_, first)) = to_defer.first() {
            deferred.entry(key.clone()).or_insert(first.key());
        }
        if to_load.is_empty() {
            continue;
        }
        let lane = ownership.ctx.lanes.acquire_loaded(key, to_load.len() as u64);
        ordinals.extend(to_load.iter().map(|(ordinal, _)| *ordinal));
        dues.extend(to_load.iter().map(|(_, entry)| Due {
            due_ms: entry.due_ms,
            lsn: entry.lsn,
            len: entry.len,
            lane,
            home: Home::slot(file.number(), entry.offset_units),
        }));
    }
    ownership.load(file, &ordinals, dues);
    deferred
}
