//! The work that the gate has admitted and that has not finished.
//!
//! A slow request is waiting for something, such as a frozen broker or a handback, if later ones have
//! overtaken it or none finishes at all. It is set aside: it no longer counts toward the limit, so
//! that others can start.

use std::collections::hash_map::Entry::Occupied;
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::WaitingRequest;
use crate::util::slowdown::RequestTimeout;

/// Requests are stalled if none finishes for this long. Those that share rounds finish together, so
/// a shorter gap can be caused by their number.
const MIN_STALL: RequestTimeout = RequestTimeout::from_millis(150);
/// At most this multiple of the limit is set aside. That covers a handback.
pub(super) const SET_ASIDE_FACTOR: usize = 20;
/// Topics may have about this much work in progress beyond the limit, in equal shares. On a busy host,
/// a flood lowers the limit below what the other topics need.
pub(super) const TOTAL_ALLOWANCE: usize = 250;
/// The most that one topic gets, unless another one is overloaded. It keeps syncs and rounds shared.
pub(super) const TOPIC_ALLOWANCE: usize = 64;

/// Sums of costs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) active: usize,
    pub(super) set_aside: usize,
}

impl Usage {
    pub(super) fn total(self) -> usize {
        self.active + self.set_aside
    }
}

/// One admitted request.
pub(super) struct Entry {
    number: u64,
    pub(super) cost: usize,
    pub(super) started: Instant,
    /// The hash of its topic, if it has waited.
    topic: Option<u64>,
}

#[derive(Default)]
pub(super) struct RunningWork {
    /// The start and cost of each request from the oldest active one on. A finished one costs zero.
    recent: VecDeque<(Instant, usize)>,
    /// The number of the first request in `recent`.
    first: u64,
    usage: Usage,
    /// The cost of the requests that have waited, by the hash of their topic.
    by_topic: HashMap<u64, usize>,
    /// Of the finished requests, the one that started last. An older one may only have timed out.
    newest_finished: Option<Range<Instant>>,
}

impl RunningWork {
    pub(super) fn usage(&self) -> Usage {
        self.usage
    }

    /// False if so many topics have work in progress that each one's share is zero.
    pub(super) fn has_allowances(&self) -> bool {
        self.by_topic.len() <= TOTAL_ALLOWANCE
    }

    /// Whether the request may start beyond the limit.
    pub(super) fn is_within_allowance(
        &self,
        request: &WaitingRequest,
        only_others_overloaded: bool,
    ) -> bool {
        let cost = self.by_topic.get(&xxh3_64(&request.topic));
        let other_topics = self.by_topic.len() - usize::from(cost.is_some());
        let share = TOTAL_ALLOWANCE / other_topics.max(1);
        let allowance = if only_others_overloaded { share } else { share.min(TOPIC_ALLOWANCE) };
        cost.copied().unwrap_or(0) + request.cost <= allowance
    }

    pub(super) fn start(&mut self, cost: usize, topic: Option<&[u8]>, now: Instant) -> Entry {
        assert!(cost > 0);
        let topic = topic.map(xxh3_64);
        if let Some(topic) = topic {
            *self.by_topic.entry(topic).or_default() += cost;
        }
        let number = self.first + self.recent.len() as u64;
        self.recent.push_back((now, cost));
        self.usage.active += cost;
        Entry { number, cost, started: now, topic }
    }

    pub(super) fn record_finish(&mut self, entry: &Entry, now: Instant) {
        if self.newest_finished.as_ref().is_none_or(|newest| newest.start <= entry.started) {
            self.newest_finished = Some(entry.started..now);
        }
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        if let Some(Occupied(mut cost)) = entry.topic.map(|topic| self.by_topic.entry(topic)) {
            *cost.get_mut() -= entry.cost;
            if *cost.get() == 0 {
                cost.remove();
            }
        }
        let Some(at) = entry.number.checked_sub(self.first) else {
            self.usage.set_aside -= entry.cost;
            return;
        };
        self.recent[at as usize].1 = 0;
        self.usage.active -= entry.cost;
        while self.recent.pop_front_if(|(_, cost)| *cost == 0).is_some() {
            self.first += 1;
        }
    }

    pub(super) fn set_aside_slow(&mut self, slow_after: Duration, limit: usize, now: Instant) {
        let stalled_after = slow_after.max(MIN_STALL.get());
        let newest = self.newest_finished.as_ref();
        let is_stalled = newest.is_none_or(|it| now >= it.end + stalled_after);
        while let Some(&(started, cost)) = self.recent.front() {
            let is_overtaken = newest.is_some_and(|it| it.start > started + slow_after / 2);
            let is_slow = now.duration_since(started) >= slow_after && (is_stalled || is_overtaken);
            let fits = self.usage.set_aside < SET_ASIDE_FACTOR * limit;
            if cost > 0 && !(is_slow && fits) {
                return;
            }
            self.recent.pop_front();
            self.first += 1;
            self.usage.active -= cost;
            self.usage.set_aside += cost;
        }
    }
}
