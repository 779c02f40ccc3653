//! A lane schedules the due messages of one queue of one topic on one broker.
//!
//! It is a state machine without I/O or a clock: `now` is monotonic time and `wall` is wall-clock
//! time. Each message is in exactly one state: waiting, in flight (an [`Attempt`] that must be
//! returned), rejected, or parked.
//!
//! Due messages start together as a round, and the next round waits for it, so that the broker
//! stores them in order. A rejected message does not block the others. Only a late lane that cannot
//! batch pipelines several requests. An ordered lane sends only its earliest message, and later
//! ones wait even while it is being rejected. Driven by [`super::dispatcher`].

mod backoff;
mod withdraw;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::backoff::Pause;
use crate::clock::EpochMs;
use crate::store::{Due, Lsn, Place};

/// Maximum interval between checks of a wall clock that was set back.
const CLOCK_CHECK: Duration = Duration::from_millis(500);
/// Without batching, a message this late no longer waits for the previous response.
const WIDE_AFTER_MS: EpochMs = 1_000;
const BATCH: usize = 64;
/// A batch exceeds this only if its first message does.
const BATCH_BYTES: usize = 1 << 20;
/// How long a lane stops batching after a batch got no response. A fault that blocks large frames
/// may let small ones pass.
const SINGLY: Duration = Duration::from_secs(10);

/// Window, backoff and batching settings of a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pace {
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

impl Pace {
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
pub struct Try {
    /// The message.
    pub due: Due,
    /// Whether it may share a request with others of its lane.
    pub together: bool,
    era: u32,
    refusals: Option<Refusals>,
}

impl Try {
    /// Number of times the message was rejected.
    pub(super) fn refusals(&self) -> u32 {
        self.refusals.map_or(0, |refusals| refusals.count)
    }
}

#[derive(Debug, Clone, Copy)]
struct Refusals {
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
pub(crate) struct Underway {
    pub(crate) in_flight: bool,
    pub(crate) refusals: u32,
    /// The cause of the latest rejection.
    pub(crate) cause: Option<Parked>,
    pub(crate) is_parked: bool,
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
    slow: BTreeMap<(Duration, Due), Refusals>,
    parked: Vec<(Due, Parked)>,
    under_way: usize,
    slow_under_way: usize,
    window: usize,
    pause: Option<Pause>,
    /// Incremented at each backoff. Failures of attempts from an older epoch belong to the same
    /// incident, so they neither double the backoff nor halve the window again.
    era: u32,
    /// In-flight attempts started in the current epoch.
    of_this_era: usize,
    batches_after_ms: Option<EpochMs>,
    singly_until: Duration,
    /// Whether the most recently sent messages could not be batched with others.
    unshared: bool,
}

impl Lane {
    /// Creates an empty lane.
    pub fn new(pace: &Pace, ordered: bool) -> Self {
        let batches_after = pace.batches_after.filter(|_| !ordered);
        Self {
            ordered,
            waiting: VecDeque::new(),
            stop: (EpochMs::MAX, Lsn(u64::MAX)),
            slow: BTreeMap::new(),
            parked: Vec::new(),
            under_way: 0,
            slow_under_way: 0,
            window: if ordered { 1 } else { pace.window.0 },
            pause: None,
            era: 0,
            of_this_era: 0,
            batches_after_ms: batches_after.and_then(|after| after.as_millis().try_into().ok()),
            singly_until: Duration::ZERO,
            unshared: false,
        }
    }

    // === Queueing ===

    /// Adds a due message.
    pub fn push(&mut self, due: Due) {
        // New messages nearly always go to the back, and retries to the front.
        if self.waiting.back().is_none_or(|last| *last < due) {
            self.waiting.push_back(due);
        } else {
            let at = self.waiting.partition_point(|other| *other < due);
            self.waiting.insert(at, due);
        }
    }

