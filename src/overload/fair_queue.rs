//! The requests that wait at the gate, and what each topic asks of the proxy.
//!
//! Topics are served in turn, by cost, and each one in order of arrival. A *quiet* topic, whose
//! load is far below that of the others, need not wait for its turn.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::util::slowdown::RequestTimeout;
use crate::util::weighted_mean::WeightedMean;

/// Clients time out after 3 s, and an admitted request must have the time to finish.
pub(super) const MAX_HOLD_WAIT: RequestTimeout = RequestTimeout::from_millis(900);
/// Longer, so that the holds in front of a cancel are rejected before it is.
pub(crate) const MAX_CHANGE_WAIT: RequestTimeout = RequestTimeout::from_millis(1_100);
/// Three quarters of the budget for frames. When that is used up, no connection can be read.
pub(super) const MAX_WAITING_BYTES: usize = 48 << 20;
/// Up to this total load, every topic is quiet. The limit is then used by requests that have not
/// waited, whose topics are unknown.
pub(super) const LIGHT_LOAD: u64 = 16;
/// A topic's rate is known once it has had waiting requests for this long.
const MIN_RATE_PERIOD: RequestTimeout = RequestTimeout::from_millis(300);
/// A rejection is remembered for the rest of its period, and for the next.
pub(super) const REJECTION_PERIOD: RequestTimeout = RequestTimeout::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Hold,
    /// A cancel, reschedule or lookup.
    Change,
    /// Its sender cannot be told of a rejection, so it waits without a limit.
    OneWay,
}

pub(crate) struct WaitingRequest {
    /// Empty if the request names none.
    pub(crate) topic: Bytes,
    /// The client's IP address.
    pub(crate) client: Arc<str>,
    pub(crate) kind: RequestKind,
    pub(crate) cost: usize,
    /// Its share of the budget for frames.
    pub(crate) bytes: usize,
    /// The estimated time from its send to its arrival, if it is a send that expects a response.
    pub(crate) age: Option<Duration>,
    /// The latest time at which it may start, even if its kind may wait longer.
    pub(crate) deadline: Option<Instant>,
}

pub(super) struct Queued<T> {
    pub(super) request: WaitingRequest,
    pub(super) payload: T,
    pub(super) since: Instant,
    /// When it is rejected, unless it has started.
    expiry: Option<Instant>,
}

/// The hash of a topic's name. Topics with the same hash only share their turns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct TopicKey(u64);

pub(super) struct FairQueue<T> {
    topics: HashMap<TopicKey, Topic<T>>,
    /// The first has the next turn. A topic stays until its next turn after it has become empty.
    turns: VecDeque<TopicKey>,
    totals: Totals,
    period_end: Instant,
}

struct Topic<T> {
    requests: VecDeque<Queued<T>>,
    waiting_cost: usize,
    waiting_bytes: usize,
    /// How many of the requests have a deadline that ends their wait before [`MAX_HOLD_WAIT`].
    short_waits: usize,
    /// Of the requests that have started after waiting.
    running_cost: usize,
    /// In this period and in the last. A topic that has any is *overloaded*.
    rejections: [usize; 2],
    /// `Some` while the topic is in [`FairQueue::turns`].
    service: Option<Service>,
}

struct Service {
    since: Instant,
    served_cost: usize,
    /// The turns to skip, because the last request cost more than one.
    debt: usize,
}

/// Of all topics.
#[derive(Default)]
struct Totals {
    loads: WeightedMean,
    waiting_bytes: usize,
    rejections: usize,
    /// The topics that have waiting requests.
    by_load: BTreeSet<(u64, TopicKey)>,
}

impl WaitingRequest {
    fn expiry(&self, now: Instant) -> Option<Instant> {
        let cap = match self.kind {
            RequestKind::Hold => now + MAX_HOLD_WAIT.get(),
            RequestKind::Change => now + MAX_CHANGE_WAIT.get(),
            RequestKind::OneWay => return None,
        };
        Some(self.deadline.map_or(cap, |deadline| deadline.min(cap)))
    }
}

impl TopicKey {
    pub(super) fn of(topic: &[u8]) -> Self {
        Self(xxh3_64(topic))
    }
}

impl<T> FairQueue<T> {
    pub(super) fn new(now: Instant) -> Self {
        let (topics, turns, totals) = Default::default();
        Self { topics, turns, totals, period_end: now }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.totals.by_load.is_empty()
    }

    /// Whether the queue is full or a topic is overloaded.
    pub(super) fn is_overloaded(&self) -> bool {
        self.is_full() || self.totals.rejections > 0
    }

    /// Of all topics.
    pub(super) fn recent_rejections(&self) -> usize {
        self.totals.rejections
    }

