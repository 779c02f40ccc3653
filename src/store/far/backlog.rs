//! Limits the memory used by overdue messages. When a broker is unavailable or too slow, messages
//! beyond a lane's share stay in the slot files until the lane has capacity again.

use std::collections::HashMap;
use std::sync::Arc;

use super::Parts;
use crate::metrics::Metrics;
use crate::store::counts::Counts;
use crate::store::message::{LaneKey, Place};
use crate::store::near::lane_ids::Lanes;
use crate::store::near::order_gate::Notice;
use crate::store::queues::to_wheel::Timer;

/// Maximum number of messages loaded per lane while memory is low.
const FEW: u64 = 256;

/// The lanes that have overdue messages waiting on disk.
pub(super) struct Backlog {
    lanes: Arc<Lanes>,
    counts: Arc<Counts>,
    timer: Arc<Timer>,
    metrics: Metrics,
    /// The first message on disk of each such lane.
    from: HashMap<LaneKey, Place>,
}

// === impl DiskBacklog ===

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

    /// Returns how many more messages may be loaded for an overdue lane.
    pub(super) fn room(&self, lane: &LaneKey) -> u64 {
        self.room_of_each().saturating_sub(self.lanes.fed(lane))
    }

    /// Returns how many messages each overdue lane may have in memory: an equal share of a quarter
    /// of the budget.
    pub(super) fn share(&self) -> u64 {
        let lanes = (self.lanes.len() + self.from.len()).max(1) as u64;
        (self.counts.limit / 4 / lanes).max(1)
    }

    fn room_of_each(&self) -> u64 {
        if self.counts.is_tight() { self.share().min(FEW) } else { self.share() }
    }

    /// Records that the lane's messages from `key` onward wait on disk.
    pub(super) fn hold_back(&mut self, lane: &LaneKey, place: Place) {
        match self.from.get_mut(lane) {
            Some(from) if *from <= place => return,
            Some(from) => *from = place,
            None => drop(self.from.insert(lane.clone(), place)),
        }
        self.tell(lane);
    }

    /// Records that the lane's messages before `key` have been loaded.
    pub(super) fn put_off(&mut self, lane: &LaneKey, place: Place) {
        self.from.insert(lane.clone(), place);
        self.tell(lane);
    }

    /// Records that the lane has no more messages waiting on disk.
    pub(super) fn release(&mut self, lane: &LaneKey) {
        self.from.remove(lane);
        self.tell(lane);
    }

    /// Publishes the lane's stop: the first message that waits on disk, if any.
    pub(super) fn tell(&self, lane: &LaneKey) {
        self.metrics.store_backlog_lanes.set(self.from.len() as i64);
        self.timer.tell(Notice::Stop(lane.clone(), self.from.get(lane).copied()));
    }

    /// Returns the lanes that have drained to half of their limit, and their earliest message on
    /// disk.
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