    /// Removes and returns the waiting messages after the first `keep` that `can_spill` accepts.
    pub fn shed(&mut self, keep: usize, may: &dyn Fn(&Due) -> bool) -> Vec<Due> {
        let behind = self.waiting.split_off(keep.min(self.waiting.len()));
        let (given, stay): (Vec<_>, Vec<_>) = behind.into_iter().partition(may);
        self.waiting.extend(stay);
        given
    }

    /// Blocks messages from `stop` on until earlier ones arrive. Returns whether the next waiting
    /// message is blocked.
    pub fn stop_at(&mut self, stop: Place) -> bool {
        self.stop = stop;
        !self.waiting.is_empty() && self.next_waiting().is_none()
    }

    // === Starting attempts ===

    /// Starts the next unbatched attempt, if allowed. The message is always due by `wall`.
    pub fn start(&mut self, now: Duration, wall: EpochMs) -> Option<Try> {
        let refused = self.refused_at(now, wall).filter(|(at, _)| *at <= now);
        if let Some((_, key)) = refused {
            let refusals = self.slow.remove(&key)?;
            self.slow_under_way += 1;
            return Some(self.begun(key.1, Some(refusals), false));
        }
        let may = self.fresh_at(now, wall) == Some(now) && !self.sends_batches(now, wall);
        let due = may.then(|| self.waiting.pop_front())??;
        Some(self.begun(due, None, false))
    }

    /// Starts the next batch, in send order. It is empty while a round is in flight or batching is
    /// off, and smaller for a busy broker.
    pub fn start_batch(&mut self, now: Duration, wall: EpochMs) -> Vec<Try> {
        self.start_batch_of(BATCH, now, wall)
    }

    /// Like [`Lane::start_batch`], with at most `limit` messages.
    pub(super) fn start_batch_of(&mut self, most: usize, now: Duration, wall: EpochMs) -> Vec<Try> {
        let mut batch = Vec::new();
        if self.fresh_at(now, wall) != Some(now) || !self.sends_batches(now, wall) {
            return batch;
        }
        let (most, mut bytes) = (self.room().min(most).min(BATCH), 0);
        while batch.len() < most
            && let Some(due) = self.next_waiting().copied().filter(|due| due.due_ms <= wall)
        {
            bytes += due.len as usize;
            if bytes > BATCH_BYTES && !batch.is_empty() {
                break;
            }
            self.waiting.pop_front();
            batch.push(self.begun(due, None, true));
        }
        batch
    }

    fn begun(&mut self, due: Due, refusals: Option<Refusals>, together: bool) -> Try {
        self.under_way += 1;
        self.of_this_era += 1;
        Try { due, together, era: self.era, refusals }
    }

    /// The monotonic time at which [`Lane::start`] may next succeed, or `None` if the lane must
    /// wait for an event.
    pub fn wake(&self, now: Duration, wall: EpochMs) -> Option<Duration> {
        let refused = self.refused_at(now, wall).map(|(at, _)| at);
        refused.into_iter().chain(self.fresh_at(now, wall)).min()
    }

    /// Returns the start time and map key of the next rejected message.
    fn refused_at(&self, now: Duration, wall: EpochMs) -> Option<(Duration, (Duration, Due))> {
        let key = self.next_refused()?;
        let (at, due) = key;
        Some((self.free_at(now)?.max(at).max(reached(due.due_ms, now, wall)), key))
    }

    /// When the first waiting message may start.
    fn fresh_at(&self, now: Duration, wall: EpochMs) -> Option<Duration> {
        let first = self.next_waiting()?;
        if self.ordered && self.next_refused().is_some() {
            return None;
        }
        let from = match self.under_way > self.slow_under_way {
            false => first.due_ms,
            true if self.goes_wide() => first.due_ms.saturating_add(WIDE_AFTER_MS),
            true => return None,
        };
        Some(self.free_at(now)?.max(reached(from, now, wall)))
    }

