//! One lane: the due messages of one queue of one topic on one broker, and when each may be tried.
//!
//! A state machine without I/O or clock: times are arguments, `now` monotonic, `wall` the wall
//! clock. A message is always in exactly one place: waiting, under way (a [`Try`] that must be
//! given back), slow (refused), or parked.
//!
//! What is due starts together, and the next when all of it is back, so that the broker stores it in
//! order; a refused message steps aside. Only a lane that is late, and whose messages cannot share a
//! request, has several requests under way. An ordered lane has one message under way, the first of all
//! it has: also while that one is refused, the later ones wait behind it. Driven by
//! [`super::dispatcher`] alone.

mod backoff;
mod withdraw;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::backoff::Pause;
use crate::clock::EpochMs;
use crate::store::{Due, Lsn, Place};

/// Longest time between two looks at a wall clock that was set back.
const CLOCK_CHECK: Duration = Duration::from_millis(500);
/// How late a message is when it no longer waits for the one before it, in a lane without batches.
const WIDE_AFTER_MS: EpochMs = 1_000;
/// Messages of a batch, at most.
const BATCH: usize = 64;
/// Bytes of them, at most, unless the first alone has more.
const BATCH_BYTES: usize = 1 << 20;
/// How long a lane does without batches after one went unanswered: what is in the way of a large
/// frame may let small ones pass.
const SINGLY: Duration = Duration::from_secs(10);

/// The numbers by which lanes go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pace {
    /// Messages under way at first, and at most.
    pub window: (usize, usize),
    /// Wait after a failure of the lane: first, and at most. Doubled from failure to failure.
    pub pause: (Duration, Duration),
    /// Wait after a refusal of a message: first, and at most. Doubled from refusal to refusal.
    pub slow: (Duration, Duration),
    /// How long a refused message is tried before it is parked.
    pub park_after: Duration,
    /// How late a lane is when it begins to send in batches; `None`: it never does.
    pub batches_after: Option<Duration>,
}

impl Pace {
    /// The usual numbers.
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

/// A message under way. Not `Clone`: it goes back to its lane by exactly one of the methods that
/// take it, so that it is neither lost nor sent twice at once.
#[derive(Debug)]
#[must_use = "a try that is not given back is a lost message"]
pub struct Try {
    /// The message.
    pub due: Due,
    /// Whether it may share a request with others of its lane.
    pub together: bool,
    era: u32,
    refusals: Option<Refusals>,
}

impl Try {
    /// How often a broker has refused the message.
    pub(super) fn refusals(&self) -> u32 {
        self.refusals.map_or(0, |refusals| refusals.count)
    }
}

/// What is remembered of a refused message.
#[derive(Debug, Clone, Copy)]
struct Refusals {
    first: Duration,
    count: u32,
    /// The last one.
    cause: Option<Parked>,
}

/// Why a message is tried no more, until [`Lane::redrive`] or a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parked {
    /// A broker refused it for [`Pace::park_after`], last with this code.
    Refused(i32),
    /// A broker has hung up on it, and on nothing else, for [`Pace::park_after`].
    HungUp,
    /// It cannot be read back from disk.
    Unreadable,
}

/// What is known of a message on its way.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Underway {
    /// A broker has been sent it and has not answered.
    pub(crate) in_flight: bool,
    pub(crate) refusals: u32,
    /// Why it was refused last.
    pub(crate) cause: Option<Parked>,
    pub(crate) is_parked: bool,
}

/// See the module.
#[derive(Debug)]
pub struct Lane {
    /// Whether a later message must never be stored before an earlier one.
    ordered: bool,
    /// By (due, LSN).
    waiting: VecDeque<Due>,
    /// Nothing starts that stands there or behind.
    stop: Place,
    /// By the time of the next try.
    slow: BTreeMap<(Duration, Due), Refusals>,
    parked: Vec<(Due, Parked)>,
    under_way: usize,
    slow_under_way: usize,
    window: usize,
    pause: Option<Pause>,
    /// Counts pauses. The failures of tries that started before the last pause belong to the event
    /// that caused it: they neither double the wait nor halve the window again.
    era: u32,
    /// Of `under_way`, those started in this era.
    of_this_era: usize,
    /// [`Pace::batches_after`], ms.
    batches_after_ms: Option<EpochMs>,
    singly_until: Duration,
    /// Whether the messages that went last could not share a request with any others.
    unshared: bool,
}

