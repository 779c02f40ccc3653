mod batches;
mod order;

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::store::{Home, LaneId, Lsn};

const MS: Duration = Duration::from_millis(1);
const S: Duration = Duration::from_secs(1);

/// Settings with batching disabled.
fn lane_config() -> LaneConfig {
    LaneConfig { batches_after: None, ..LaneConfig::new(15 * 60 * S) }
}

fn due(due_ms: EpochMs, lsn: u64) -> Due {
    Due { due_ms, lsn: Lsn(lsn), len: 100, lane: LaneId(1), home: Home::default() }
}

fn lane_of(count: u64) -> Lane {
    let mut lane = Lane::new(&lane_config(), false);
    for lsn in 0..count {
        lane.push(due(10, lsn));
    }
    lane
}

/// A wall-clock time at which all messages are late enough to be pipelined.
const LATE: EpochMs = 1_000_000;

/// Starts every attempt that a late lane allows at `now`.
fn start_all(lane: &mut Lane, now: Duration) -> Vec<Attempt> {
    std::iter::from_fn(|| lane.start(now, LATE)).collect()
}

fn lsns(attempts: &[Attempt]) -> Vec<u64> {
    attempts.iter().map(|attempt| attempt.due.lsn.0).collect()
}

#[test]
fn messages_start_by_due_time_then_by_acceptance() {
    let mut lane = Lane::new(&lane_config(), false);
    for (due_ms, lsn) in [(30, 1), (10, 9), (20, 5), (10, 3), (30, 0)] {
        lane.push(due(due_ms, lsn));
    }
    let mut started = start_all(&mut lane, S);
    assert_eq!(lsns(&started), [3, 9, 5, 0, 1]);
    // Requeued messages keep their position.
    lane.untried(started.remove(3), S);
    lane.untried(started.remove(1), S);
    assert_eq!(lsns(&start_all(&mut lane, S)), [9, 0]);
}

#[test]
fn nothing_starts_before_its_due_time() {
    let mut lane = lane_of(0);
    lane.push(due(5_000, 1));
    lane.push(due(5_001, 2));
    assert!(lane.start(S, 4_999).is_none());
    assert_eq!(lane.wake(S, 4_999), Some(S + MS));
    assert_eq!(lane.wake(S, 0), Some(S + CLOCK_CHECK_INTERVAL));
    let first = lane.start(S, 5_000).unwrap();
    assert!(lane.start(S, 5_000).is_none());
    // A rejected message also waits for a clock that was set back.
    assert!(!lane.refused(first, Parked::Refused(17), S, &lane_config()));
    assert!(lane.start(9 * S, 4_999).is_none());
    assert_eq!(lane.wake(9 * S, 4_999), Some(9 * S + MS));
    assert_eq!(lsns(&start_all(&mut lane, 9 * S)), [1, 2]);
}

#[test]
fn window_grows_on_success_and_halves_once_per_backoff() {
    let mut lane = lane_of(10_000);
    let started = start_all(&mut lane, S);
    assert_eq!(started.len(), 64);
    for attempt in started {
        lane.stored(attempt, &lane_config());
    }
    let started = start_all(&mut lane, S);
    assert_eq!(started.len(), 128);
    for attempt in started {
        lane.failed(attempt, true, S, &lane_config(), 1.0);
    }
    assert!(start_all(&mut lane, S + 9 * MS).is_empty());
    // One trial message goes first, and the rest follow once it is stored.
    let mut first = start_all(&mut lane, S + 10 * MS);
    assert_eq!(lsns(&first), [64]);
    lane.stored(first.remove(0), &lane_config());
    assert_eq!(start_all(&mut lane, S + 10 * MS).len(), 65);
    let mut lane = lane_of(100_000);
    for _ in 0..10 {
        for attempt in start_all(&mut lane, S) {
            lane.stored(attempt, &lane_config());
        }
    }
    assert_eq!(start_all(&mut lane, S).len(), 256);
}

