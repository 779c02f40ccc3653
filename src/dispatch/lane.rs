//! A lane schedules the due messages of one queue of one topic on one broker.
//!
//! It is a state machine without I/O or a clock: `now` is monotonic time and `wall` is wall-clock
//! time. Each message is in exactly one state: waiting, in flight (an [`Attempt`] that must be
//! returned), rejected, or parked.
//!
//! Due messages start together as a wave, and the next wave waits for it, so that the broker
//! stores them in order. A rejected message does not block the others. Only a late lane that cannot
//! batch pipelines several requests. An ordered lane sends only its earliest message, and later
//! ones wait even while it is being rejected. Driven by [`super::dispatcher`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::clock::EpochMs;
use crate::store::{Due, Lsn, Place};

/// Maximum interval between checks of a wall clock that was set back.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A message this late no longer waits for one that cannot share its request.
pub(super) const PIPELINE_AFTER_MS: EpochMs = 1_000;
const MAX_BATCH_MESSAGES: usize = 256;
/// A burst begins when this many messages are waiting. It ends when the lane has none waiting.
const BURST_MESSAGES: usize = 256;
/// A batch exceeds this only if its first message does.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// How long a lane stops batching after a batch got no response. A fault that blocks large frames
/// may let small ones pass.
const BATCH_SUSPENSION: Duration = Duration::from_secs(10);

/// Window, backoff and batching settings of a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneConfig {
    /// Initial and maximum number of messages in flight.
    pub window: (usize, usize),
    /// Initial and maximum backoff after a lane failure. Doubles with each failure.
    pub pause: (Duration, Duration),
    /// Initial and maximum retry delay of a rejected message. Doubles with each rejection.
    pub slow: (Duration, Duration),
    /// How long a rejected message is retried before it is parked.
    pub park_after: Duration,
    /// How late a lane must be to send batches; `None` disables batching.
    pub batches_after: Option<Duration>,
}

impl LaneConfig {
    /// Returns the default settings with the given `park_after`.
    pub fn new(park_after: Duration) -> Self {
        Self {
            window: (64, 256),
            pause: (Duration::from_millis(10), Duration::from_secs(30)),
            slow: (Duration::from_secs(1), Duration::from_secs(60)),
            park_after,
            batches_after: Some(Duration::ZERO),
        }
    }
}

/// An in-flight message. Not `Clone`: exactly one [`Lane`] method must consume it, so that the
/// message is neither lost nor sent twice concurrently.
#[derive(Debug)]
#[must_use = "the message is lost unless the attempt is returned to its lane"]
pub struct Attempt {
    /// The message.
    pub due: Due,
    /// Whether it may share a request with others of its lane.
    pub together: bool,
    /// Whether its lane is in a burst.
    pub(super) in_burst: bool,
    epoch: u32,
    rejections: Option<RejectionHistory>,
}

impl Attempt {
    /// Number of times the message was rejected.
    pub(super) fn rejections(&self) -> u32 {
        self.rejections.map_or(0, |rejections| rejections.count)
    }
}

#[derive(Debug, Clone, Copy)]
struct RejectionHistory {
    first: Duration,
    count: u32,
    /// The cause of the latest rejection.
    cause: Option<Parked>,
}

/// The reason a message is not retried until [`Lane::redrive`] or a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parked {
    /// A broker kept rejecting it for [`LaneConfig::park_after`], most recently with this code.
    Refused(i32),
    /// It kept causing the broker to disconnect for [`LaneConfig::park_after`].
    HungUp,
    /// It cannot be read back from disk.
    Unreadable,
}

/// The state of a due message that has not been delivered yet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct DeliveryStatus {
    pub(crate) in_flight: bool,
    pub(crate) rejections: u32,
    /// The cause of the latest rejection.
    pub(crate) cause: Option<Parked>,
    pub(crate) is_parked: bool,
}

