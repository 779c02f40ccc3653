//! The order of arrival decides between the requests of a name, and between the due sends of a queue.

use std::thread;

use super::sender::{NamedSender, named, unnamed};
use super::{NAME, Test, assert_response};
use crate::child_guard::{now_ms, poll_until};
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind, Setup};
use crate::wire::Record;
use crate::wire::request::ROUTE;
use crate::wire::response::{BUSY, OK, UNAVAILABLE};

/// The first send to `A` waits for the route of its topic, and meanwhile its name is cancelled.
fn cancel_during_admission(mut test: Test, at: Side) -> i32 {
    test.apply(at, "cancel");
    let mut sender = NamedSender::new(&test.group);
    sender.connect(A).unwrap();
    test.broker.inject(&[ROUTE], Fault::Slow(2_000));
    let response = thread::scope(|scope| {
        let message = || Record { born_ms: now_ms(), ..named(NAME, "replace", HOUR) };
        let first = scope.spawn(move || sender.send_as_born(A, Kind::Single, &[message()]));
        let is_waiting = || test.broker.has_slow_requests().then(now_ms);
        let seen_ms = poll_until(TIMEOUT, || "a route request".into(), is_waiting);
        poll_until(TIMEOUT, || "a later time".into(), || (now_ms() > seen_ms + 300).then_some(()));
        test.apply(at, "cancel");
        first.join().unwrap()
    });
    test.broker.heal();
    test.finish(&[]);
    response.code
}

#[test]
fn a_send_that_waits_for_admission_keeps_its_place() {
    assert_eq!(cancel_during_admission(Test::single(&[]), A), OK);
}

#[test]
fn a_send_that_waits_for_admission_does_not_outlast_a_cancel_at_a_peer() {
    let mut test = Test::new(Setup::default());
    test.start_peers();
    assert!(matches!(cancel_during_admission(test, B), OK | BUSY));
}

#[test]
fn a_cancel_stops_a_stalled_attempt_that_has_another_unique_key() {
    let mut test = Test::single(&[]);
    let mut stalled = NamedSender::new(&test.group);
    stalled.connect(A).unwrap();
    let first = Record { born_ms: now_ms(), ..named(NAME, "replace", HOUR) };
    let is_old = || (now_ms() > first.born_ms + 300).then_some(());
    poll_until(TIMEOUT, || "the producer's timeout".into(), is_old);
    test.apply(A, "replace");
    test.apply(A, "cancel");
    assert_response(&stalled.send_as_born(A, Kind::Single, &[first]), BUSY, "after it was sent");
    let next = test.apply(A, "replace");
    test.finish(&[&next]);
}

#[test]
fn a_due_send_is_relayed_past_its_queue_while_the_journal_is_unwritable() {
    let in_first_queue = |delay_ms| Record { queue: 0, ..unnamed(delay_ms) };
    let mut test = Test::with_timed_journals(Setup::default());
    test.group.set_flag(A, "--journal", "false");
    test.start(A);
    test.expect_exit(A, &["pause", TOPIC], 0);
    test.accept(A, &Record { queue: 0, ..named(NAME, "replace", 0) });
    test.accept(A, &in_first_queue(-HOUR));
    assert_eq!(test.metric(A, "store_pending"), 2, "a due send waits behind the paused message");

    test.group.stop(A);
    test.sender = NamedSender::new(&test.group);
    test.group.set_flag(A, "--journal", "true");
    test.broker.configure(|it| it.creates_topics = false);
    test.start(A);
    test.group.await_problem(A, A, "mqadmin updateTopic");
    assert_eq!(test.send(A, &in_first_queue(HOUR)).code, UNAVAILABLE);
    let due = in_first_queue(-HOUR);
    test.accept(A, &due);
    assert_eq!(test.delivered(), [due.key()]);
    assert_eq!(test.metric(A, "store_pending"), 2);
}