    /// The earliest start time that the backoff allows, or `None` if the window is full.
    fn free_at(&self, now: Duration) -> Option<Duration> {
        let free = self.pause.filter(|pause| !pause.roused).map_or(now, |p| p.until.max(now));
        (self.room() > 0).then_some(free)
    }

    /// Whether the lane may pipeline requests when it is late, because it cannot batch.
    fn goes_wide(&self) -> bool {
        !self.ordered && (self.unshared || self.batches_after_ms.is_none())
    }

    /// Whether the next message is batched with those that follow it.
    fn sends_batches(&self, now: Duration, wall: EpochMs) -> bool {
        let first = self.next_waiting().zip(self.batches_after_ms);
        let late = first.is_some_and(|(first, after)| first.due_ms.saturating_add(after) <= wall);
        late && !self.unshared && self.pause.is_none() && now >= self.singly_until
    }

    /// The first waiting message, unless `stop` blocks it.
    fn next_waiting(&self) -> Option<&Due> {
        self.waiting.front().filter(|first| (first.due_ms, first.lsn) < self.stop)
    }

    /// The next rejected message and its retry time. In an ordered lane, it waits for earlier
    /// messages and blocks all later ones.
    fn next_refused(&self) -> Option<(Duration, Due)> {
        if !self.ordered {
            return self.slow.keys().next().filter(|_| self.slow_room() > 0).copied();
        }
        // There are several only if an earlier message arrived later and was also rejected.
        let first = self.slow.keys().min_by_key(|(_, due)| *due)?;
        self.waiting.front().is_none_or(|waiting| first.1 < *waiting).then_some(*first)
    }

    /// Number of additional messages that may start. After a backoff, one trial message goes first.
    fn room(&self) -> usize {
        match self.pause {
            Some(_) if !self.ordered => 1usize.saturating_sub(self.of_this_era),
            Some(_) => 1usize.saturating_sub(self.under_way),
            None => self.window.saturating_sub(self.under_way),
        }
    }

    /// Rejected messages use at most a quarter of the window, so that they cannot starve others.
    fn slow_room(&self) -> usize {
        (self.window / 4).max(1).saturating_sub(self.slow_under_way)
    }

    // === Attempt results ===

    /// Records that the broker stored the message.
    pub fn stored(&mut self, done: Try, pace: &Pace) {
        self.answered(&done);
        if self.pause.is_none() && !self.ordered {
            self.window = (self.window + 1).min(pace.window.1);
        }
    }

    /// Requeues the message and makes the whole lane back off. `jitter` is between 0 and 1.
    pub fn failed(&mut self, back: Try, busy: bool, now: Duration, pace: &Pace, jitter: f64) {
        let news = back.era == self.era;
        self.untried(back, now);
        if news {
            if busy {
                self.window = (self.window / 2).max(1);
            }
            self.stall(now, pace, jitter);
        }
    }

    /// Requeues the message without counting the attempt.
    pub fn untried(&mut self, back: Try, now: Duration) {
        self.returned(&back);
        match back.refusals {
            // Its retry delay has already passed.
            Some(refusals) => drop(self.slow.insert((now, back.due), refusals)),
            None => self.push(back.due),
        }
    }

    /// Records a rejection and schedules a retry. After `park_after`, parks the message instead and
    /// returns true. An ordered lane is blocked until the message is stored or parked.
    pub fn refused(&mut self, back: Try, cause: Parked, now: Duration, pace: &Pace) -> bool {
        self.answered(&back);
        let refusals = match back.refusals {
            Some(Refusals { first, count: count @ 1.., .. }) => {
                Refusals { first, count: count.saturating_add(1), cause: Some(cause) }
            }
            _ => Refusals { first: now, count: 1, cause: Some(cause) },
        };
        if now.saturating_sub(refusals.first) >= pace.park_after {
            self.parked.push((back.due, cause));
            return true;
        }
        let doublings = refusals.count.saturating_sub(1).min(30);
        let wait = pace.slow.0.saturating_mul(1 << doublings).min(pace.slow.1);
        self.slow.insert((now.saturating_add(wait), back.due), refusals);
        false
    }