/// No attempt starts before `until`. Then one trial message goes first.
#[derive(Debug, Clone, Copy)]
struct LaneBackoff {
    until: Duration,
    wait: Duration,
    /// Allows one trial message before `until`.
    early_trial: bool,
}

/// The due messages of one queue, with their retry state.
#[derive(Debug)]
pub struct Lane {
    /// Whether a later message must never be stored before an earlier one.
    ordered: bool,
    /// Sorted by (due time, LSN).
    waiting: VecDeque<Due>,
    /// Messages at or after this position must not start.
    stop: Place,
    /// Sorted by retry time.
    rejected: BTreeMap<(Duration, Due), RejectionHistory>,
    parked: Vec<(Due, Parked)>,
    in_flight: usize,
    rejected_in_flight: usize,
    window: usize,
    backoff: Option<LaneBackoff>,
    /// Incremented at each backoff. Failures of attempts from an older epoch belong to the same
    /// incident, so they neither double the backoff nor halve the window again.
    epoch: u32,
    /// In-flight attempts started in the current epoch.
    epoch_in_flight: usize,
    batches_after_ms: Option<EpochMs>,
    unbatched_until: Duration,
    /// Whether the most recently sent messages could not be batched with others.
    unbatchable: bool,
    in_burst: bool,
}

impl Lane {
    /// Creates an empty lane.
    pub fn new(config: &LaneConfig, ordered: bool) -> Self {
        let batches_after = config.batches_after.filter(|_| !ordered);
        Self {
            ordered,
            waiting: VecDeque::new(),
            stop: (EpochMs::MAX, Lsn(u64::MAX)),
            rejected: BTreeMap::new(),
            parked: Vec::new(),
            in_flight: 0,
            rejected_in_flight: 0,
            window: if ordered { 1 } else { config.window.0 },
            backoff: None,
            epoch: 0,
            epoch_in_flight: 0,
            batches_after_ms: batches_after.and_then(|after| after.as_millis().try_into().ok()),
            unbatched_until: Duration::ZERO,
            unbatchable: false,
            in_burst: false,
        }
    }

    // === Queueing ===

    /// Adds a due message.
    pub fn push(&mut self, due: Due) {
        if self.waiting.is_empty() {
            self.in_burst = false;
        }
        self.in_burst |= self.waiting.len() + 1 >= BURST_MESSAGES;
        // New messages nearly always go to the back, and retries to the front.
        if self.waiting.back().is_none_or(|last| *last < due) {
            self.waiting.push_back(due);
        } else {
            let at = self.waiting.partition_point(|other| *other < due);
            self.waiting.insert(at, due);
        }
    }

    /// Removes and returns the waiting messages after the first `keep` that `can_spill` accepts.
    pub fn shed(&mut self, keep: usize, can_spill: &dyn Fn(&Due) -> bool) -> Vec<Due> {
        let excess = self.waiting.split_off(keep.min(self.waiting.len()));
        let (spilled, kept): (Vec<_>, Vec<_>) = excess.into_iter().partition(can_spill);
        self.waiting.extend(kept);
        spilled
    }

    /// Blocks messages from `stop` on until earlier ones arrive. Returns whether the next waiting
    /// message is blocked.
    pub fn stop_at(&mut self, stop: Place) -> bool {
        self.stop = stop;
        !self.waiting.is_empty() && self.next_waiting().is_none()
    }

    // === Starting attempts ===

    /// Starts the next unbatched attempt, if allowed. The message is always due by `wall`.
    pub fn start(&mut self, now: Duration, wall: EpochMs) -> Option<Attempt> {
        let rejected = self.rejected_start_at(now, wall).filter(|(at, _)| *at <= now);
        if let Some((_, key)) = rejected {
            let rejections = self.rejected.remove(&key)?;
            self.rejected_in_flight += 1;
            return Some(self.begin_attempt(key.1, Some(rejections), false));
        }
        let allowed =
            self.waiting_start_at(now, wall) == Some(now) && !self.should_batch(now, wall);
        let due = allowed.then(|| self.waiting.pop_front())??;
        Some(self.begin_attempt(due, None, false))
    }

