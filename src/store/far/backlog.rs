//! Lanes that have had their share of memory: what is overdue for a broker that takes nothing, or more
//! than it takes, waits in the files until the lane has room again.

use std::collections::HashMap;
use std::sync::Arc;

use super::Parts;
use crate::metrics::Metrics;
use crate::store::counts::Counts;
use crate::store::message::{LaneKey, Place};
use crate::store::near::lane_ids::Lanes;
use crate::store::near::order_gate::Notice;
use crate::store::queues::to_wheel::Timer;

/// Messages from files that a lane may have in memory while that is short.
const FEW: u64 = 256;

/// See the module.
pub(super) struct Backlog {
    lanes: Arc<Lanes>,
    counts: Arc<Counts>,
    timer: Arc<Timer>,
    metrics: Metrics,
    /// The first message of each that waits.
    from: HashMap<LaneKey, Place>,
}

// === impl Backlog ===

impl Backlog {
    pub(super) fn new(parts: &Parts) -> Self {
        Self {
            lanes: Arc::clone(&parts.lanes),
            counts: Arc::clone(&parts.counts),
            timer: Arc::clone(&parts.timer),
            metrics: parts.metrics.clone(),
            from: HashMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.from.is_empty()
    }

    pub(super) fn contains(&self, lane: &LaneKey) -> bool {
        self.from.contains_key(lane)
    }

    /// How many messages may be taken in for a lane that is overdue. A quarter of the budget is for
    /// all of them, in equal shares.
    pub(super) fn room(&self, lane: &LaneKey) -> u64 {
        self.room_of_each().saturating_sub(self.lanes.fed(lane))
    }

    /// Messages that each overdue lane may have in memory.
    pub(super) fn share(&self) -> u64 {
        let lanes = (self.lanes.len() + self.from.len()).max(1) as u64;
        (self.counts.limit / 4 / lanes).max(1)
    }

    fn room_of_each(&self) -> u64 {
        if self.counts.is_tight() { self.share().min(FEW) } else { self.share() }
    }

    /// From `place` on the lane's messages wait.
    pub(super) fn hold_back(&mut self, lane: &LaneKey, place: Place) {
        match self.from.get_mut(lane) {
            Some(from) if *from <= place => return,
            Some(from) => *from = place,
            None => drop(self.from.insert(lane.clone(), place)),
        }
        self.tell(lane);
    }

    /// What waited before `place` has been taken in.
    pub(super) fn put_off(&mut self, lane: &LaneKey, place: Place) {
        self.from.insert(lane.clone(), place);
        self.tell(lane);
    }

    /// Nothing of the lane waits.
    pub(super) fn release(&mut self, lane: &LaneKey) {
        self.from.remove(lane);
        self.tell(lane);
    }

    /// Says from where on the lane waits.
    pub(super) fn tell(&self, lane: &LaneKey) {
        self.metrics.store_backlog_lanes.set(self.from.len() as i64);
        self.timer.tell(Notice::Stop(lane.clone(), self.from.get(lane).copied()));
    }

    /// The lanes that have used up half of their share, and the first message of them that waits.
    pub(super) fn with_room(&self) -> (Vec<LaneKey>, Option<Place>) {
        let room = self.room_of_each();
        let ready = self.from.iter().filter(|(lane, _)| self.lanes.fed(lane) <= room / 2);
        let (mut lanes, mut first) = (Vec::new(), None);
        for (lane, place) in ready {
            lanes.push(lane.clone());
            first = Some(first.map_or(*place, |first: Place| first.min(*place)));
        }
        (lanes, first)
    }
}