#[test]
fn backoff_doubles_to_max_and_resets_after_response() {
    let mut lane = lane_of(3);
    let mut now = S;
    for wait_ms in
        [10, 20, 40, 80, 160, 320, 640, 1_280, 2_560, 5_120, 10_240, 20_480, 30_000, 30_000]
    {
        let attempt = lane.start(now, 100).unwrap();
        lane.failed(attempt, false, now, &lane_config(), 1.0);
        let until = now + Duration::from_millis(wait_ms);
        assert_eq!(lane.wake(now, 100), Some(until));
        assert!(lane.start(until - MS, 100).is_none());
        now = until;
    }
    let attempt = lane.start(now, 100).unwrap();
    // A rejection is a response, so it resets the backoff.
    assert!(!lane.refused(attempt, Parked::Refused(13), now, &lane_config()));
    let attempt = lane.start(now, 100).unwrap();
    lane.failed(attempt, false, now, &lane_config(), 0.0);
    assert_eq!(lane.wake(now, 100), Some(now + Duration::from_micros(7_500)));
}

#[test]
fn success_from_older_epoch_does_not_end_backoff() {
    let mut lane = lane_of(3);
    let mut started = start_all(&mut lane, S);
    lane.failed(started.remove(0), false, S, &lane_config(), 1.0);
    lane.stored(started.remove(0), &lane_config());
    assert!(start_all(&mut lane, S).is_empty());
    // A late failure from the same incident does not extend the backoff.
    lane.failed(started.remove(0), false, S + 9 * MS, &lane_config(), 1.0);
    assert_eq!(lane.wake(S + 9 * MS, 100), Some(S + 10 * MS));
    lane.hurry(S + 9 * MS);
    assert_eq!(lsns(&start_all(&mut lane, S + 9 * MS)), [0]);
}

#[test]
fn backoff_restarts_at_minimum_after_recovery() {
    let mut lane = lane_of(1);
    let mut now = S;
    for _ in 0..20 {
        let attempt = lane.start(now, 100).unwrap();
        lane.failed(attempt, false, now, &lane_config(), 1.0);
        now = lane.wake(now, 100).unwrap();
    }
    lane.hurry(now);
    let attempt = lane.start(now, 100).unwrap();
    lane.failed(attempt, true, now, &lane_config(), 1.0);
    assert_eq!(lane.wake(now, 100), Some(now + 10 * MS));
}

#[test]
fn failed_early_trial_leaves_backoff_unchanged() {
    let mut lane = lane_of(3);
    let fail = |lane: &mut Lane, now| {
        let attempt = lane.start(now, 100).unwrap();
        assert!(lane.start(now, 100).is_none(), "only one trial message may start");
        lane.failed(attempt, true, now, &lane_config(), 1.0);
        lane.wake(now, 100).unwrap() - now
    };
    let mut now = S;
    for wait in [10, 20, 40, 80, 160] {
        assert_eq!(fail(&mut lane, now), wait * MS);
        now += wait * MS;
    }
    assert_eq!(fail(&mut lane, now), 320 * MS);
    for passed in 1..20 {
        let now = now + passed * MS;
        assert!(lane.start(now, 100).is_none());
        assert!(lane.allow_early_trial(now, 100) && !lane.allow_early_trial(now, 100));
        assert_eq!(fail(&mut lane, now), (320 - passed) * MS);
    }
    now += 320 * MS;
    assert_eq!(fail(&mut lane, now), 640 * MS);
    // A successful trial ends the backoff.
    assert!(lane.allow_early_trial(now, 100));
    let attempt = lane.start(now, 100).unwrap();
    lane.stored(attempt, &lane_config());
    assert!(!lane.is_paused() && !lane.allow_early_trial(now, 100));
    assert_eq!(start_all(&mut lane, now).len(), 2);
}

#[test]
fn no_early_trial_without_a_sendable_message() {
    let mut lane = lane_of(1);
    let attempt = lane.start(S, 100).unwrap();
    lane.failed(attempt, true, S, &lane_config(), 1.0);
    assert!(!lane.allow_early_trial(S, 9), "the clock was set back");
    assert!(lane.withdraw((10, Lsn(0))).is_some());
    assert!(!lane.allow_early_trial(S, 100));
}

