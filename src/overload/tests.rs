//! The gate in paused time, in front of work that the test holds back.

mod floods;
mod model;

use std::iter::from_fn;

use tokio::time::{advance, sleep};

use self::model::STEP;
use super::RequestKind::{Change, Hold, OneWay};
use super::fair_queue::{LIGHT_LOAD, MAX_HOLD_WAIT, MAX_WAITING_BYTES, REJECTION_PERIOD};
use super::*;
use crate::metrics::Metrics;

/// What has become of a request, and how long it has waited.
struct Outcome {
    number: usize,
    waited: Duration,
    result: Result<GatePermit, Busy>,
}

struct Test {
    gate: Arc<RequestGate>,
    outcomes: Arc<Mutex<Vec<Outcome>>>,
    next_number: usize,
}

fn request(topic: &'static str, kind: RequestKind) -> WaitingRequest {
    let (topic, client) = (topic.into(), "10.0.0.1".into());
    WaitingRequest { topic, client, kind, cost: 1, bytes: 1_024, age: None, deadline: None }
}

fn numbers(outcomes: &[Outcome]) -> Vec<usize> {
    outcomes.iter().map(|it| it.number).collect()
}

impl Test {
    fn new() -> Self {
        let gate = RequestGate::new(Metrics::new().gate);
        Self { gate, outcomes: Arc::default(), next_number: 0 }
    }

    /// Uses up the limit with requests that have just started.
    fn fill_limit(&self) -> Vec<GatePermit> {
        from_fn(|| self.gate.try_enter(1)).collect()
    }

    /// Uses up the allowance too.
    fn fill(&self) -> Vec<GatePermit> {
        let mut permits = self.fill_limit();
        let (mut state, now) = self.gate.lock();
        if state.beyond_limit == 0 {
            let work = state.start(ALLOWANCE, None, Room::Allowance, now);
            permits.push(GatePermit { gate: Arc::clone(&self.gate), work });
        }
        permits
    }

    /// Holds back every admitted request until the gate has no room left at all.
    async fn stall(&self) -> Vec<GatePermit> {
        let mut permits = Vec::new();
        for _ in 0..10 {
            permits.extend(self.fill());
            advance(200 * STEP.get()).await;
        }
        permits
    }

    fn offer(&mut self, topic: &'static str, kind: RequestKind) -> usize {
        self.enqueue(request(topic, kind))
    }

    fn enqueue(&mut self, request: WaitingRequest) -> usize {
        let (number, arrived) = (self.next_number, Instant::now());
        self.next_number += 1;
        let outcomes = Arc::clone(&self.outcomes);
        let record = move |result| {
            outcomes.lock().push(Outcome { number, waited: arrived.elapsed(), result })
        };
        self.gate.enqueue(request, Box::new(record));
        number
    }

