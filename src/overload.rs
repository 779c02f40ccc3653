//! The request gate: keeps a proxy working at its capacity when it is offered more.
//!
//! ```text
//! request ─► room? ─ yes ──────────────────────────► permit ─► work ─► response
//!              └──── no ─► its topic's queue ─ turn ──┘                   │
//!                               └─ too late ─► rejection       latency ─► limit
//! ```
//!
//! Only new requests of clients and of the admin API pass through the gate. Commits, deliveries,
//! journal appends and the steps of peers continue work that was admitted, and never wait here.
//! `docs/design/overload.md` has the reasons.

mod fair_queue;
mod limit;
mod progress;
mod rejections;
mod running;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use self::fair_queue::{FairQueue, Queued, TopicKey};
pub(crate) use self::fair_queue::{MAX_CHANGE_WAIT, RequestKind, WaitingRequest};
use self::limit::{ConcurrencyLimit, IDLE_LIMIT, Sample};
use self::progress::{Cause, Progress};
use self::rejections::RecentRejections;
use self::running::{Position, RunningWork};
use crate::api::status::Condition;
use crate::clock::since_boot;
use crate::metrics::gate::GateMetrics;
use crate::metrics::why;
use crate::task::spawn_boxed;

/// Writing this many bytes takes about as long as handling one small message.
const BYTES_PER_COST: usize = 16 * 1024;
/// Quiet topics together may have this much work in progress beyond the limit.
const ALLOWANCE: usize = 256;
/// Overtaken requests are set aside up to this multiple of the limit.
const SET_ASIDE_FACTOR: usize = 20;
/// How often the waiting requests are checked for their deadlines.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Other tasks run between groups of this much admitted work.
const MAX_GROUP: usize = 64;
/// A group also has up to this many rejections, which take about as long.
const MAX_GROUP_REJECTIONS: usize = 8 * MAX_GROUP;

/// The work that a request causes, in units of one small message.
pub(crate) fn cost_of(messages: usize, bytes: usize) -> usize {
    messages.max(1) + bytes / BYTES_PER_COST
}

/// Why a request was not started. It has had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Busy {
    #[error("the proxy is overloaded; nothing was stored; retry later, with a backoff")]
    Overloaded,
    /// The admitted requests do not finish, however few they are.
    #[error(
        "the disk, a broker or a peer has not responded in time; nothing was stored; retry later"
    )]
    Stalled,
}

impl Busy {
    /// The metric label.
    pub(crate) fn why(self) -> &'static str {
        match self {
            Self::Overloaded => why::OVERLOADED,
            Self::Stalled => why::UNAVAILABLE,
        }
    }
}

/// Continues a request that has waited. Must not block.
pub(crate) type Resume = Box<dyn FnOnce(Result<GatePermit, Busy>) + Send>;

pub(crate) struct RequestGate {
    state: Mutex<State>,
    /// Wakes the task that serves the queue.
    has_room: Notify,
    rejections: Mutex<RecentRejections>,
    metrics: GateMetrics,
}

struct State {
    limit: ConcurrencyLimit,
    progress: Progress,
    running: RunningWork,
    /// The part of [`ALLOWANCE`] that is in use.
    beyond_limit: usize,
    queue: FairQueue<Resume>,
    /// Whether the task that serves the queue exists. New requests then queue even if there is
    /// room, so that they cannot overtake those that the task is about to resume.
    is_serving: bool,
    next_check: Instant,
    /// The requests that have left the queue, and whose rejection the task has yet to send.
    overdue: VecDeque<Queued<Resume>>,
}

/// Counts a request as work in progress until it is dropped.
pub(crate) struct GatePermit {
    gate: Arc<RequestGate>,
    work: Work,
}

/// One admitted request.
struct Work {
    cost: usize,
    started: Instant,
    /// `None` if it uses the allowance.
    position: Option<Position>,
    /// `None` if it has not waited.
    topic: Option<TopicKey>,
    /// The cost that was in progress at its start.
    preceding: usize,
    /// Whether its latency says something about the load.
    is_measured: bool,
}

type Decision = (Queued<Resume>, Result<GatePermit, Busy>);

impl RequestGate {
    pub(crate) fn new(metrics: GateMetrics) -> Arc<Self> {
        let now = Instant::now();
        let state = State {
            limit: ConcurrencyLimit::new(now),
            progress: Progress::new(now),
            running: RunningWork::default(),
            beyond_limit: 0,
            queue: FairQueue::new(now),
            is_serving: false,
            next_check: now,
            overdue: VecDeque::new(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            has_room: Notify::new(),
            rejections: Mutex::default(),
            metrics,
        })
    }

    /// Whether a topic may be overloaded. Otherwise [`Self::rejects_holds`] can be left to
    /// [`Self::enqueue`].
    pub(crate) fn may_reject(&self) -> bool {
        self.state.lock().queue.is_overloaded()
    }