impl Lane {
    /// An empty lane.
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

    // === In ===

    /// Takes a message that fell due.
    pub fn push(&mut self, due: Due) {
        // Nearly always at an end: the latest so far, or back after a try.
        if self.waiting.back().is_none_or(|last| *last < due) {
            self.waiting.push_back(due);
        } else {
            let at = self.waiting.partition_point(|other| *other < due);
            self.waiting.insert(at, due);
        }
    }

    /// Gives back those behind the first `keep` that `may` go; they have not been tried.
    pub fn shed(&mut self, keep: usize, may: &dyn Fn(&Due) -> bool) -> Vec<Due> {
        let behind = self.waiting.split_off(keep.min(self.waiting.len()));
        let (given, stay): (Vec<_>, Vec<_>) = behind.into_iter().partition(may);
        self.waiting.extend(stay);
        given
    }

    /// From there on messages wait for others that are to come before them. Whether any does.
    pub fn stop_at(&mut self, stop: Place) -> bool {
        self.stop = stop;
        !self.waiting.is_empty() && self.next_waiting().is_none()
    }

    // === Out ===

    /// The next message to try, if one may start now. Never one that is not due by `wall`.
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

    /// The next messages to try together, in this order; none while others are under way, or where each
    /// is to go alone. A busy broker gets fewer.
    pub fn start_batch(&mut self, now: Duration, wall: EpochMs) -> Vec<Try> {
        self.start_batch_of(BATCH, now, wall)
    }

    /// As [`Lane::start_batch`], of so many at most.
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

    /// The monotonic time at which [`Lane::start`] may have more to give though nothing comes back;
    /// `None` when only an event can change that.
    pub fn wake(&self, now: Duration, wall: EpochMs) -> Option<Duration> {
        let refused = self.refused_at(now, wall).map(|(at, _)| at);
        refused.into_iter().chain(self.fresh_at(now, wall)).min()
    }

    /// Which refused message is next, and when.
    fn refused_at(&self, now: Duration, wall: EpochMs) -> Option<(Duration, (Duration, Due))> {
        let key = self.next_refused()?;
        let (at, due) = key;
        Some((self.free_at(now)?.max(at).max(reached(due.due_ms, now, wall)), key))
    }

    /// When the next message may start that was not refused.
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

    /// When anything may start; `None` while too much is under way.
    fn free_at(&self, now: Duration) -> Option<Duration> {
        let free = self.pause.filter(|pause| !pause.roused).map_or(now, |p| p.until.max(now));
        (self.room() > 0).then_some(free)
    }

    /// Whether several requests are under way when one at a time was not enough: no message shares one.
    fn goes_wide(&self) -> bool {
        !self.ordered && (self.unshared || self.batches_after_ms.is_none())
    }

    /// Whether the next message shares its request with those behind it.
    fn sends_batches(&self, now: Duration, wall: EpochMs) -> bool {
        let first = self.next_waiting().zip(self.batches_after_ms);
        let late = first.is_some_and(|(first, after)| first.due_ms.saturating_add(after) <= wall);
        late && !self.unshared && self.pause.is_none() && now >= self.singly_until
    }

    /// The first that was not tried, unless it has to wait for others.
    fn next_waiting(&self) -> Option<&Due> {
        self.waiting.front().filter(|first| (first.due_ms, first.lsn) < self.stop)
    }

    /// The refused message that is next, and when. In an ordered lane none is while an earlier
    /// message waits, and while one is, everything waits for it.
    fn next_refused(&self) -> Option<(Duration, Due)> {
        if !self.ordered {
            return self.slow.keys().next().filter(|_| self.slow_room() > 0).copied();
        }
        // Seldom more than one: another is refused only if it is earlier and came later.
        let first = self.slow.keys().min_by_key(|(_, due)| *due)?;
        self.waiting.front().is_none_or(|waiting| first.1 < *waiting).then_some(*first)
    }

    /// Messages that may start beside those under way, as far as the broker is concerned. After a pause
    /// one goes ahead of the others.
    fn room(&self) -> usize {
        match self.pause {
            Some(_) if !self.ordered => 1usize.saturating_sub(self.of_this_era),
            Some(_) => 1usize.saturating_sub(self.under_way),
            None => self.window.saturating_sub(self.under_way),
        }
    }

    /// Refused messages take at most a quarter of the window, so that the others always pass.
    fn slow_room(&self) -> usize {
        (self.window / 4).max(1).saturating_sub(self.slow_under_way)
    }