    /// Starts a batch of at most `limit` messages, in send order. It is empty while a wave is in
    /// flight or batching is off, and smaller for a busy broker.
    pub(super) fn start_batch(
        &mut self,
        limit: usize,
        now: Duration,
        wall: EpochMs,
    ) -> Vec<Attempt> {
        let mut batch = Vec::new();
        if self.waiting_start_at(now, wall) != Some(now) || !self.should_batch(now, wall) {
            return batch;
        }
        let (limit, mut bytes) = (self.free_slots().min(limit).min(MAX_BATCH_MESSAGES), 0);
        while batch.len() < limit
            && let Some(due) = self.next_waiting().copied().filter(|due| due.due_ms <= wall)
        {
            bytes += due.len as usize;
            if bytes > MAX_BATCH_BYTES && !batch.is_empty() {
                break;
            }
            self.waiting.pop_front();
            batch.push(self.begin_attempt(due, None, true));
        }
        batch
    }

    fn begin_attempt(
        &mut self,
        due: Due,
        rejections: Option<RejectionHistory>,
        together: bool,
    ) -> Attempt {
        self.in_flight += 1;
        self.epoch_in_flight += 1;
        Attempt { due, together, in_burst: self.in_burst, epoch: self.epoch, rejections }
    }

    /// The monotonic time at which [`Lane::start`] may next succeed, or `None` if the lane must
    /// wait for an event.
    pub fn wake(&self, now: Duration, wall: EpochMs) -> Option<Duration> {
        let rejected = self.rejected_start_at(now, wall).map(|(at, _)| at);
        rejected.into_iter().chain(self.waiting_start_at(now, wall)).min()
    }

    /// Returns the start time and map key of the next rejected message.
    fn rejected_start_at(
        &self,
        now: Duration,
        wall: EpochMs,
    ) -> Option<(Duration, (Duration, Due))> {
        let key = self.next_rejected()?;
        let (at, due) = key;
        Some((self.earliest_start(now)?.max(at).max(due_check_at(due.due_ms, now, wall)), key))
    }

    /// When the first waiting message may start.
    fn waiting_start_at(&self, now: Duration, wall: EpochMs) -> Option<Duration> {
        let first = self.next_waiting()?;
        if self.ordered && self.next_rejected().is_some() {
            return None;
        }
        let from = match self.in_flight > self.rejected_in_flight {
            false => first.due_ms,
            true if self.can_pipeline() => first.due_ms.saturating_add(PIPELINE_AFTER_MS),
            true => return None,
        };
        Some(self.earliest_start(now)?.max(due_check_at(from, now, wall)))
    }

    /// The earliest start time that the backoff allows, or `None` if the window is full.
    fn earliest_start(&self, now: Duration) -> Option<Duration> {
        let free =
            self.backoff.filter(|backoff| !backoff.early_trial).map_or(now, |p| p.until.max(now));
        (self.free_slots() > 0).then_some(free)
    }

    /// Whether the lane may pipeline requests when it is late, because it cannot batch.
    fn can_pipeline(&self) -> bool {
        !self.ordered && (self.unbatchable || self.batches_after_ms.is_none())
    }

    /// Whether the next message is batched with those that follow it.
    fn should_batch(&self, now: Duration, wall: EpochMs) -> bool {
        let first = self.next_waiting().zip(self.batches_after_ms);
        let late = first.is_some_and(|(first, after)| first.due_ms.saturating_add(after) <= wall);
        late && !self.unbatchable && self.backoff.is_none() && now >= self.unbatched_until
    }

    /// The first waiting message, unless `stop` blocks it.
    fn next_waiting(&self) -> Option<&Due> {
        self.waiting.front().filter(|first| (first.due_ms, first.lsn) < self.stop)
    }