    /// Why [`Self::enqueue`] would reject a hold of this age at once, if it would. Ask before any
    /// costly preparation, because most of a flood ends here. Then call [`Self::mark_overloaded`].
    pub(crate) fn rejects_holds(&self, topic: &[u8], age: Duration) -> Option<Busy> {
        let (state, now) = self.lock();
        state.rejects_hold(TopicKey::of(topic), age, now)
    }

    /// Whether the topic's load is far below that of the others.
    pub(crate) fn is_quiet(&self, topic: &[u8]) -> bool {
        self.lock().0.queue.is_quiet(TopicKey::of(topic))
    }

    /// Admits a request that need not wait.
    pub(crate) fn try_enter(self: &Arc<Self>, cost: usize) -> Option<GatePermit> {
        let (mut state, now) = self.lock();
        if state.is_serving || !state.has_room(now) {
            return None;
        }
        let work = state.start(cost, None, Room::WithinLimit, now);
        drop(state);
        self.metrics.wait_seconds.observe(0.0);
        Some(GatePermit { gate: Arc::clone(self), work })
    }

    /// Calls `resume` when it is the request's turn, or when it is rejected. The admitted requests of
    /// a topic are resumed in the order of these calls, one at a time.
    pub(crate) fn enqueue(self: &Arc<Self>, request: WaitingRequest, resume: Resume) {
        let topic = TopicKey::of(&request.topic);
        let (mut state, now) = self.lock();
        if request.kind == RequestKind::Hold
            && let Some(busy) = state.rejects_hold(topic, request.age.unwrap_or_default(), now)
        {
            drop(state);
            self.mark_overloaded(&request.topic, &request.client, busy, 1);
            return resume(Err(busy));
        }
        if let Some(deadline) = request.deadline {
            state.next_check = state.next_check.min(deadline);
        }
        state.queue.push(topic, request, resume, now);
        let is_quiet = state.queue.is_quiet(topic);
        let was_serving = std::mem::replace(&mut state.is_serving, true);
        drop(state);
        if !was_serving {
            spawn_boxed(Arc::clone(self).serve_queue());
        } else if is_quiet {
            self.has_room.notify_one();
        }
    }

    /// Like [`Self::enqueue`], for a request of the admin API.
    pub(crate) async fn wait(
        self: &Arc<Self>,
        topic: Bytes,
        client: Arc<str>,
    ) -> Result<GatePermit, Busy> {
        let (kind, age, deadline) = (RequestKind::Change, None, None);
        let request = WaitingRequest { topic, client, kind, cost: 1, bytes: 0, age, deadline };
        let (sender, receiver) = oneshot::channel::<Result<GatePermit, Busy>>();
        let resume = move |result| {
            if let Err(Ok(mut unused)) = sender.send(result) {
                unused.ignore_latency();
            }
        };
        self.enqueue(request, Box::new(resume));
        receiver.await.unwrap_or(Err(Busy::Stalled))
    }

    /// Rejects a request that has no room to wait.
    pub(crate) fn reject_at_once(&self, topic: &[u8], client: &str) -> Busy {
        let (state, now) = self.lock();
        let busy = state.cause_of_rejection(now);
        drop(state);
        self.mark_overloaded(topic, client, busy, 1);
        busy
    }

    /// Reports the rejections that [`Self::rejects_holds`] has decided. Their topic stays overloaded.
    pub(crate) fn mark_overloaded(&self, topic: &[u8], client: &str, busy: Busy, count: u64) {
        self.lock().0.queue.add_rejections(TopicKey::of(topic), count as usize);
        self.report_rejections(topic, client, busy, count);
    }

    /// Adds to the metric and the condition. A stall is left out, because its cause is reported.
    pub(crate) fn report_rejections(&self, topic: &[u8], client: &str, busy: Busy, count: u64) {
        if busy == Busy::Overloaded {
            self.metrics.rejected.inc_by(count);
            self.rejections.lock().record(topic, client, count, since_boot());
        }
    }

    /// The condition of a proxy that has rejected requests recently because of their number.
    pub(crate) fn condition(&self) -> Option<Condition> {
        self.rejections.lock().condition(since_boot())
    }

    fn lock(&self) -> (MutexGuard<'_, State>, Instant) {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.queue.forget_old(now);
        (state, now)
    }