#[test]
fn requeues_rejected_messages_by_cause() {
    let (mut lane, cause) = (lane_of(5), Parked::Refused(17));
    let config = LaneConfig { park_after: 2 * S, ..lane_config() };
    let mut attempts = start_all(&mut lane, S);
    let apart = attempts.pop().unwrap();
    lane.apart(apart, S);
    let other = attempts.pop().unwrap();
    assert!(!lane.refused(other, Parked::Refused(13), S, &config));
    for rejected in attempts {
        assert!(!lane.refused(rejected, cause, S, &config));
    }
    for lsn in [4, 0] {
        let rejected = lane.start(3 * S, 100).unwrap();
        assert_eq!(rejected.due.lsn, Lsn(lsn));
        assert_eq!(lane.refused(rejected, cause, 3 * S, &config), lsn == 0);
    }
    assert_eq!(lane.requeue_rejected(|why| why == cause), 1);
    assert!(lane.parked().is_empty());
    assert_eq!(lane.refused_now(), 1, "the message with another cause stays rejected");
    assert_eq!(lsns(&start_all(&mut lane, 3 * S)), [3, 0, 1, 2, 4]);
}

#[test]
fn rejected_message_retries_separately_until_parked() {
    let mut lane = lane_of(2);
    let bad = lane.start(S, 100).unwrap();
    assert!(!lane.refused(bad, Parked::Refused(17), S, &lane_config()));
    let good = lane.start(S, 100).unwrap();
    lane.stored(good, &lane_config());
    let (mut now, mut waits) = (S, Vec::new());
    loop {
        let next = lane.wake(now, 100).unwrap();
        waits.push((next - now).as_secs());
        now = next;
        lane.push(due(10, 1_000 + now.as_secs()));
        let bad = lane.start(now, 100).unwrap();
        assert_eq!(bad.due.lsn, Lsn(0));
        let good = lane.start(now, 100).unwrap();
        lane.stored(good, &lane_config());
        if lane.refused(bad, Parked::Refused(17), now, &lane_config()) {
            break;
        }
    }
    assert_eq!(waits[..8], [1, 2, 4, 8, 16, 32, 60, 60]);
    assert_eq!(now, S + Duration::from_secs(903));
    assert_eq!(lane.parked(), [(due(10, 0), Parked::Refused(17))]);
    assert_eq!((lane.wake(now, 100), lane.len()), (None, 1));
    assert!(!lane.is_empty());
    // A redrive restarts the `park_after` period.
    assert_eq!(lane.redrive(), 1);
    let again = lane.start(now, 100).unwrap();
    assert_eq!(again.due, due(10, 0));
    assert!(!lane.refused(again, Parked::Refused(17), now, &lane_config()));
}

#[test]
fn rejected_messages_do_not_starve_others() {
    let mut lane = lane_of(64);
    for attempt in start_all(&mut lane, S) {
        assert!(!lane.refused(attempt, Parked::Refused(16), S, &lane_config()));
    }
    for lsn in 100..200 {
        lane.push(due(20, lsn));
    }
    let started = lsns(&start_all(&mut lane, 2 * S));
    assert_eq!(started, (0..16).chain(100..148).collect::<Vec<_>>());
}

#[test]
fn unreadable_message_is_parked_immediately() {
    let mut lane = lane_of(2);
    let attempt = lane.start(S, 100).unwrap();
    lane.unreadable(attempt);
    assert_eq!(lane.parked(), [(due(10, 0), Parked::Unreadable)]);
    assert_eq!(lsns(&start_all(&mut lane, S)), [1]);
}

// === Ordered ===

#[test]
fn stop_blocks_later_messages_and_shed_removes_them() {
    let mut lane = lane_of(6);
    let position = |lsn| (10, Lsn(lsn));
    let first = lane.start(S, i64::MAX).unwrap();
    let spilled = lane.shed(2, &|due| due.lsn != Lsn(4));
    assert_eq!(spilled.iter().map(|due| due.lsn.0).collect::<Vec<_>>(), [3, 5]);
    assert!(!lane.stop_at(position(2)));
    let second = lane.start(S, i64::MAX).unwrap();
    assert_eq!((first.due.lsn, second.due.lsn), (Lsn(0), Lsn(1)));
    assert!(lane.start(S, i64::MAX).is_none() && lane.wake(S, i64::MAX).is_none());
    assert!(lane.stop_at(position(2)));
    assert!(!lane.stop_at(position(9)));
    assert_eq!(lsns(&start_all(&mut lane, S)), [2, 4]);
}

