//! Limits the memory used by overdue messages. When a broker is unavailable or too slow, messages
//! beyond a lane's share stay in the slot files until the lane has capacity again.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::store::context::StoreContext;
use crate::store::message::{LaneKey, Place};
use crate::store::near::order_gate::Notice;

/// Maximum number of messages loaded per lane while memory is low.
const LOW_MEMORY_LANE_LIMIT: u64 = 256;

/// The lanes that have overdue messages waiting on disk.
pub(super) struct DiskBacklog {
    ctx: Arc<StoreContext>,
    /// The first message on disk of each such lane.
    stops: HashMap<LaneKey, Place>,
}

// === impl DiskBacklog ===

impl DiskBacklog {
    pub(super) fn new(ctx: Arc<StoreContext>) -> Self {
        Self { ctx, stops: HashMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stops.is_empty()
    }

    pub(super) fn contains(&self, lane: &LaneKey) -> bool {
        self.stops.contains_key(lane)
    }

    /// Returns how many more messages may be loaded for an overdue lane.
    pub(super) fn lane_capacity(&self, lane: &LaneKey) -> u64 {
        self.lane_limit().saturating_sub(self.ctx.lanes.loaded(lane))
    }

    /// Returns how many messages each overdue lane may have in memory: an equal share of a quarter
    /// of the budget.
    pub(super) fn share(&self) -> u64 {
        let lanes = (self.ctx.lanes.len() + self.stops.len()).max(1) as u64;
        (self.ctx.counts.limit / 4 / lanes).max(1)
    }

    fn lane_limit(&self) -> u64 {
        if self.ctx.counts.is_memory_low() {
            self.share().min(LOW_MEMORY_LANE_LIMIT)
        } else {
            self.share()
        }
    }

    /// Records that the lane's messages from `key` onward wait on disk.
    pub(super) fn lower_stop(&mut self, lane: &LaneKey, key: Place) {
        match self.stops.get_mut(lane) {
            Some(stop) if *stop <= key => return,
            Some(stop) => *stop = key,
            None => drop(self.stops.insert(lane.clone(), key)),
        }
        self.publish_stop(lane);
    }

    /// Records that the lane's messages before `key` have been loaded.
    pub(super) fn advance_stop(&mut self, lane: &LaneKey, key: Place) {
        self.stops.insert(lane.clone(), key);
        self.publish_stop(lane);
    }

    /// Records that the lane has no more messages waiting on disk.
    pub(super) fn clear_stop(&mut self, lane: &LaneKey) {
        self.stops.remove(lane);
        self.publish_stop(lane);
    }

    /// Publishes the lane's stop: the first message that waits on disk, if any.
    pub(super) fn publish_stop(&self, lane: &LaneKey) {
        self.ctx.metrics.store_backlog_lanes.set(self.stops.len() as i64);
        self.ctx.timer.notify(Notice::Stop(lane.clone(), self.stops.get(lane).copied()));
    }

    /// Returns the lanes that have drained to half of their limit, and their earliest message on
    /// disk.
    pub(super) fn lanes_with_capacity(&self) -> (HashSet<LaneKey>, Option<Place>) {
        let limit = self.lane_limit();
        let ready = self.stops.iter().filter(|(lane, _)| self.ctx.lanes.loaded(lane) <= limit / 2);
        let (lanes, stops): (_, Vec<_>) = ready.map(|(lane, key)| (lane.clone(), *key)).unzip();
        (lanes, stops.into_iter().min())
    }
}
