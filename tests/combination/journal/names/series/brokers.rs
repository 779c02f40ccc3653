//! Series whose queue is closed, or whose broker is down.

use super::{Stepped, await_condition, series};
use crate::child_guard::now_ms;
use crate::journal::names::sender::{DUE, NamedSender};
use crate::journal::names::{NAME, Test};
use crate::journal::{A, TOPIC, add_second_broker};
use crate::model::Model;
use crate::scenario::{Fault, Setup};
use crate::wire::Record;
use crate::wire::request::ALL_SENDS;

#[test]
fn a_series_leaves_a_closed_queue() {
    let mut run = Stepped::single();
    run.accept(A, &Record { queue: 1, ..run.hourly(NAME) });
    run.test.broker.configure(|it| it.write_queues = 1);
    let mut hour = 0;
    await_condition("an occurrence in the open queue", || {
        hour += 1;
        run.deliver(hour);
        run.test.occurrences(NAME).last().unwrap().queue == 0
    });
    assert_eq!(run.delivered_hours(NAME), Vec::from_iter(1..=hour));
}

/// The sender uses `broker-b`, which is the returned model.
fn with_second_broker() -> (Test, Model) {
    let mut test = Test::with_timed_journals(Setup::default()).with_short_timeouts();
    let other = add_second_broker(&test.broker);
    test.start(A);
    await_condition("both queues", || {
        test.group.own_queues(A).iter().filter(|it| it["role"] == "owner").count() == 2
    });
    test.sender.broker = Some("broker-b");
    (test, other)
}

#[test]
fn retried_registrations_deliver_the_occurrence_of_a_down_broker_once() {
    let (mut test, other) = with_second_broker();
    test.expect_exit(A, &["pause", TOPIC], 0);
    let due_ms = now_ms() + 5_000;
    let registration = || {
        let mut message = series(NAME, "1h");
        message.set(DUE, due_ms);
        message
    };
    test.accept(A, &registration());
    other.inject(ALL_SENDS, Fault::Disconnect);
    test.expect_exit(A, &["resume", TOPIC], 0);
    await_condition("the due time", || now_ms() > due_ms);
    test.sender = NamedSender::new(&test.group);
    for _ in 0..10 {
        test.send(A, &registration());
        await_condition("the occurrence", || !test.occurrences(NAME).is_empty());
    }
    other.heal();
    test.group.await_recovery();
    test.accept(A, &registration());
    await_condition(
        "one series that has advanced",
        || matches!(&test.list_series(A)[..], [it] if it["dueMs"] != due_ms),
    );
    assert_eq!(test.occurrences(NAME).len(), 1);
}

#[test]
fn the_old_copy_of_a_series_ends_when_its_forced_broker_returns() {
    let (mut test, other) = with_second_broker();
    test.accept(A, &series(NAME, "300d"));
    other.inject(ALL_SENDS, Fault::Disconnect);
    test.broker.remove_other_broker();
    test.group.crash(A);
    test.start(A);
    let redirect = ["redirect", "broker-b", "broker-a", "--force"];
    test.expect_exit(A, &redirect, 0);
    let is_moved =
        |test: &Test| matches!(&test.list_series(A)[..], [it] if it["broker"] == "broker-a");
    await_condition("the reassignment", || is_moved(&test));

    other.heal();
    test.broker.add_broker(&other);
    test.expect_exit(A, &["redirect", "broker-b", "off"], 0);
    await_condition("the queue", || {
        let queues = test.group.own_queues(A);
        queues.iter().any(|it| it["broker"] == "broker-b" && it["role"] == "owner")
    });
    await_condition("one series", || is_moved(&test));
}
