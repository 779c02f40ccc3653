//! Loads messages from sealed slot files into the wheel, in due order, as far as the near memory
//! budget allows. Messages due within seconds are loaded regardless of the budget, up to their
//! lane's share.

use std::collections::HashMap;
use std::sync::Arc;

use super::backlog::DiskBacklog;
use super::catalog::Catalog;
use super::index_entry::OrdinalEntries;
use super::merge_iterator::MergeIterator;
use super::slot_index::CHUNK_ENTRIES;
use crate::clock::EpochMs;
use crate::store::context::StoreContext;
use crate::store::message::{Due, Home, LaneKey, Lsn, Place};

/// Messages due within this time are loaded even if the budget is exhausted.
const URGENT_WITHIN_MS: i64 = 3_000;
/// Maximum number of entries loaded per step.
const MAX_ENTRIES_PER_STEP: u64 = 64 << 10;

/// Tracks how far the slot files have been loaded.
pub(super) struct WheelLoader {
    ctx: Arc<StoreContext>,
    unscanned: MergeIterator,
    /// Messages before this key are in memory or in the backlog, unless still in `unscanned`.
    scanned_to: Place,
    pub(super) backlog: DiskBacklog,
    /// When the first message that did not fit into the budget must be loaded anyway.
    deadline: Option<EpochMs>,
}

// === impl WheelLoader ===

impl WheelLoader {
    pub(super) fn new(ctx: Arc<StoreContext>) -> Self {
        let backlog = DiskBacklog::new(Arc::clone(&ctx));
        let scanned_to = (EpochMs::MIN, Lsn(0));
        Self { ctx, unscanned: MergeIterator::default(), scanned_to, backlog, deadline: None }
    }

    /// Records that the lane's messages at and after `from` wait on disk.
    pub(super) fn lower_stop(&mut self, lane: &LaneKey, from: Place) {
        self.scanned_to = self.scanned_to.max(key_after(from));
        self.backlog.lower_stop(lane, from);
    }

    /// Adds a sealed file.
    pub(super) fn add_file(&mut self, catalog: &Catalog, number: u32) {
        if let Some(state) = catalog.get(number) {
            self.unscanned.add(number, (EpochMs::MIN, Lsn(0)), state.slot.start_ms);
        }
    }

    /// Returns when [`WheelLoader::run`] must be called even without a notification.
    pub(super) fn deadline(&self) -> Option<EpochMs> {
        self.deadline
    }

    /// Returns the key of the first message not yet scanned.
    pub(super) fn next_unscanned(&mut self, catalog: &mut Catalog) -> Option<Place> {
        self.unscanned.first(catalog)
    }

    /// Loads as many messages as fit. Backlogged lanes are refilled only if `refill` is set.
    pub(super) fn run(&mut self, catalog: &mut Catalog, near: EpochMs, refill: bool) {
        let mut wants_wakeup = false;
        loop {
            // Request the wakeup before loading, so that no completion in between is missed.
            wants_wakeup |= !self.backlog.is_empty();
            if wants_wakeup {
                self.ctx.inbox.request_memory_wakeup();
            }
            if refill {
                self.refill(catalog);
            }
            self.load_unscanned(catalog, near);
            if wants_wakeup || self.backlog.is_empty() {
                return;
            }
        }
    }

    /// Loads messages that have not been scanned yet.
    fn load_unscanned(&mut self, catalog: &mut Catalog, near: EpochMs) {
        self.deadline = None;
        while let Some((due_ms, _)) = self.unscanned.first(catalog).filter(|first| first.0 < near) {
            let now = self.ctx.clock.wall_ms();
            let capacity = self.ctx.counts.load_capacity();
            let urgent_until = now.saturating_add(URGENT_WITHIN_MS);
            if capacity == 0 && due_ms > urgent_until {
                self.deadline = Some(due_ms - URGENT_WITHIN_MS);
                self.ctx.inbox.request_memory_wakeup();
                return;
            }
            let end = if capacity == 0 { near.min(urgent_until.saturating_add(1)) } else { near };
            let count = usize::try_from(capacity.clamp(CHUNK_ENTRIES, MAX_ENTRIES_PER_STEP))
                .unwrap_or(usize::MAX);
            let Some((number, taken)) = self.unscanned.take(catalog, (end, Lsn(0)), count) else {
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
            for (lane, key) in load_entries(&self.ctx, catalog, number, taken, &quota) {
                self.backlog.lower_stop(&lane, key);
            }
        }
    }

    /// Loads the backlog of lanes that have capacity again.
    fn refill(&mut self, catalog: &mut Catalog) {
        let (mut ready, Some(from)) = self.backlog.lanes_to_refill() else { return };
        let mut scanned = MergeIterator::default();
        for number in catalog.sealed_files() {
            if let Some(state) = catalog.get(number).filter(|state| state.slot.end_ms() > from.0) {
                scanned.add(number, from, state.slot.start_ms);
            }
        }
        while !ready.is_empty()
            && let Some((number, taken)) =
                scanned.take(catalog, self.scanned_to, CHUNK_ENTRIES as usize)
        {
            let quota = |lane: &LaneKey, _: EpochMs| match ready.contains(lane) {
                true => self.backlog.lane_capacity(lane),
                false => 0,
            };
            for (lane, key) in load_entries(&self.ctx, catalog, number, taken, &quota) {
                if ready.remove(&lane) {
                    self.backlog.advance_stop(&lane, key);
                }
            }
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
    ctx: &StoreContext,
    catalog: &mut Catalog,
    number: u32,
    mut taken: OrdinalEntries,
    quota: &dyn Fn(&LaneKey, EpochMs) -> u64,
) -> HashMap<LaneKey, Place> {
    let Some(sealed) = catalog.sealed_file(number) else {
        return HashMap::new();
    };
    // Another scan may have loaded some of them already.
    taken.retain(|(ordinal, _)| !sealed.is_loaded(*ordinal));
    let mut dues = Vec::with_capacity(taken.len());
    let mut ordinals = Vec::with_capacity(taken.len());
    let mut deferred = HashMap::new();
    let lanes = sealed.index.lanes.lanes();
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
        let lane = ctx.lanes.acquire_loaded(key, to_load.len() as u64);
        ordinals.extend(to_load.iter().map(|(ordinal, _)| *ordinal));
        dues.extend(to_load.iter().map(|(_, entry)| Due {
            due_ms: entry.due_ms,
            lsn: entry.lsn,
            len: entry.len,
            lane,
            home: Home::slot(number, entry.offset_units),
        }));
    }
    sealed.mark_loaded(ordinals);
    ctx.counts.record_loaded(dues.len() as u64);
    ctx.timer.insert(dues);
    deferred
}