fn ordered_lane_of(count: u64) -> Lane {
    let mut lane = Lane::new(&lane_config(), true);
    for lsn in 0..count {
        lane.push(due(10, lsn));
    }
    lane
}

#[test]
fn ordered_lane_has_one_message_in_flight() {
    let mut lane = ordered_lane_of(0);
    for (due_ms, lsn) in [(30, 1), (10, 9), (10, 3)] {
        lane.push(due(due_ms, lsn));
    }
    let mut stored = Vec::new();
    while let Some(attempt) = lane.start(S, 100) {
        assert!(lane.start(S, 100).is_none());
        assert_eq!(lane.wake(S, 100), None, "the lane waits for a response");
        stored.push(attempt.due.lsn.0);
        lane.stored(attempt, &lane_config());
    }
    assert_eq!(stored, [3, 9, 1]);
    assert!(lane.is_empty());
}

#[test]
fn ordered_lane_retries_failed_message_first() {
    let mut lane = ordered_lane_of(2);
    for busy in [true, false, true] {
        let first = lane.start(9 * S, 100).unwrap();
        assert_eq!(first.due.lsn, Lsn(0));
        lane.failed(first, busy, S, &lane_config(), 1.0);
        lane.hurry(S);
    }
    let first = lane.start(9 * S, 100).unwrap();
    // An unrelated backoff must not allow a second message while the first is in flight.
    lane.stall(9 * S, &lane_config(), 1.0);
    lane.hurry(9 * S);
    assert!(lane.start(9 * S, 100).is_none());
    lane.untried(first, 9 * S);
    assert_eq!(lsns(&start_all(&mut lane, 9 * S)), [0]);
}

#[test]
fn rejected_message_blocks_ordered_lane_until_parked() {
    let config = LaneConfig { park_after: 5 * S, ..lane_config() };
    let mut lane = ordered_lane_of(3);
    let bad = lane.start(S, 100).unwrap();
    assert!(!lane.refused(bad, Parked::Refused(17), S, &config));
    let mut now = S;
    for wait in [S, 2 * S] {
        assert!(lane.start(now, 100).is_none());
        assert_eq!(lane.wake(now, 100), Some(now + wait));
        now += wait;
        let bad = lane.start(now, 100).unwrap();
        assert_eq!(bad.due.lsn, Lsn(0));
        assert!(!lane.refused(bad, Parked::Refused(17), now, &config));
    }
    now += 4 * S;
    let bad = lane.start(now, 100).unwrap();
    assert!(lane.refused(bad, Parked::Refused(17), now, &config), "parked");
    for lsn in [1, 2] {
        let next = lane.start(now, 100).unwrap();
        assert_eq!(next.due.lsn, Lsn(lsn));
        lane.stored(next, &config);
    }
    assert_eq!(lane.parked(), [(due(10, 0), Parked::Refused(17))]);
}

#[test]
fn earlier_due_message_overtakes_rejected_one() {
    let mut lane = ordered_lane_of(0);
    lane.push(due(20, 5));
    lane.push(due(30, 6));
    let bad = lane.start(S, 100).unwrap();
    assert!(!lane.refused(bad, Parked::Refused(17), S, &lane_config()));
    lane.push(due(10, 7));
    assert_eq!(lane.wake(S, 100), Some(S));
    let earlier = lane.start(S, 100).unwrap();
    assert_eq!(earlier.due.lsn, Lsn(7));
    // When it is rejected too, it stays first even though its retry time is later.
    assert!(!lane.refused(earlier, Parked::Refused(17), S + 500 * MS, &lane_config()));
    assert_eq!(lane.wake(S + 500 * MS, 100), Some(S + 1_500 * MS));
    for lsn in [7, 5, 6] {
        let next = lane.start(9 * S, 100).unwrap();
        assert_eq!(next.due.lsn, Lsn(lsn));
        lane.stored(next, &lane_config());
    }
}

// === Model-based test ===

#[derive(Debug, Clone)]
enum LaneOp {
    Push(EpochMs),
    Start,
    Stored(usize),
    Failed(usize, bool),
    Untried(usize),
    Refused(usize),
    Apart(usize),
    Unreadable(usize),
    Advance(u64),
    SetWall(EpochMs),
    Redrive,
    Hurry,
    EarlyTrial,
    SetBatchable(bool),
}