    pub(super) fn is_quiet(&self, key: TopicKey) -> bool {
        self.totals.is_quiet(self.topics.get(&key).map_or(0, Topic::load))
    }

    /// Whether a new hold is rejected at once.
    ///
    /// An overloaded topic's queue is kept short, so that it drains soon after the flood. If
    /// `short_queue` is given, the topics that are not quiet share that much waiting cost.
    /// Any other topic's hold is rejected if it would wait in vain. A quiet topic's rate is too
    /// low to tell, and so is one from before `steady_since`.
    pub(super) fn rejects_hold(
        &self,
        key: TopicKey,
        age: Duration,
        short_queue: Option<usize>,
        steady_since: Instant,
        now: Instant,
    ) -> bool {
        // A slow link or a clock step also makes holds late, so their age alone proves no overload.
        let Some(topic) = self.topics.get(&key).filter(|it| it.waiting_cost > 0) else {
            return false;
        };
        let max_wait = MAX_HOLD_WAIT.get();
        let is_overloaded = topic.recent_rejections() > 0;
        let is_behind = || match is_overloaded {
            true => age > max_wait || topic.takes_longer_than(max_wait / 2, now),
            false => {
                !self.totals.is_quiet(topic.load())
                    && topic.service.as_ref().is_some_and(|it| it.since >= steady_since)
                    && topic.takes_longer_than(max_wait, now)
            }
        };
        let has_its_share = |cost| topic.waiting_cost * self.totals.by_load.len() >= cost;
        let is_full = self.is_full() || (is_overloaded && short_queue.is_some_and(has_its_share));
        (is_full && !self.totals.is_quiet(topic.load())) || is_behind()
    }

    pub(super) fn push(
        &mut self,
        key: TopicKey,
        request: WaitingRequest,
        payload: T,
        now: Instant,
    ) {
        if self.is_empty() {
            self.end_turns();
        }
        let is_new = self.update(key, |topic| {
            let expiry = request.expiry(now);
            topic.push(Queued { request, payload, since: now, expiry });
            let is_new = topic.service.is_none();
            topic.service.get_or_insert(Service { since: now, served_cost: 0, debt: 0 });
            is_new
        });
        if is_new {
            self.turns.push_back(key);
        }
    }

    /// Starts the request whose turn it is.
    pub(super) fn pop_in_turn(&mut self) -> Option<(TopicKey, Queued<T>)> {
        while !self.is_empty() {
            let key = self.turns.pop_front()?;
            let topic = self.topics.get_mut(&key)?;
            let service = topic.service.as_mut()?;
            if service.debt > 0 {
                service.debt -= 1;
                self.turns.push_back(key);
            } else if topic.requests.is_empty() {
                topic.service = None;
            } else {
                self.turns.push_back(key);
                return Some((key, self.update(key, Topic::start_oldest)?));
            }
        }
        None
    }

    /// Starts a request of the topic with the least load, if that topic is quiet.
    pub(super) fn pop_quiet(&mut self) -> Option<(TopicKey, Queued<T>)> {
        let &(load, key) = self.totals.by_load.first()?;
        if !self.totals.is_quiet(load) {
            return None;
        }
        Some((key, self.update(key, Topic::start_oldest)?))
    }

    /// Removes the requests that have waited for too long.
    pub(super) fn move_overdue(&mut self, overdue: &mut VecDeque<Queued<T>>, now: Instant) {
        for (key, topic) in &mut self.topics {
            let candidates = topic.may_be_overdue(now);
            if candidates > 0 {
                self.totals.remove(*key, topic);
                topic.move_overdue(candidates, overdue, now);
                self.totals.add(*key, topic);
            }
        }
    }

    /// For a request that was popped.
    pub(super) fn record_finish(&mut self, key: TopicKey, cost: usize) {
        self.update(key, |topic| topic.running_cost -= cost);
    }

    pub(super) fn add_rejections(&mut self, key: TopicKey, count: usize) {
        self.update(key, |topic| topic.rejections[0] += count);
    }

    /// Forgets old rejections, and the topics that have no load.
    pub(super) fn forget_old(&mut self, now: Instant) {
        if now < self.period_end {
            return;
        }
        let is_next_period = now < self.period_end + REJECTION_PERIOD.get();
        self.period_end = now + REJECTION_PERIOD.get();
        if self.is_empty() {
            self.end_turns();
        }
        self.totals = Totals::default();
        self.topics.retain(|key, topic| {
            topic.rejections = [0, if is_next_period { topic.rejections[0] } else { 0 }];
            self.totals.add(*key, topic);
            topic.load() > 0 || topic.service.is_some()
        });
    }

    fn is_full(&self) -> bool {
        self.totals.waiting_bytes >= MAX_WAITING_BYTES
    }

