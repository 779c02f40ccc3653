//! Takes messages from the files that the near boundary has reached into the wheel, in due order: as
//! many as the budget of the near level allows, and always those that are due within seconds, up to
//! the share of their lane.

use std::collections::{HashMap, HashSet};

use super::Parts;
use super::backlog::Backlog;
use super::catalog::Catalog;
use super::index_entry::Numbered;
use super::merge_iterator::Merge;
use super::slot_index::CHUNK;
use crate::clock::EpochMs;
use crate::store::message::{Due, Home, LaneKey, Lsn, Place};

/// What is due within this is taken in though the budget is used up.
const AT_ONCE_MS: i64 = 3_000;
/// Taken in with one look.
const MOST: u64 = 64 << 10;

/// How far the files have been taken in.
pub(super) struct Feed {
    ahead: Merge,
    /// Whatever comes before this is in memory or waits in the backlog, unless it is still ahead.
    reached: Place,
    backlog: Backlog,
    /// When something must be taken in that had no room.
    waits_until: Option<EpochMs>,
}

// === impl Feed ===

impl Feed {
    /// Nothing is taken in yet.
    pub(super) fn new(backlog: Backlog) -> Self {
        let reached = (EpochMs::MIN, Lsn(0));
        Self { ahead: Merge::default(), reached, backlog, waits_until: None }
    }

    /// See [`Backlog::share`].
    pub(super) fn share(&self) -> u64 {
        self.backlog.share()
    }

    /// A message of the lane waits, and so does what is behind it.
    pub(super) fn hold_back(&mut self, lane: &LaneKey, from: Place) {
        self.reached = self.reached.max(behind(from));
        self.backlog.hold_back(lane, from);
    }

    /// Says anew from where on the lane waits.
    pub(super) fn tell(&self, lane: &LaneKey) {
        self.backlog.tell(lane);
    }

    /// Begins with every file that was closed before the start.
    pub(super) fn start(&mut self, catalog: &Catalog) {
        for number in catalog.closed() {
            self.open(catalog, number);
        }
    }

    /// Adds a file that has just been closed.
    pub(super) fn open(&mut self, catalog: &Catalog, number: u32) {
        if let Some(state) = catalog.get(number) {
            self.ahead.add(number, (EpochMs::MIN, Lsn(0)), state.slot.start_ms);
        }
    }

    /// When [`Feed::run`] has something to do that nothing else tells.
    pub(super) fn next_ms(&self) -> Option<EpochMs> {
        self.waits_until
    }

    /// What comes next of what no look has come to yet.
    pub(super) fn next_ahead(&mut self, catalog: &mut Catalog) -> Option<Place> {
        self.ahead.first(catalog)
    }

    /// Takes in what there is room for; of lanes that wait, only if `refills`.
    pub(super) fn run(
        &mut self,
        parts: &Parts,
        catalog: &mut Catalog,
        near: EpochMs,
        refills: bool,
    ) {
        let mut watches = false;
        loop {
            // Before the look: an end between the two rings.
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

    /// Takes in what no look has come to yet.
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

    /// Takes in what waits of lanes that have room again.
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

/// Gives messages to the wheel, of each lane as many as `may` says; returns the first of each lane that
/// had to stay.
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
    // Another look may have been first.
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