    /// Lets the gate act without letting time pass.
    async fn take_outcomes(&self) -> Vec<Outcome> {
        let mut all = Vec::new();
        loop {
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            let before = all.len();
            all.append(&mut self.outcomes.lock());
            if all.len() == before {
                return all;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn topics_take_turns_and_each_keeps_its_order() {
    let mut test = Test::new();
    let mut running = test.fill();
    let flood = [Hold, Change, OneWay, Hold, Change].map(|kind| test.offer("flood", kind));
    let other = [Change, Hold].map(|kind| test.offer("other", kind));
    assert!(test.take_outcomes().await.is_empty());

    running.drain(..IDLE_LIMIT);
    let expected = [flood[0], other[0], flood[1], other[1], flood[2], flood[3], flood[4]];
    assert_eq!(numbers(&test.take_outcomes().await), expected);
}

#[tokio::test(start_paused = true)]
async fn a_batch_uses_a_turn_for_each_of_its_messages() {
    let mut test = Test::new();
    let mut running = test.fill();
    let batch = || WaitingRequest { cost: 3, ..request("batches", Hold) };
    let batches = [(); 2].map(|()| test.enqueue(batch()));
    let single = [(); 4].map(|()| test.offer("single", Hold));
    running.drain(..IDLE_LIMIT);
    let expected = [batches[0], single[0], single[1], single[2], batches[1], single[3]];
    assert_eq!(numbers(&test.take_outcomes().await), expected);
}

#[tokio::test(start_paused = true)]
async fn only_quiet_topics_start_beyond_the_limit() {
    let mut test = Test::new();
    let _running = test.fill_limit();
    (0..2_000).for_each(|_| _ = test.offer("flood", Hold));
    assert!(test.take_outcomes().await.is_empty());

    let first = Vec::from_iter((0..=ALLOWANCE).map(|_| test.offer("other", Hold)));
    let mut started = test.take_outcomes().await;
    assert_eq!(numbers(&started), first[..ALLOWANCE]);
    let quietest = test.offer("third", Hold);
    started.pop();
    assert_eq!(numbers(&test.take_outcomes().await), [quietest]);
}

#[tokio::test(start_paused = true)]
async fn one_large_batch_does_not_stop_other_topics() {
    let mut test = Test::new();
    let _batch = test.gate.try_enter(16_384).unwrap();
    let others = Vec::from_iter((0..LIGHT_LOAD).map(|_| test.offer("other", Hold)));
    assert_eq!(numbers(&test.take_outcomes().await), others);
}

#[tokio::test(start_paused = true)]
async fn other_tasks_run_between_groups() {
    let mut test = Test::new();
    let batch = || WaitingRequest { cost: MAX_GROUP / 2, ..request("batches", Hold) };
    let expired = || WaitingRequest { deadline: Some(Instant::now()), ..request("late", Hold) };
    (0..4).for_each(|_| _ = test.enqueue(batch()));
    (0..2 * MAX_GROUP_REJECTIONS).for_each(|_| _ = test.enqueue(expired()));
    let mut group = Vec::new();
    test.gate.take_group(&mut group);
    let admitted = group.iter().filter(|it| it.1.is_ok()).count();
    assert_eq!((admitted, group.len() - admitted), (2, MAX_GROUP_REJECTIONS));
    assert_eq!(test.take_outcomes().await.len(), 2 + MAX_GROUP_REJECTIONS);
}

#[tokio::test(start_paused = true)]
async fn stalled_work_is_bounded_and_holds_are_rejected_before_cancels() {
    let mut test = Test::new();
    let stalled = test.stall().await;
    assert_eq!(test.gate.lock().0.running.total(), 2 * IDLE_LIMIT);
    let [one_way, cancel, hold] = [OneWay, Change, Hold].map(|kind| test.offer("orders", kind));

    sleep(100 * MAX_CHANGE_WAIT.get()).await;
    let rejected = test.take_outcomes().await;
    assert_eq!(numbers(&rejected), [hold, cancel]);
    for (Outcome { waited, result, .. }, wait) in
        rejected.iter().zip([MAX_HOLD_WAIT, MAX_CHANGE_WAIT])
    {
        assert!((wait.get()..=wait.get() + 2 * CHECK_INTERVAL).contains(waited), "{waited:?}");
        assert_eq!(result.as_ref().err(), Some(&Busy::Stalled));
    }
    assert_eq!(test.gate.condition(), None, "a stall has the condition of its cause");

    drop(stalled);
    let admitted = test.take_outcomes().await;
    assert_eq!((numbers(&admitted), admitted[0].result.is_ok()), (vec![one_way], true));
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_only_until_its_deadline() {
    let mut test = Test::new();
    let _stalled = test.stall().await;
    let wait = MAX_HOLD_WAIT.get() / 4;
    let deadline = Some(Instant::now() + wait);
    test.offer("orders", Hold);
    test.enqueue(WaitingRequest { deadline, ..request("orders", OneWay) });
    let hurried = test.enqueue(WaitingRequest { deadline, ..request("orders", Hold) });

    sleep(wait + 2 * CHECK_INTERVAL).await;
    let rejected = test.take_outcomes().await;
    assert_eq!(numbers(&rejected), [hurried]);
    assert!(rejected[0].result.is_err() && rejected[0].waited >= wait);
    assert!(!test.gate.may_reject(), "its topic is not overloaded");
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_rejects_only_the_holds_that_fill_it() {
    const HOLDS: usize = 1_024;
    let mut test = Test::new();
    let _running = test.fill();
    let large = || WaitingRequest { bytes: MAX_WAITING_BYTES / HOLDS, ..request("flood", Hold) };
    (0..HOLDS).for_each(|_| _ = test.enqueue(large()));
    assert!(test.take_outcomes().await.is_empty());

    (0..2).for_each(|_| _ = test.offer("other", Hold));
    let [hold, ..] = [Hold, Change, OneWay].map(|kind| test.offer("flood", kind));
    assert_eq!(numbers(&test.take_outcomes().await), [hold]);
}

#[tokio::test(start_paused = true)]
async fn a_late_hold_is_rejected_only_if_it_would_wait_at_an_overloaded_topic() {
    let mut test = Test::new();
    let gate = Arc::clone(&test.gate);
    let late = 2 * MAX_HOLD_WAIT.get();
    let check = |topic: &str, age| gate.rejects_holds(topic.as_bytes(), age);
    let filled = test.fill();
    test.offer("flood", Hold);
    test.offer("other", Hold);
    gate.report_rejections(b"other", "10.0.0.1", Busy::Overloaded, 1);
    assert!(!gate.may_reject());
    gate.reject_at_once(b"flood", "10.0.0.1");
    // That is too short to know the topic's rate.
    advance(STEP.get()).await;
    assert_eq!(check("flood", late), Some(Busy::Overloaded));
    assert_eq!([check("flood", Duration::ZERO), check("other", late)], [None; 2]);

    drop(filled);
    assert_eq!(test.take_outcomes().await.len(), 2);
    assert!(gate.may_reject());
    assert_eq!(check("flood", late), None);
}

#[tokio::test(start_paused = true)]
async fn an_overload_is_forgotten_after_two_periods() {
    let gate = Test::new().gate;
    for (periods, is_overloaded) in [(&[1][..], true), (&[1, 1], false), (&[2], false)] {
        gate.mark_overloaded(b"flood", "10.0.0.1", Busy::Overloaded, 100);
        for periods in periods {
            advance(*periods * REJECTION_PERIOD.get()).await;
            drop(gate.try_enter(1));
        }
        assert_eq!(gate.may_reject(), is_overloaded, "{periods:?}");
    }
}