    /// The time for which the queue is empty must not lower a topic's rate.
    fn end_turns(&mut self) {
        for key in self.turns.drain(..) {
            self.topics.entry(key).and_modify(|topic| topic.service = None);
        }
    }

    /// Keeps the totals in step with a change to a topic.
    fn update<R>(&mut self, key: TopicKey, change: impl FnOnce(&mut Topic<T>) -> R) -> R {
        let topic = self.topics.entry(key).or_insert_with(Topic::new);
        self.totals.remove(key, topic);
        let result = change(topic);
        self.totals.add(key, topic);
        result
    }
}

impl<T> Queued<T> {
    fn is_overdue(&self, now: Instant) -> bool {
        self.expiry.is_some_and(|expiry| now >= expiry)
    }

    fn has_short_wait(&self) -> bool {
        self.expiry.is_some_and(|expiry| expiry < self.since + MAX_HOLD_WAIT.get())
    }
}

impl<T> Topic<T> {
    fn new() -> Self {
        Self {
            requests: VecDeque::new(),
            waiting_cost: 0,
            waiting_bytes: 0,
            short_waits: 0,
            running_cost: 0,
            rejections: [0; 2],
            service: None,
        }
    }

    fn recent_rejections(&self) -> usize {
        self.rejections.iter().sum()
    }

    /// Rejections count, because they keep a flood's queue short.
    fn load(&self) -> u64 {
        (self.waiting_cost + self.running_cost + self.recent_rejections()) as u64
    }

    /// Whether the waiting requests are known to need more than this time.
    fn takes_longer_than(&self, time: Duration, now: Instant) -> bool {
        let Some(service) = &self.service else { return false };
        let elapsed = now.duration_since(service.since);
        let rate = service.served_cost as f64 / elapsed.as_secs_f64();
        elapsed >= MIN_RATE_PERIOD.get() && self.waiting_cost as f64 > rate * time.as_secs_f64()
    }

    fn push(&mut self, queued: Queued<T>) {
        self.waiting_cost += queued.request.cost;
        self.waiting_bytes += queued.request.bytes;
        self.short_waits += usize::from(queued.has_short_wait());
        self.requests.push_back(queued);
    }

    fn start_oldest(&mut self) -> Option<Queued<T>> {
        let queued = self.requests.pop_front()?;
        self.end_wait(&queued);
        let cost = queued.request.cost;
        self.running_cost += cost;
        if let Some(service) = &mut self.service {
            service.served_cost += cost;
            service.debt = cost - 1;
        }
        Some(queued)
    }

    /// How many requests at the front must be checked.
    fn may_be_overdue(&self, now: Instant) -> usize {
        match self.short_waits {
            0 => self.requests.partition_point(|it| it.since + MAX_HOLD_WAIT.get() <= now),
            _ => self.requests.len(),
        }
    }

    /// Moves no request behind the `candidates`, because a flood has tens of thousands there.
    fn move_overdue(&mut self, candidates: usize, overdue: &mut VecDeque<Queued<T>>, now: Instant) {
        let (expired, kept): (Vec<_>, Vec<_>) =
            self.requests.drain(..candidates).partition(|it| it.is_overdue(now));
        kept.into_iter().rev().for_each(|it| self.requests.push_front(it));
        for queued in expired {
            self.end_wait(&queued);
            // One that arrived just before its deadline proves no overload.
            if now.duration_since(queued.since) >= MAX_HOLD_WAIT.get() / 2 {
                self.rejections[0] += 1;
            }
            overdue.push_back(queued);
        }
    }

    fn end_wait(&mut self, queued: &Queued<T>) {
        self.waiting_cost -= queued.request.cost;
        self.waiting_bytes -= queued.request.bytes;
        self.short_waits -= usize::from(queued.has_short_wait());
    }
}

impl Totals {
    /// Whether a load is clearly below half the mean.
    fn is_quiet(&self, load: u64) -> bool {
        self.loads.sum() <= u128::from(LIGHT_LOAD) || self.loads.compare_with_half(load + 1).is_lt()
    }

    fn add<T>(&mut self, key: TopicKey, topic: &Topic<T>) {
        self.loads.add(topic.load());
        self.waiting_bytes += topic.waiting_bytes;
        self.rejections += topic.recent_rejections();
        if !topic.requests.is_empty() {
            self.by_load.insert((topic.load(), key));
        }
    }

    fn remove<T>(&mut self, key: TopicKey, topic: &Topic<T>) {
        self.loads.remove(topic.load());
        self.waiting_bytes -= topic.waiting_bytes;
        self.rejections -= topic.recent_rejections();
        self.by_load.remove(&(topic.load(), key));
    }
}