    // === Back ===

    /// A broker has it.
    pub fn stored(&mut self, done: Try, pace: &Pace) {
        self.answered(&done);
        if self.pause.is_none() && !self.ordered {
            self.window = (self.window + 1).min(pace.window.1);
        }
    }

    /// The lane failed: the message goes back to its place, and all wait. `jitter` is from 0 to 1.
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

    /// The message goes back to its place, as if it had not been tried.
    pub fn untried(&mut self, back: Try, now: Duration) {
        self.returned(&back);
        match back.refusals {
            // It has waited for its turn before; only the lane's own state holds it up now.
            Some(refusals) => drop(self.slow.insert((now, back.due), refusals)),
            None => self.push(back.due),
        }
    }

    /// The broker refuses this message: it is tried again later, and parked when that has been
    /// going on for long, for `cause`. Answers whether it is parked now. The others of the lane go
    /// on, in an ordered lane once it is parked.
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

    /// The broker refuses a batch with this message in it: it goes next, and alone.
    pub fn apart(&mut self, back: Try, now: Duration) {
        self.answered(&back);
        self.slow.insert((now, back.due), Refusals { first: now, count: 0, cause: None });
    }

    /// The message cannot be read back: it is parked at once.
    pub fn unreadable(&mut self, back: Try) {
        self.returned(&back);
        self.parked.push((back.due, Parked::Unreadable));
    }

    /// A broker answered, whatever it said of the message: the lane is well.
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

    // === The lane as a whole ===

    /// Whether the messages that went last could have shared their request with others.
    pub(super) fn shared(&mut self, could: bool) {
        self.unshared = !could;
    }

    /// A batch went unanswered: there are none for a while.
    pub fn go_singly(&mut self, now: Duration) {
        self.singly_until = now.saturating_add(SINGLY);
    }

    /// Parked messages are tried again, as if they had just fallen due. Answers how many.
    pub fn redrive(&mut self) -> usize {
        let parked = std::mem::take(&mut self.parked);
        for (due, _) in &parked {
            self.push(*due);
        }
        parked.len()
    }

    /// What was last refused for such causes, parked or not, is tried again as if it had just fallen due.
    /// Answers how many of it were parked.
    pub(super) fn forgive(&mut self, causes: impl Fn(Parked) -> bool) -> usize {
        let slow = self.slow.extract_if(.., |_, refusals| refusals.cause.is_some_and(&causes));
        let mut forgiven: Vec<Due> = slow.map(|((_, due), _)| due).collect();
        let slow = forgiven.len();
        forgiven.extend(self.parked.extract_if(.., |(_, why)| causes(*why)).map(|(due, _)| due));
        forgiven.iter().for_each(|due| self.push(*due));
        forgiven.len() - slow
    }

    /// What is parked, and why.
    pub fn parked(&self) -> &[(Due, Parked)] {
        &self.parked
    }

    /// Due time of the first message that waits for another try.
    pub(super) fn oldest_ms(&self) -> Option<EpochMs> {
        let slow = self.slow.keys().map(|(_, due)| due.due_ms);
        slow.chain(self.waiting.front().map(|due| due.due_ms)).min()
    }

    /// Tells of every message that is not under way.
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

    /// Whether a message that falls due now has to wait for others.
    pub(super) fn is_leaving(&self) -> bool {
        let aside = if self.ordered { 0 } else { self.refused_now() };
        self.len() > self.parked.len() + aside
    }

    /// Refused messages, waiting or under way.
    pub fn refused_now(&self) -> usize {
        self.slow.len() + self.slow_under_way
    }

    /// Whether a broker has any of its messages.
    pub(super) fn is_under_way(&self) -> bool {
        self.under_way > 0
    }

    /// Messages in the lane, wherever they are.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.slow.len() + self.parked.len() + self.under_way
    }

    /// Whether the lane can be forgotten.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// When to look whether the wall clock has reached `due_ms`. It was reached before, or the message
/// would not be here, so the clock was set back, and may be set again without a notice.
fn reached(due_ms: EpochMs, now: Duration, wall: EpochMs) -> Duration {
    let left = u64::try_from(due_ms.saturating_sub(wall)).unwrap_or(0);
    now.saturating_add(Duration::from_millis(left).min(CLOCK_CHECK))
}

#[cfg(test)]
mod tests;
