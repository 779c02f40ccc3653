mod batches;
mod order;

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::store::{Home, LaneId, Lsn};

const MS: Duration = Duration::from_millis(1);
const S: Duration = Duration::from_secs(1);

/// Settings with batching disabled.
fn pace() -> Pace {
    Pace { batches_after: None, ..Pace::new(15 * 60 * S) }
}

fn due(due_ms: EpochMs, lsn: u64) -> Due {
    Due { due_ms, lsn: Lsn(lsn), len: 100, lane: LaneId(1), home: Home::default() }
}

fn lane_of(count: u64) -> Lane {
    let mut lane = Lane::new(&pace(), false);
    for lsn in 0..count {
        lane.push(due(10, lsn));
    }
    lane
}

/// A wall-clock time at which all messages are late enough to be pipelined.
const LATE: EpochMs = 1_000_000;

/// Starts every attempt that a late lane allows at `now`.
fn start_all(lane: &mut Lane, now: Duration) -> Vec<Try> {
    std::iter::from_fn(|| lane.start(now, LATE)).collect()
}

fn lsns(tries: &[Try]) -> Vec<u64> {
    tries.iter().map(|one| one.due.lsn.0).collect()
}

#[test]
fn messages_start_by_due_time_then_by_acceptance() {
    let mut lane = Lane::new(&pace(), false);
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
fn nothing_starts_before_its_time_on_the_wall_clock() {
    let mut lane = lane_of(0);
    lane.push(due(5_000, 1));
    lane.push(due(5_001, 2));
    assert!(lane.start(S, 4_999).is_none());
    assert_eq!(lane.wake(S, 4_999), Some(S + MS));
    assert_eq!(lane.wake(S, 0), Some(S + CLOCK_CHECK));
    let first = lane.start(S, 5_000).unwrap();
    assert!(lane.start(S, 5_000).is_none());
    // A rejected message also waits for a clock that was set back.
    assert!(!lane.refused(first, Parked::Refused(17), S, &pace()));
    assert!(lane.start(9 * S, 4_999).is_none());
    assert_eq!(lane.wake(9 * S, 4_999), Some(9 * S + MS));
    assert_eq!(lsns(&start_all(&mut lane, 9 * S)), [1, 2]);
}

#[test]
fn the_window_grows_on_success_and_halves_once_per_busy_spell() {
    let mut lane = lane_of(10_000);
    let started = start_all(&mut lane, S);
    assert_eq!(started.len(), 64);
    for one in started {
        lane.stored(one, &pace());
    }
    let started = start_all(&mut lane, S);
    assert_eq!(started.len(), 128);
    for one in started {
        lane.failed(one, true, S, &pace(), 1.0);
    }
    assert!(start_all(&mut lane, S + 9 * MS).is_empty());
    // One trial message goes first, and the rest follow once it is stored.
    let mut first = start_all(&mut lane, S + 10 * MS);
    assert_eq!(lsns(&first), [64]);
    lane.stored(first.remove(0), &pace());
    assert_eq!(start_all(&mut lane, S + 10 * MS).len(), 65);
    let mut lane = lane_of(100_000);
    for _ in 0..10 {
        for one in start_all(&mut lane, S) {
            lane.stored(one, &pace());
        }
    }
    assert_eq!(start_all(&mut lane, S).len(), 256);
}

#[test]
fn the_pause_doubles_to_its_limit_and_starts_anew_after_an_answer() {
    let mut lane = lane_of(3);
    let mut now = S;
    for wait_ms in
        [10, 20, 40, 80, 160, 320, 640, 1_280, 2_560, 5_120, 10_240, 20_480, 30_000, 30_000]
    {
        let one = lane.start(now, 100).unwrap();
        lane.failed(one, false, now, &pace(), 1.0);
        let until = now + Duration::from_millis(wait_ms);
        assert_eq!(lane.wake(now, 100), Some(until));
        assert!(lane.start(until - MS, 100).is_none());
        now = until;
    }
    let one = lane.start(now, 100).unwrap();
    // A rejection is a response, so it resets the backoff.
    assert!(!lane.refused(one, Parked::Refused(13), now, &pace()));
    let one = lane.start(now, 100).unwrap();
    lane.failed(one, false, now, &pace(), 0.0);
    assert_eq!(lane.wake(now, 100), Some(now + Duration::from_micros(7_500)));
}

#[test]
fn a_success_from_before_the_pause_does_not_end_it() {
    let mut lane = lane_of(3);
    let mut started = start_all(&mut lane, S);
    lane.failed(started.remove(0), false, S, &pace(), 1.0);
    lane.stored(started.remove(0), &pace());
    assert!(start_all(&mut lane, S).is_empty());
    // A late failure from the same incident does not extend the backoff.
    lane.failed(started.remove(0), false, S + 9 * MS, &pace(), 1.0);
    assert_eq!(lane.wake(S + 9 * MS, 100), Some(S + 10 * MS));
    lane.hurry(S + 9 * MS);
    assert_eq!(lsns(&start_all(&mut lane, S + 9 * MS)), [0]);
}

#[test]
fn a_broker_that_is_back_and_still_busy_is_not_left_alone_for_long() {
    let mut lane = lane_of(1);
    let mut now = S;
    for _ in 0..20 {
        let one = lane.start(now, 100).unwrap();
        lane.failed(one, false, now, &pace(), 1.0);
        now = lane.wake(now, 100).unwrap();
    }
    lane.hurry(now);
    let one = lane.start(now, 100).unwrap();
    lane.failed(one, true, now, &pace(), 1.0);
    assert_eq!(lane.wake(now, 100), Some(now + 10 * MS));
}

#[test]
fn a_lane_that_is_roused_in_vain_waits_on_as_if_it_had_not_been() {
    let mut lane = lane_of(3);
    let fail = |lane: &mut Lane, now| {
        let one = lane.start(now, 100).unwrap();
        assert!(lane.start(now, 100).is_none(), "only one trial message may start");
        lane.failed(one, true, now, &pace(), 1.0);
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
        assert!(lane.rouse(now, 100) && !lane.rouse(now, 100));
        assert_eq!(fail(&mut lane, now), (320 - passed) * MS);
    }
    now += 320 * MS;
    assert_eq!(fail(&mut lane, now), 640 * MS);
    // A successful trial ends the backoff.
    assert!(lane.rouse(now, 100));
    let one = lane.start(now, 100).unwrap();
    lane.stored(one, &pace());
    assert!(!lane.is_paused() && !lane.rouse(now, 100));
    assert_eq!(start_all(&mut lane, now).len(), 2);
}

#[test]
fn nobody_is_roused_who_has_nothing_to_send() {
    let mut lane = lane_of(1);
    let one = lane.start(S, 100).unwrap();
    lane.failed(one, true, S, &pace(), 1.0);
    assert!(!lane.rouse(S, 9), "the clock was set back");
    assert!(lane.withdraw((10, Lsn(0))).is_some());
    assert!(!lane.rouse(S, 100));
}

#[test]
fn what_was_refused_for_a_cause_that_is_gone_is_fresh_again() {
    let (mut lane, cause) = (lane_of(5), Parked::Refused(17));
    let pace = Pace { park_after: 2 * S, ..pace() };
    let mut tries = start_all(&mut lane, S);
    let apart = tries.pop().unwrap();
    lane.apart(apart, S);
    let other = tries.pop().unwrap();
    assert!(!lane.refused(other, Parked::Refused(13), S, &pace));
    for refused in tries {
        assert!(!lane.refused(refused, cause, S, &pace));
    }
    for lsn in [4, 0] {
        let refused = lane.start(3 * S, 100).unwrap();
        assert_eq!(refused.due.lsn, Lsn(lsn));
        assert_eq!(lane.refused(refused, cause, 3 * S, &pace), lsn == 0);
    }
    assert_eq!(lane.forgive(|why| why == cause), 1);
    assert!(lane.parked().is_empty());
    assert_eq!(lane.refused_now(), 1, "the message with another cause stays rejected");
    assert_eq!(lsns(&start_all(&mut lane, 3 * S)), [3, 0, 1, 2, 4]);
}

#[test]
fn a_refused_message_waits_alone_and_is_parked_in_the_end() {
    let mut lane = lane_of(2);
    let bad = lane.start(S, 100).unwrap();
    assert!(!lane.refused(bad, Parked::Refused(17), S, &pace()));
    let good = lane.start(S, 100).unwrap();
    lane.stored(good, &pace());
    let (mut now, mut waits) = (S, Vec::new());
    loop {
        let next = lane.wake(now, 100).unwrap();
        waits.push((next - now).as_secs());
        now = next;
        lane.push(due(10, 1_000 + now.as_secs()));
        let bad = lane.start(now, 100).unwrap();
        assert_eq!(bad.due.lsn, Lsn(0));
        let good = lane.start(now, 100).unwrap();
        lane.stored(good, &pace());
        if lane.refused(bad, Parked::Refused(17), now, &pace()) {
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
    assert!(!lane.refused(again, Parked::Refused(17), now, &pace()));
}

#[test]
fn refused_messages_leave_room_for_the_others() {
    let mut lane = lane_of(64);
    for one in start_all(&mut lane, S) {
        assert!(!lane.refused(one, Parked::Refused(16), S, &pace()));
    }
    for lsn in 100..200 {
        lane.push(due(20, lsn));
    }
    let started = lsns(&start_all(&mut lane, 2 * S));
    assert_eq!(started, (0..16).chain(100..148).collect::<Vec<_>>());
}

#[test]
fn what_cannot_be_read_is_parked_at_once() {
    let mut lane = lane_of(2);
    let one = lane.start(S, 100).unwrap();
    lane.unreadable(one);
    assert_eq!(lane.parked(), [(due(10, 0), Parked::Unreadable)]);
    assert_eq!(lsns(&start_all(&mut lane, S)), [1]);
}

// === Ordered ===

#[test]
fn what_stands_behind_a_stop_waits_and_what_is_shed_is_gone() {
    let mut lane = lane_of(6);
    let place = |lsn| (10, Lsn(lsn));
    let first = lane.start(S, i64::MAX).unwrap();
    let given = lane.shed(2, &|due| due.lsn != Lsn(4));
    assert_eq!(given.iter().map(|due| due.lsn.0).collect::<Vec<_>>(), [3, 5]);
    assert!(!lane.stop_at(place(2)));
    let second = lane.start(S, i64::MAX).unwrap();
    assert_eq!((first.due.lsn, second.due.lsn), (Lsn(0), Lsn(1)));
    assert!(lane.start(S, i64::MAX).is_none() && lane.wake(S, i64::MAX).is_none());
    assert!(lane.stop_at(place(2)));
    assert!(!lane.stop_at(place(9)));
    assert_eq!(lsns(&start_all(&mut lane, S)), [2, 4]);
}

fn ordered_of(count: u64) -> Lane {
    let mut lane = Lane::new(&pace(), true);
    for lsn in 0..count {
        lane.push(due(10, lsn));
    }
    lane
}

#[test]
fn an_ordered_lane_has_one_message_under_way() {
    let mut lane = ordered_of(0);
    for (due_ms, lsn) in [(30, 1), (10, 9), (10, 3)] {
        lane.push(due(due_ms, lsn));
    }
    let mut stored = Vec::new();
    while let Some(one) = lane.start(S, 100) {
        assert!(lane.start(S, 100).is_none());
        assert_eq!(lane.wake(S, 100), None, "the lane waits for a response");
        stored.push(one.due.lsn.0);
        lane.stored(one, &pace());
    }
    assert_eq!(stored, [3, 9, 1]);
    assert!(lane.is_empty());
}

#[test]
fn a_failed_message_of_an_ordered_lane_is_the_next_again() {
    let mut lane = ordered_of(2);
    for busy in [true, false, true] {
        let first = lane.start(9 * S, 100).unwrap();
        assert_eq!(first.due.lsn, Lsn(0));
        lane.failed(first, busy, S, &pace(), 1.0);
        lane.hurry(S);
    }
    let first = lane.start(9 * S, 100).unwrap();
    // An unrelated backoff must not allow a second message while the first is in flight.
    lane.stall(9 * S, &pace(), 1.0);
    lane.hurry(9 * S);
    assert!(lane.start(9 * S, 100).is_none());
    lane.untried(first, 9 * S);
    assert_eq!(lsns(&start_all(&mut lane, 9 * S)), [0]);
}

#[test]
fn a_refused_message_holds_up_an_ordered_lane_until_it_is_parked() {
    let pace = Pace { park_after: 5 * S, ..pace() };
    let mut lane = ordered_of(3);
    let bad = lane.start(S, 100).unwrap();
    assert!(!lane.refused(bad, Parked::Refused(17), S, &pace));
    let mut now = S;
    for wait in [S, 2 * S] {
        assert!(lane.start(now, 100).is_none());
        assert_eq!(lane.wake(now, 100), Some(now + wait));
        now += wait;
        let bad = lane.start(now, 100).unwrap();
        assert_eq!(bad.due.lsn, Lsn(0));
        assert!(!lane.refused(bad, Parked::Refused(17), now, &pace));
    }
    now += 4 * S;
    let bad = lane.start(now, 100).unwrap();
    assert!(lane.refused(bad, Parked::Refused(17), now, &pace), "parked");
    for lsn in [1, 2] {
        let next = lane.start(now, 100).unwrap();
        assert_eq!(next.due.lsn, Lsn(lsn));
        lane.stored(next, &pace);
    }
    assert_eq!(lane.parked(), [(due(10, 0), Parked::Refused(17))]);
}

#[test]
fn an_earlier_message_that_comes_later_goes_before_a_refused_one() {
    let mut lane = ordered_of(0);
    lane.push(due(20, 5));
    lane.push(due(30, 6));
    let bad = lane.start(S, 100).unwrap();
    assert!(!lane.refused(bad, Parked::Refused(17), S, &pace()));
    lane.push(due(10, 7));
    assert_eq!(lane.wake(S, 100), Some(S));
    let earlier = lane.start(S, 100).unwrap();
    assert_eq!(earlier.due.lsn, Lsn(7));
    // When it is rejected too, it stays first even though its retry time is later.
    assert!(!lane.refused(earlier, Parked::Refused(17), S + 500 * MS, &pace()));
    assert_eq!(lane.wake(S + 500 * MS, 100), Some(S + 1_500 * MS));
    for lsn in [7, 5, 6] {
        let next = lane.start(9 * S, 100).unwrap();
        assert_eq!(next.due.lsn, Lsn(lsn));
        lane.stored(next, &pace());
    }
}

// === Model-based test ===

#[derive(Debug, Clone)]
enum Step {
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
    Rouse,
    Shared(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let which = 0..1_000usize;
    prop_oneof![
        4 => (-1_500..200i64).prop_map(Step::Push),
        8 => Just(Step::Start),
        4 => which.clone().prop_map(Step::Stored),
        2 => (which.clone(), any::<bool>()).prop_map(|(i, busy)| Step::Failed(i, busy)),
        1 => which.clone().prop_map(Step::Untried),
        2 => which.clone().prop_map(Step::Refused),
        1 => which.clone().prop_map(Step::Apart),
        1 => which.prop_map(Step::Unreadable),
        4 => (0..3_000u64).prop_map(Step::Advance),
        1 => (0..250i64).prop_map(Step::SetWall),
        1 => Just(Step::Redrive),
        1 => Just(Step::Hurry),
        1 => Just(Step::Rouse),
        1 => any::<bool>().prop_map(Step::Shared),
    ]
}

/// The lane under test and a reference model of its messages.
struct Model {
    ordered: bool,
    /// Whether messages are currently expected to be batchable.
    shared: bool,
    lane: Lane,
    pace: Pace,
    now: Duration,
    wall: EpochMs,
    next_lsn: u64,
    /// Not in flight, and not rejected since they were added or redriven.
    fresh: BTreeSet<Due>,
    slow: BTreeSet<Due>,
    parked: BTreeSet<Due>,
    tries: Vec<Try>,
    given: usize,
    done: usize,
}

impl Model {
    fn new(ordered: bool, batches_after: Option<Duration>) -> Self {
        let pace = Pace { window: (4, 8), park_after: 20 * S, batches_after, ..pace() };
        Self {
            ordered,
            shared: batches_after.is_some(),
            lane: Lane::new(&pace, ordered),
            pace,
            now: S,
            wall: 100,
            next_lsn: 0,
            fresh: BTreeSet::new(),
            slow: BTreeSet::new(),
            parked: BTreeSet::new(),
            tries: Vec::new(),
            given: 0,
            done: 0,
        }
    }

    fn start(&mut self) {
        let wake = self.lane.wake(self.now, self.wall);
        let mut started: Vec<_> = self.lane.start(self.now, self.wall).into_iter().collect();
        if started.is_empty() {
            started = self.lane.start_batch(self.now, self.wall);
            assert!(started.is_empty() || !self.ordered, "an ordered lane sent a batch");
        }
        let others = self.tries.iter().any(|one| one.refusals.is_none());
        if let Some(first) = started.first().filter(|first| first.refusals.is_none() && others) {
            assert!(!self.shared && first.due.due_ms + 1_000 <= self.wall, "bad pipelining");
        }
        if started.is_empty() {
            // A lane that cannot start anything must not request an immediate wakeup.
            assert!(wake.is_none_or(|wake| wake > self.now), "{wake:?}");
            let idle = self.tries.is_empty() && !(self.fresh.is_empty() && self.slow.is_empty());
            assert!(!idle || wake.is_some(), "the lane would never wake up");
            return;
        };
        assert!(wake.is_some_and(|wake| wake <= self.now), "{wake:?}");
        started.into_iter().for_each(|one| self.started(one));
    }

    fn started(&mut self, one: Try) {
        assert!(one.due.due_ms <= self.wall, "early");
        if self.ordered {
            assert!(self.tries.is_empty(), "two messages in flight");
            let earlier = self.fresh.iter().chain(&self.slow).any(|other| *other < one.due);
            assert!(!earlier, "overtaken");
        }
        if one.refusals.is_some() {
            assert!(self.slow.remove(&one.due), "started twice");
        } else {
            // Always the earliest waiting message, so none starts twice.
            assert_eq!(self.fresh.pop_first(), Some(one.due));
        }
        self.tries.push(one);
        assert!(self.tries.len() <= self.pace.window.1);
    }

    fn back(&mut self, which: usize, step: &Step) {
        if self.tries.is_empty() {
            return;
        }
        let one = self.tries.swap_remove(which % self.tries.len());
        let (due, was_slow) = (one.due, one.refusals.is_some());
        match step {
            Step::Stored(_) => {
                self.lane.stored(one, &self.pace);
                self.done += 1;
                return;
            }
            Step::Refused(_) => {
                if self.lane.refused(one, Parked::Refused(17), self.now, &self.pace) {
                    self.parked.insert(due);
                } else {
                    self.slow.insert(due);
                }
                return;
            }
            Step::Apart(_) => {
                self.lane.apart(one, self.now);
                self.slow.insert(due);
                return;
            }
            Step::Unreadable(_) => {
                self.lane.unreadable(one);
                self.parked.insert(due);
                return;
            }
            Step::Failed(_, busy) => {
                self.lane.failed(one, *busy, self.now, &self.pace, 0.5);
            }
            _ => self.lane.untried(one, self.now),
        }
        let place = if was_slow { &mut self.slow } else { &mut self.fresh };
        place.insert(due);
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Push(due_ms) => {
                let due = due(due_ms, self.next_lsn);
                self.next_lsn += 1;
                self.given += 1;
                self.lane.push(due);
                self.fresh.insert(due);
            }
            Step::Start => self.start(),
            Step::Stored(i)
            | Step::Failed(i, _)
            | Step::Untried(i)
            | Step::Refused(i)
            | Step::Apart(i)
            | Step::Unreadable(i) => self.back(i, step),
            Step::Advance(ms) => {
                self.now += Duration::from_millis(ms);
                self.wall += i64::try_from(ms).unwrap();
            }
            Step::SetWall(wall) => self.wall = wall,
            Step::Redrive => {
                assert_eq!(self.lane.redrive(), self.parked.len());
                self.fresh.append(&mut self.parked);
            }
            Step::Hurry => self.lane.hurry(self.now),
            Step::Rouse => drop(self.lane.rouse(self.now, self.wall)),
            Step::Shared(could) => {
                self.lane.shared(could);
                self.shared = could && self.pace.batches_after.is_some();
            }
        }
    }

    fn check(&self) {
        let pending = self.fresh.len() + self.slow.len() + self.parked.len() + self.tries.len();
        assert_eq!(pending + self.done, self.given);
        assert_eq!(self.lane.len(), pending);
        let parked: BTreeSet<Due> = self.lane.parked().iter().map(|(due, _)| *due).collect();
        assert_eq!(parked, self.parked);
    }

    /// Checks that all messages are delivered once the failures stop.
    fn finish(&mut self) {
        self.step(&Step::Redrive);
        for _ in 0..10_000 {
            while let Some(one) = self.lane.start(self.now, self.wall) {
                self.tries.push(one);
            }
            self.tries.append(&mut self.lane.start_batch(self.now, self.wall));
            if self.tries.is_empty() {
                let Some(wake) = self.lane.wake(self.now, self.wall) else {
                    break;
                };
                self.wall += i64::try_from((wake - self.now).as_millis()).unwrap() + 1;
                self.now = wake;
            }
            for one in self.tries.drain(..) {
                self.lane.stored(one, &self.pace);
                self.done += 1;
            }
        }
        assert_eq!(self.done, self.given);
        assert!(self.lane.is_empty());
    }
}

proptest! {
    #[test]
    fn nothing_is_lost_or_started_twice_or_out_of_order(
        steps in prop::collection::vec(step(), 1..300),
        ordered in any::<bool>(),
        batches_after in prop::option::of(Just(50 * MS)),
    ) {
        let mut model = Model::new(ordered, batches_after);
        for step in &steps {
            model.step(step);
            model.check();
        }
        model.finish();
    }
}