fn step() -> impl Strategy<Value = LaneOp> {
    let which = 0..1_000usize;
    prop_oneof![
        4 => (-1_500..200i64).prop_map(LaneOp::Push),
        8 => Just(LaneOp::Start),
        4 => which.clone().prop_map(LaneOp::Stored),
        2 => (which.clone(), any::<bool>()).prop_map(|(i, busy)| LaneOp::Failed(i, busy)),
        1 => which.clone().prop_map(LaneOp::Untried),
        2 => which.clone().prop_map(LaneOp::Refused),
        1 => which.clone().prop_map(LaneOp::Apart),
        1 => which.prop_map(LaneOp::Unreadable),
        4 => (0..3_000u64).prop_map(LaneOp::Advance),
        1 => (0..250i64).prop_map(LaneOp::SetWall),
        1 => Just(LaneOp::Redrive),
        1 => Just(LaneOp::Hurry),
        1 => Just(LaneOp::EarlyTrial),
        1 => any::<bool>().prop_map(LaneOp::SetBatchable),
    ]
}

/// The lane under test and a reference model of its messages.
struct LaneModel {
    ordered: bool,
    /// Whether messages are currently expected to be batchable.
    batchable: bool,
    lane: Lane,
    config: LaneConfig,
    now: Duration,
    wall: EpochMs,
    next_lsn: u64,
    /// Not in flight, and not rejected since they were added or redriven.
    waiting: BTreeSet<Due>,
    rejected: BTreeSet<Due>,
    parked: BTreeSet<Due>,
    attempts: Vec<Attempt>,
    pushed: usize,
    done: usize,
}

impl LaneModel {
    fn new(ordered: bool, batches_after: Option<Duration>) -> Self {
        let config =
            LaneConfig { window: (4, 8), park_after: 20 * S, batches_after, ..lane_config() };
        Self {
            ordered,
            batchable: batches_after.is_some(),
            lane: Lane::new(&config, ordered),
            config,
            now: S,
            wall: 100,
            next_lsn: 0,
            waiting: BTreeSet::new(),
            rejected: BTreeSet::new(),
            parked: BTreeSet::new(),
            attempts: Vec::new(),
            pushed: 0,
            done: 0,
        }
    }

    fn start(&mut self) {
        let wake = self.lane.wake(self.now, self.wall);
        let mut started: Vec<_> = self.lane.start(self.now, self.wall).into_iter().collect();
        if started.is_empty() {
            started = self.lane.start_batch(usize::MAX, self.now, self.wall);
            assert!(started.is_empty() || !self.ordered, "an ordered lane sent a batch");
        }
        let others = self.attempts.iter().any(|attempt| attempt.rejections.is_none());
        if let Some(first) = started.first().filter(|first| first.rejections.is_none() && others) {
            assert!(!self.batchable && first.due.due_ms + 1_000 <= self.wall, "bad pipelining");
        }
        if started.is_empty() {
            // A lane that cannot start anything must not request an immediate wakeup.
            assert!(wake.is_none_or(|wake| wake > self.now), "{wake:?}");
            let idle =
                self.attempts.is_empty() && !(self.waiting.is_empty() && self.rejected.is_empty());
            assert!(!idle || wake.is_some(), "the lane would never wake up");
            return;
        };
        assert!(wake.is_some_and(|wake| wake <= self.now), "{wake:?}");
        started.into_iter().for_each(|attempt| self.started(attempt));
    }

    fn started(&mut self, attempt: Attempt) {
        assert!(attempt.due.due_ms <= self.wall, "early");
        if self.ordered {
            assert!(self.attempts.is_empty(), "two messages in flight");
            let earlier =
                self.waiting.iter().chain(&self.rejected).any(|other| *other < attempt.due);
            assert!(!earlier, "overtaken");
        }
        if attempt.rejections.is_some() {
            assert!(self.rejected.remove(&attempt.due), "started twice");
        } else {
            // Always the earliest waiting message, so none starts twice.
            assert_eq!(self.waiting.pop_first(), Some(attempt.due));
        }
        self.attempts.push(attempt);
        assert!(self.attempts.len() <= self.config.window.1);
    }

