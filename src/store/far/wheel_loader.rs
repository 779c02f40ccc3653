//! Loads messages from sealed slot files into the wheel, in due order, as far as the near memory
//! budget allows. Messages due within seconds are loaded regardless of the budget, up to their
//! lane's share.

use std::collections::{HashMap, HashSet};

use super::Parts;
use super::backlog::Backlog;
use super::catalog::Catalog;
use super::index_entry::Numbered;
use super::merge_iterator::Merge;
use super::slot_index::CHUNK;
use crate::clock::EpochMs;
use crate::store::message::{Due, Home, LaneKey, Lsn, Place};

/// Messages due within this time are loaded even if the budget is exhausted.
const AT_ONCE_MS: i64 = 3_000;
/// Maximum number of entries loaded per step.
const MOST: u64 = 64 << 10;

/// Tracks how far the slot files have been loaded.
pub(super) struct Feed {
    ahead: Merge,
    /// Messages before this key are in memory or in the backlog, unless still in `unscanned`.
    reached: Place,
    backlog: Backlog,
    /// When the first message that did not fit into the budget must be loaded anyway.
    waits_until: Option<EpochMs>,
}

// === impl WheelLoader ===

impl Feed {
    pub(super) fn new(backlog: Backlog) -> Self {
        let reached = (EpochMs::MIN, Lsn(0));
        Self { ahead: Merge::default(), reached, backlog, waits_until: None }
    }

    /// See [`DiskBacklog::share`].
    pub(super) fn share(&self) -> u64 {
        self.backlog.share()
    }

    /// Records that the lane's messages at and after `from` wait on disk.
    pub(super) fn hold_back(&mut self, lane: &LaneKey, from: Place) {
        self.reached = self.reached.max(behind(from));
        self.backlog.hold_back(lane, from);
    }

    /// See [`DiskBacklog::publish_stop`].
    pub(super) fn tell(&self, lane: &LaneKey) {
        self.backlog.tell(lane);
    }

    /// Adds all files that were already sealed at startup.
    pub(super) fn start(&mut self, catalog: &Catalog) {
        for number in catalog.closed() {
            self.open(catalog, number);
        }
    }

    /// Adds a sealed file.
    pub(super) fn open(&mut self, catalog: &Catalog, number: u32) {
        if let Some(state) = catalog.get(number) {
            self.ahead.add(number, (EpochMs::MIN, Lsn(0)), state.slot.start_ms);
        }
    }

    /// Returns when [`WheelLoader::run`] must be called even without a notification.
    pub(super) fn next_ms(&self) -> Option<EpochMs> {
        self.waits_until
    }

    /// Returns the key of the first message not yet scanned.
    pub(super) fn next_ahead(&mut self, catalog: &mut Catalog) -> Option<Place> {
        self.ahead.first(catalog)
    }

    /// Loads as many messages as fit. Backlogged lanes are refilled only if `refill` is set.
    pub(super) fn run(
        &mut self,
        parts: &Parts,
        catalog: &mut Catalog,
        near: EpochMs,
        refills: bool,
    ) {
        let mut watches = false;
        loop {
            // Request the wakeup before loading, so that no completion in between is missed.
            watches |= !self.backlog.is_empty();
            if watches {
                parts.inbox.starve();
            }
            if refills {
                self.refill(parts, catalog);
            }
            self.go_ahead(parts, catalog, near);
            if watches || self.backlog.is_empty() {
                return;
            }
        }
    }