    /// Runs until the queue is empty.
    async fn serve_queue(self: Arc<Self>) {
        let mut group = Vec::with_capacity(MAX_GROUP);
        while self.take_group(&mut group) {
            if group.is_empty() {
                let _is_time_to_check = timeout(CHECK_INTERVAL, self.has_room.notified()).await;
                continue;
            }
            let now = Instant::now();
            for (queued, result) in group.drain(..) {
                let waited = now.duration_since(queued.since);
                self.metrics.wait_seconds.observe(waited.as_secs_f64());
                if let Err(busy) = result {
                    self.report_rejections(&queued.request.topic, &queued.request.client, busy, 1);
                }
                let resume = || (queued.payload)(result);
                // As in a session, a panic must not affect the requests of other clients.
                let _was_printed = catch_unwind(AssertUnwindSafe(resume));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Decides the next requests. Returns false, and ends the serving, if none is waiting.
    fn take_group(self: &Arc<Self>, group: &mut Vec<Decision>) -> bool {
        let (mut state, now) = self.lock();
        if now >= state.next_check {
            state.next_check = now + CHECK_INTERVAL;
            let State { queue, overdue, .. } = &mut *state;
            queue.move_overdue(overdue, now);
        }
        if state.queue.is_empty() && state.overdue.is_empty() {
            state.is_serving = false;
            return false;
        }
        let (busy, rejected) =
            (state.cause_of_rejection(now), state.overdue.len().min(MAX_GROUP_REJECTIONS));
        group.extend(state.overdue.drain(..rejected).map(|queued| (queued, Err(busy))));
        let mut admitted_cost = 0;
        while admitted_cost < MAX_GROUP
            && let Some((queued, work)) = state.start_next(now)
        {
            admitted_cost += work.cost;
            group.push((queued, Ok(GatePermit { gate: Arc::clone(self), work })));
        }
        true
    }
}

/// What a request is counted in.
#[derive(Clone, Copy)]
enum Room {
    WithinLimit,
    Allowance,
}

impl State {
    fn has_room(&mut self, now: Instant) -> bool {
        let (limit, is_flood) = (self.limit.get(), self.queue.is_overloaded());
        if self.running.active() >= limit {
            let progress = &self.progress;
            self.running.set_aside(|started| match progress.cause_so_far(started, is_flood, now) {
                Cause::Load => 0,
                Cause::Pause => progress.recent_work().max(IDLE_LIMIT),
                Cause::Overtaken => SET_ASIDE_FACTOR * limit,
            });
        }
        self.running.active() < limit
    }

    /// Starts the next waiting request, if one may start.
    fn start_next(&mut self, now: Instant) -> Option<(Queued<Resume>, Work)> {
        let (room, (topic, queued)) = if self.beyond_limit < ALLOWANCE
            && let Some(next) = self.queue.pop_quiet()
        {
            (Room::Allowance, next)
        } else if self.has_room(now) {
            (Room::WithinLimit, self.queue.pop_in_turn()?)
        } else {
            return None;
        };
        let work = self.start(queued.request.cost, Some(topic), room, now);
        Some((queued, work))
    }

    fn start(&mut self, cost: usize, topic: Option<TopicKey>, room: Room, now: Instant) -> Work {
        let preceding = self.running.total();
        if preceding == 0 && topic.is_none() {
            self.progress.on_end_of_idle(now);
        }
        self.limit.on_start(preceding, now);
        let position = match room {
            Room::WithinLimit => Some(self.running.start(cost, now)),
            Room::Allowance => {
                self.beyond_limit += cost;
                None
            }
        };
        Work { cost, started: now, position, topic, preceding, is_measured: true }
    }

    fn finish(&mut self, work: &Work, now: Instant) {
        match work.position {
            Some(position) => self.running.remove(position, work.cost),
            None => self.beyond_limit -= work.cost,
        }
        if let Some(topic) = work.topic {
            self.queue.record_finish(topic, work.cost);
        }
        if work.is_measured {
            self.measure(work, now);
        }
    }

    fn measure(&mut self, work: &Work, now: Instant) {
        let is_flood = self.queue.is_overloaded();
        let sample = Sample {
            latency: now.duration_since(work.started),
            cause: self.progress.on_finish(work.started, work.cost, is_flood, now),
            cost: work.cost,
            other_work: work.preceding.max(self.running.total()),
        };
        self.limit.on_finish(&sample, self.progress.usual_latency(), now);
    }

    fn rejects_hold(&self, topic: TopicKey, age: Duration, now: Instant) -> Option<Busy> {
        // A short queue also rejects bursts, so it would keep a slight overload from ending.
        let is_heavy_flood = 2 * self.queue.recent_rejections() > self.progress.recent_work();
        let short_queue = is_heavy_flood.then(|| 2 * self.limit.get());
        let steady_since = self.progress.steady_since(now);
        let is_rejected = self.queue.rejects_hold(topic, age, short_queue, steady_since, now);
        is_rejected.then(|| self.cause_of_rejection(now))
    }

    fn cause_of_rejection(&self, now: Instant) -> Busy {
        if self.progress.is_stalled(now) { Busy::Stalled } else { Busy::Overloaded }
    }
}

impl GatePermit {
    /// For a request that starts no work here, such as one over a quota. Its speed must not raise the
    /// limit for the others.
    pub(crate) fn ignore_latency(&mut self) {
        self.work.is_measured = false;
    }
}

impl Drop for GatePermit {
    fn drop(&mut self) {
        let (mut state, now) = self.gate.lock();
        state.finish(&self.work, now);
        let is_serving = state.is_serving;
        self.gate.metrics.limit.set(state.limit.get() as i64);
        drop(state);
        if is_serving {
            self.gate.has_room.notify_one();
        }
    }
}

impl fmt::Debug for GatePermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GatePermit").field("cost", &self.work.cost).finish_non_exhaustive()
    }
}