    /// Schedules an immediate unbatched retry of a message whose batch was rejected.
    pub fn apart(&mut self, back: Try, now: Duration) {
        self.answered(&back);
        self.slow.insert((now, back.due), Refusals { first: now, count: 0, cause: None });
    }

    /// Parks a message that cannot be read from disk.
    pub fn unreadable(&mut self, back: Try) {
        self.returned(&back);
        self.parked.push((back.due, Parked::Unreadable));
    }

    /// Any verdict on a message shows that the broker works, and ends the backoff.
    fn answered(&mut self, done: &Try) {
        if done.era == self.era {
            self.pause = None;
        }
        self.returned(done);
    }

    fn returned(&mut self, done: &Try) {
        self.under_way = self.under_way.saturating_sub(1);
        if done.era == self.era {
            self.of_this_era = self.of_this_era.saturating_sub(1);
        }
        if done.refusals.is_some() {
            self.slow_under_way = self.slow_under_way.saturating_sub(1);
        }
    }

    // === Lane state ===

    /// Records whether the most recently sent messages could be batched with others.
    pub(super) fn shared(&mut self, could: bool) {
        self.unshared = !could;
    }

    /// Suspends batching after a batch got no response.
    pub fn go_singly(&mut self, now: Duration) {
        self.singly_until = now.saturating_add(SINGLY);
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
    pub(super) fn forgive(&mut self, causes: impl Fn(Parked) -> bool) -> usize {
        let slow = self.slow.extract_if(.., |_, refusals| refusals.cause.is_some_and(&causes));
        let mut forgiven: Vec<Due> = slow.map(|((_, due), _)| due).collect();
        let slow = forgiven.len();
        forgiven.extend(self.parked.extract_if(.., |(_, why)| causes(*why)).map(|(due, _)| due));
        forgiven.iter().for_each(|due| self.push(*due));
        forgiven.len() - slow
    }

    /// The parked messages and their reasons.
    pub fn parked(&self) -> &[(Due, Parked)] {
        &self.parked
    }

    /// Earliest due time among the waiting and rejected messages.
    pub(super) fn oldest_ms(&self) -> Option<EpochMs> {
        let slow = self.slow.keys().map(|(_, due)| due.due_ms);
        slow.chain(self.waiting.front().map(|due| due.due_ms)).min()
    }

    /// Visits every message that is not in flight.
    pub(super) fn tell(&self, each: &mut dyn FnMut(Lsn, Underway)) {
        self.waiting.iter().for_each(|due| each(due.lsn, Underway::default()));
        for ((_, due), Refusals { count, cause, .. }) in &self.slow {
            let (refusals, cause) = (*count, *cause);
            each(due.lsn, Underway { refusals, cause, ..Underway::default() });
        }
        for (due, why) in &self.parked {
            let cause = Some(*why);
            each(due.lsn, Underway { cause, is_parked: true, ..Underway::default() });
        }
    }

    /// Whether a newly due message would have to wait for others.
    pub(super) fn is_leaving(&self) -> bool {
        let aside = if self.ordered { 0 } else { self.refused_now() };
        self.len() > self.parked.len() + aside
    }

    /// Number of rejected messages that await a retry or are in flight.
    pub fn refused_now(&self) -> usize {
        self.slow.len() + self.slow_under_way
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.under_way > 0
    }

    /// Number of messages in any state.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.slow.len() + self.parked.len() + self.under_way
    }

    /// Whether the lane has no messages and can be dropped.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// When to check whether the wall clock has reached `due_ms`. The message was already due, so a
/// future time means that the clock was set back. It may change again without notice.
fn reached(due_ms: EpochMs, now: Duration, wall: EpochMs) -> Duration {
    let left = u64::try_from(due_ms.saturating_sub(wall)).unwrap_or(0);
    now.saturating_add(Duration::from_millis(left).min(CLOCK_CHECK))
}

#[cfg(test)]
mod tests;