    /// Loads messages that have not been scanned yet.
    fn go_ahead(&mut self, parts: &Parts, catalog: &mut Catalog, near: EpochMs) {
        self.waits_until = None;
        while let Some((due_ms, _)) = self.ahead.first(catalog).filter(|first| first.0 < near) {
            let now = parts.clock.wall_ms();
            let room = parts.counts.room_to_feed();
            let at_once = now.saturating_add(AT_ONCE_MS);
            if room == 0 && due_ms > at_once {
                self.waits_until = Some(due_ms - AT_ONCE_MS);
                parts.inbox.starve();
                return;
            }
            let end = if room == 0 { near.min(at_once.saturating_add(1)) } else { near };
            let count = usize::try_from(room.clamp(CHUNK, MOST)).unwrap_or(usize::MAX);
            let Some((number, taken)) = self.ahead.take(catalog, (end, Lsn(0)), count) else {
                return;
            };
            if let Some((_, last)) = taken.last() {
                self.reached = self.reached.max(behind(last.key()));
            }
            let backlog = &self.backlog;
            let may = |lane: &LaneKey, due_ms: EpochMs| match () {
                () if backlog.contains(lane) => 0,
                () if room > 0 && due_ms > now => u64::MAX,
                () => backlog.room(lane),
            };
            for (lane, key) in hand_over(parts, catalog, number, taken, &may) {
                self.backlog.hold_back(&lane, key);
            }
        }
    }

    /// Loads the backlog of lanes that have capacity again.
    fn refill(&mut self, parts: &Parts, catalog: &mut Catalog) {
        let (lanes, Some(from)) = self.backlog.with_room() else {
            return;
        };
        let mut ready: HashSet<LaneKey> = lanes.into_iter().collect();
        let mut behind = Merge::default();
        for number in catalog.closed() {
            if let Some(state) = catalog.get(number).filter(|state| state.slot.end_ms() > from.0) {
                behind.add(number, from, state.slot.start_ms);
            }
        }
        while !ready.is_empty()
            && let Some((number, taken)) = behind.take(catalog, self.reached, CHUNK as usize)
        {
            let may = |lane: &LaneKey, _: EpochMs| match ready.contains(lane) {
                true => self.backlog.room(lane),
                false => 0,
            };
            for (lane, key) in hand_over(parts, catalog, number, taken, &may) {
                if ready.remove(&lane) {
                    self.backlog.put_off(&lane, key);
                }
            }
        }
        for lane in ready {
            self.backlog.release(&lane);
        }
    }
}

fn behind((due_ms, lsn): Place) -> Place {
    (due_ms, Lsn(lsn.0 + 1))
}

/// Inserts messages into the wheel, up to the `quota` of each lane. Returns the first message of
/// each lane that stays on disk.
fn hand_over(
    parts: &Parts,
    catalog: &mut Catalog,
    number: u32,
    mut taken: Numbered,
    may: &dyn Fn(&LaneKey, EpochMs) -> u64,
) -> HashMap<LaneKey, Place> {
    let Some(closed) = catalog.closed_file(number) else {
        return HashMap::new();
    };
    // Another scan may have loaded some of them already.
    taken.retain(|(ordinal, _)| !closed.is_out(*ordinal));
    let mut dues = Vec::with_capacity(taken.len());
    let mut ordinals = Vec::with_capacity(taken.len());
    let mut stay = HashMap::new();
    let lanes = closed.sorted.lanes.lanes();
    for run in taken.chunk_by(|(_, a), (_, b)| a.lane == b.lane) {
        let Some((_, first)) = run.first() else { continue };
        let Some(key) = lanes.get(first.lane as usize) else { continue };
        let room = match stay.contains_key(key) {
            true => 0,
            false => usize::try_from(may(key, first.due_ms)).unwrap_or(usize::MAX),
        };
        let (goes, stays) = run.split_at(room.min(run.len()));
        if let Some((_, first)) = stays.first() {
            stay.entry(key.clone()).or_insert(first.key());
        }
        if goes.is_empty() {
            continue;
        }
        let lane = parts.lanes.take_fed(key, goes.len() as u64);
        ordinals.extend(goes.iter().map(|(ordinal, _)| *ordinal));
        dues.extend(goes.iter().map(|(_, entry)| Due {
            due_ms: entry.due_ms,
            lsn: entry.lsn,
            len: entry.len,
            lane,
            home: Home::slot(number, entry.at),
        }));
    }
    closed.take_out(ordinals);
    parts.counts.taken_in(dues.len() as u64);
    parts.timer.insert(dues);
    stay
}