    /// The next rejected message and its retry time. In an ordered lane, it waits for earlier
    /// messages and blocks all later ones.
    fn next_rejected(&self) -> Option<(Duration, Due)> {
        if !self.ordered {
            return self.rejected.keys().next().filter(|_| self.free_retry_slots() > 0).copied();
        }
        // There are several only if an earlier message arrived later and was also rejected.
        let first = self.rejected.keys().min_by_key(|(_, due)| *due)?;
        self.waiting.front().is_none_or(|waiting| first.1 < *waiting).then_some(*first)
    }

    /// Number of additional messages that may start. After a backoff, one trial message goes first.
    fn free_slots(&self) -> usize {
        match self.backoff {
            Some(_) if !self.ordered => 1usize.saturating_sub(self.epoch_in_flight),
            Some(_) => 1usize.saturating_sub(self.in_flight),
            None => self.window.saturating_sub(self.in_flight),
        }
    }

    /// Rejected messages use at most a quarter of the window, so that they cannot starve others.
    fn free_retry_slots(&self) -> usize {
        (self.window / 4).max(1).saturating_sub(self.rejected_in_flight)
    }

    // === Attempt results ===

    /// Records that the broker stored the message.
    pub fn stored(&mut self, attempt: Attempt, config: &LaneConfig) {
        self.on_response(&attempt);
        if self.backoff.is_none() && !self.ordered {
            self.window = (self.window + 1).min(config.window.1);
        }
    }

    /// Requeues the message and makes the whole lane back off. `jitter` is between 0 and 1.
    pub fn failed(
        &mut self,
        attempt: Attempt,
        busy: bool,
        now: Duration,
        config: &LaneConfig,
        jitter: f64,
    ) {
        let is_new_failure = attempt.epoch == self.epoch;
        self.untried(attempt, now);
        if is_new_failure {
            if busy {
                self.window = (self.window / 2).max(1);
            }
            self.stall(now, config, jitter);
        }
    }

    /// Requeues the message without counting the attempt.
    pub fn untried(&mut self, attempt: Attempt, now: Duration) {
        self.end_attempt(&attempt);
        match attempt.rejections {
            // Its retry delay has already passed.
            Some(rejections) => drop(self.rejected.insert((now, attempt.due), rejections)),
            None => self.push(attempt.due),
        }
    }

    /// Records a rejection and schedules a retry. After `park_after`, parks the message instead and
    /// returns true. An ordered lane is blocked until the message is stored or parked.
    pub fn refused(
        &mut self,
        attempt: Attempt,
        cause: Parked,
        now: Duration,
        config: &LaneConfig,
    ) -> bool {
        self.on_response(&attempt);
        let rejections = match attempt.rejections {
            Some(RejectionHistory { first, count: count @ 1.., .. }) => {
                RejectionHistory { first, count: count.saturating_add(1), cause: Some(cause) }
            }
            _ => RejectionHistory { first: now, count: 1, cause: Some(cause) },
        };
        if now.saturating_sub(rejections.first) >= config.park_after {
            self.parked.push((attempt.due, cause));
            return true;
        }
        let doublings = rejections.count.saturating_sub(1).min(30);
        let wait = config.slow.0.saturating_mul(1 << doublings).min(config.slow.1);
        self.rejected.insert((now.saturating_add(wait), attempt.due), rejections);
        false
    }

    /// Schedules an immediate unbatched retry of a message whose batch was rejected.
    pub fn apart(&mut self, attempt: Attempt, now: Duration) {
        self.on_response(&attempt);
        self.rejected
            .insert((now, attempt.due), RejectionHistory { first: now, count: 0, cause: None });
    }

    /// Parks a message that cannot be read from disk.
    pub fn unreadable(&mut self, attempt: Attempt) {
        self.end_attempt(&attempt);
        self.parked.push((attempt.due, Parked::Unreadable));
    }

    /// Any verdict on a message shows that the broker works, and ends the backoff.
    fn on_response(&mut self, attempt: &Attempt) {
        if attempt.epoch == self.epoch {
            self.backoff = None;
        }
        self.end_attempt(attempt);
    }