    fn finish_attempt(&mut self, which: usize, step: &LaneOp) {
        if self.attempts.is_empty() {
            return;
        }
        let attempt = self.attempts.swap_remove(which % self.attempts.len());
        let (due, was_rejected) = (attempt.due, attempt.rejections.is_some());
        match step {
            LaneOp::Stored(_) => {
                self.lane.stored(attempt, &self.config);
                self.done += 1;
                return;
            }
            LaneOp::Refused(_) => {
                if self.lane.refused(attempt, Parked::Refused(17), self.now, &self.config) {
                    self.parked.insert(due);
                } else {
                    self.rejected.insert(due);
                }
                return;
            }
            LaneOp::Apart(_) => {
                self.lane.apart(attempt, self.now);
                self.rejected.insert(due);
                return;
            }
            LaneOp::Unreadable(_) => {
                self.lane.unreadable(attempt);
                self.parked.insert(due);
                return;
            }
            LaneOp::Failed(_, busy) => {
                self.lane.failed(attempt, *busy, self.now, &self.config, 0.5);
            }
            _ => self.lane.untried(attempt, self.now),
        }
        let set = if was_rejected { &mut self.rejected } else { &mut self.waiting };
        set.insert(due);
    }

    fn step(&mut self, step: &LaneOp) {
        match *step {
            LaneOp::Push(due_ms) => {
                let due = due(due_ms, self.next_lsn);
                self.next_lsn += 1;
                self.pushed += 1;
                self.lane.push(due);
                self.waiting.insert(due);
            }
            LaneOp::Start => self.start(),
            LaneOp::Stored(i)
            | LaneOp::Failed(i, _)
            | LaneOp::Untried(i)
            | LaneOp::Refused(i)
            | LaneOp::Apart(i)
            | LaneOp::Unreadable(i) => self.finish_attempt(i, step),
            LaneOp::Advance(ms) => {
                self.now += Duration::from_millis(ms);
                self.wall += i64::try_from(ms).unwrap();
            }
            LaneOp::SetWall(wall) => self.wall = wall,
            LaneOp::Redrive => {
                assert_eq!(self.lane.redrive(), self.parked.len());
                self.waiting.append(&mut self.parked);
            }
            LaneOp::Hurry => self.lane.hurry(self.now),
            LaneOp::EarlyTrial => drop(self.lane.allow_early_trial(self.now, self.wall)),
            LaneOp::SetBatchable(batchable) => {
                self.lane.set_batchable(batchable);
                self.batchable = batchable && self.config.batches_after.is_some();
            }
        }
    }

    fn check(&self) {
        let pending =
            self.waiting.len() + self.rejected.len() + self.parked.len() + self.attempts.len();
        assert_eq!(pending + self.done, self.pushed);
        assert_eq!(self.lane.len(), pending);
        let parked: BTreeSet<Due> = self.lane.parked().iter().map(|(due, _)| *due).collect();
        assert_eq!(parked, self.parked);
    }

    /// Checks that all messages are delivered once the failures stop.
    fn finish(&mut self) {
        self.step(&LaneOp::Redrive);
        for _ in 0..10_000 {
            while let Some(attempt) = self.lane.start(self.now, self.wall) {
                self.attempts.push(attempt);
            }
            self.attempts.append(&mut self.lane.start_batch(usize::MAX, self.now, self.wall));
            if self.attempts.is_empty() {
                let Some(wake) = self.lane.wake(self.now, self.wall) else {
                    break;
                };
                self.wall += i64::try_from((wake - self.now).as_millis()).unwrap() + 1;
                self.now = wake;
            }
            for attempt in self.attempts.drain(..) {
                self.lane.stored(attempt, &self.config);
                self.done += 1;
            }
        }
        assert_eq!(self.done, self.pushed);
        assert!(self.lane.is_empty());
    }
}

proptest! {
    #![proptest_config(test_support::seed::seeded_cases(256))]

    #[test]
    fn nothing_is_lost_or_started_twice_or_out_of_order(
        steps in prop::collection::vec(step(), 1..300),
        ordered in any::<bool>(),
        batches_after in prop::option::of(Just(50 * MS)),
    ) {
        let mut model = LaneModel::new(ordered, batches_after);
        for step in &steps {
            model.step(step);
            model.check();
        }
        model.finish();
    }
}