    fn end_attempt(&mut self, attempt: &Attempt) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if attempt.epoch == self.epoch {
            self.epoch_in_flight = self.epoch_in_flight.saturating_sub(1);
        }
        if attempt.rejections.is_some() {
            self.rejected_in_flight = self.rejected_in_flight.saturating_sub(1);
        }
    }

    // === Backoff ===

    /// Starts a backoff, twice as long as the previous one unless the broker has responded since.
    /// If an early trial failed, the current backoff continues unchanged.
    pub fn stall(&mut self, now: Duration, config: &LaneConfig, jitter: f64) {
        self.epoch = self.epoch.wrapping_add(1);
        self.epoch_in_flight = 0;
        if let Some(backoff) =
            self.backoff.as_mut().filter(|backoff| backoff.early_trial && now < backoff.until)
        {
            backoff.early_trial = false;
            return;
        }
        let wait = match self.backoff {
            Some(last) => last.wait.saturating_mul(2).clamp(config.pause.0, config.pause.1),
            None => config.pause.0,
        };
        let jittered = wait.mul_f64(0.75 + 0.25 * jitter.clamp(0.0, 1.0));
        self.backoff =
            Some(LaneBackoff { until: now.saturating_add(jittered), wait, early_trial: false });
    }

    /// Ends the backoff delay because the broker has probably recovered. If the next attempt still
    /// fails, for example during broker startup, the backoff restarts at its initial value.
    pub fn hurry(&mut self, now: Duration) {
        if let Some(backoff) = &mut self.backoff {
            *backoff = LaneBackoff {
                until: backoff.until.min(now),
                wait: Duration::ZERO,
                early_trial: false,
            };
        }
    }

    /// Allows one early trial because the broker handled another lane's message. Returns whether a
    /// message can start now.
    pub(super) fn allow_early_trial(&mut self, now: Duration, wall: EpochMs) -> bool {
        let Some(backoff) = self.backoff.as_mut().filter(|backoff| !backoff.early_trial) else {
            return false;
        };
        backoff.early_trial = true;
        let can_start = self.wake(now, wall).is_some_and(|at| at <= now);
        if let Some(backoff) = &mut self.backoff {
            backoff.early_trial = can_start;
        }
        can_start
    }

    /// Undoes [`Lane::go_singly`].
    pub(super) fn resume_batches(&mut self) {
        self.unbatched_until = Duration::ZERO;
    }

    /// Whether the lane is backing off. This is unrelated to an operator's topic pause.
    pub fn is_paused(&self) -> bool {
        self.backoff.is_some()
    }

    // === Lane state ===

    /// Records whether the most recently sent messages could be batched with others.
    pub(super) fn set_batchable(&mut self, batchable: bool) {
        self.unbatchable = !batchable;
    }

    /// Suspends batching after a batch got no response.
    pub fn go_singly(&mut self, now: Duration) {
        self.unbatched_until = now.saturating_add(BATCH_SUSPENSION);
    }

    /// Requeues all parked messages as newly due, and returns their number.
    pub fn redrive(&mut self) -> usize {
        let parked = std::mem::take(&mut self.parked);
        for (due, _) in &parked {
            self.push(*due);
        }
        parked.len()
    }

    /// Requeues the rejected and parked messages whose latest cause matches, as newly due. Returns
    /// how many of them were parked.
    pub(super) fn requeue_rejected(&mut self, causes: impl Fn(Parked) -> bool) -> usize {
        let rejected =
            self.rejected.extract_if(.., |_, rejections| rejections.cause.is_some_and(&causes));
        let mut requeued: Vec<Due> = rejected.map(|((_, due), _)| due).collect();
        let rejected = requeued.len();
        requeued.extend(self.parked.extract_if(.., |(_, why)| causes(*why)).map(|(due, _)| due));
        requeued.iter().for_each(|due| self.push(*due));
        requeued.len() - rejected
    }

    /// The parked messages and their reasons.
    pub fn parked(&self) -> &[(Due, Parked)] {
        &self.parked
    }

    /// Earliest due time among the waiting and rejected messages.
    pub(super) fn oldest_ms(&self) -> Option<EpochMs> {
        let rejected = self.rejected.keys().map(|(_, due)| due.due_ms);
        rejected.chain(self.waiting.front().map(|due| due.due_ms)).min()
    }

    /// The status of every message that is not in flight.
    pub(super) fn statuses(&self) -> impl Iterator<Item = (Lsn, DeliveryStatus)> {
        let waiting = self.waiting.iter().map(|due| (due.lsn, DeliveryStatus::default()));
        let rejected = self.rejected.iter().map(|((_, due), it)| {
            let RejectionHistory { count: rejections, cause, .. } = *it;
            (due.lsn, DeliveryStatus { rejections, cause, ..Default::default() })
        });
        let parked = self.parked.iter().map(|(due, why)| {
            (due.lsn, DeliveryStatus { cause: Some(*why), is_parked: true, ..Default::default() })
        });
        waiting.chain(rejected).chain(parked)
    }

    /// Whether a newly due message would have to wait for others.
    pub(super) fn is_delivering(&self) -> bool {
        let skipped = if self.ordered { 0 } else { self.refused_now() };
        self.len() > self.parked.len() + skipped
    }

    /// Number of rejected messages that await a retry or are in flight.
    pub fn refused_now(&self) -> usize {
        self.rejected.len() + self.rejected_in_flight
    }

    pub(super) fn has_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Number of messages in any state.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.rejected.len() + self.parked.len() + self.in_flight
    }

    /// Whether the lane has no messages and can be dropped.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes a message that is not in flight. Also returns whether it was parked.
    pub fn withdraw(&mut self, position: Place) -> Option<(Due, bool)> {
        let key = |due: &Due| (due.due_ms, due.lsn);
        if let Ok(at) = self.waiting.binary_search_by_key(&position, key) {
            return Some((self.waiting.remove(at)?, false));
        }
        if let Some(rejected) = self.rejected.keys().find(|(_, due)| key(due) == position).copied()
        {
            self.rejected.remove(&rejected);
            return Some((rejected.1, false));
        }
        let at = self.parked.iter().position(|(due, _)| key(due) == position)?;
        Some((self.parked.remove(at).0, true))
    }

    /// Removes a message that was not sent because it has expired.
    pub(super) fn expired(&mut self, attempt: Attempt) {
        self.end_attempt(&attempt);
    }

    /// Starts the message again at `until`. Only an ordered lane waits for it.
    pub(super) fn postpone(&mut self, attempt: Attempt, until: Duration) {
        self.end_attempt(&attempt);
        let none = RejectionHistory { first: until, count: 0, cause: None };
        self.rejected.insert((until, attempt.due), attempt.rejections.unwrap_or(none));
    }

    /// Whether [`Lane::withdraw`] would find it.
    pub(crate) fn contains(&self, position: Place) -> bool {
        self.waiting.binary_search_by_key(&position, |due| (due.due_ms, due.lsn)).is_ok()
            || self.rejected.keys().any(|(_, due)| due.lsn == position.1)
            || self.is_parked(position.1)
    }

    pub(crate) fn is_parked(&self, lsn: Lsn) -> bool {
        self.parked.iter().any(|(due, _)| due.lsn == lsn)
    }
}

/// When to check whether the wall clock has reached `due_ms`. The message was already due, so a
/// future time means that the clock was set back. It may change again without notice.
fn due_check_at(due_ms: EpochMs, now: Duration, wall: EpochMs) -> Duration {
    let remaining = u64::try_from(due_ms.saturating_sub(wall)).unwrap_or(0);
    now.saturating_add(Duration::from_millis(remaining).min(CLOCK_CHECK_INTERVAL))
}

#[cfg(test)]
mod tests;
