//! Repeated, concurrent, unconfirmed and invalid registrations.

use std::thread::scope;

use super::{Stepped, await_condition, series};
use crate::fault::{Exchange, FaultRelay};
use crate::journal::names::sender::{DUE, NamedSender, named};
use crate::journal::names::{NAME, Test, assert_response};
use crate::journal::{A, B, TOPIC};
use crate::scenario::{Fault, HOUR, Kind, Setup};
use crate::wire::Record;
use crate::wire::response::{ILLEGAL, OK, UNCONFIRMED};

fn register_concurrently(run: &Stepped) {
    scope(|scope| {
        for at in [A, B].repeat(4) {
            let mut sender = NamedSender::new(&run.test.group);
            let messages = [(); 3].map(|()| run.hourly(NAME));
            let timeline = &run.clocks[A].1;
            scope.spawn(move || {
                for message in messages {
                    await_condition("a registration", || {
                        let attempt = Record { born_ms: timeline.now(), ..message.clone() };
                        sender.send_as_born(at, Kind::Single, &[attempt]).code == OK
                    });
                }
            });
        }
    });
}

#[test]
fn instances_that_register_at_the_due_time_cause_one_occurrence() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    run.begin_delivery(1, Fault::Slow(300));
    register_concurrently(&run);
    run.await_due(2);
    assert_eq!(run.delivered_hours(NAME), [1]);
}

#[test]
fn a_postponement_outlasts_the_same_rule_but_not_another() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    let due = run.time_of(3).to_string();
    run.test.expect_exit(A, &["reschedule", "--topic", TOPIC, "--name", NAME, "--due", &due], 0);
    run.register(B, NAME);
    run.await_due(3);
    let mut changed = run.hourly(NAME);
    changed.set("SCHEDULE_REPEAT", "2h");
    run.accept(A, &changed);
    run.await_due(1);
}

#[test]
fn concurrent_registrations_leave_one_series_with_the_overdue_occurrence() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    run.test.expect_exit(A, &["pause", TOPIC, "--for=12h"], 0);
    run.set_hour(1);
    register_concurrently(&run);
    run.await_due(1);
    run.test.expect_exit(A, &["resume", TOPIC], 0);
    run.await_due(2);
    run.deliver(2);
    assert_eq!(run.delivered_hours(NAME), [1, 2]);
}

#[test]
fn a_registration_during_a_delivery_neither_skips_nor_repeats_it() {
    for at in [A, B] {
        let mut run = Stepped::peers();
        run.register(A, NAME);
        run.begin_delivery(1, Fault::Slow(300));
        run.register(at, NAME);
        run.test.broker.heal();
        run.await_due(2);
        run.deliver(2);
        assert_eq!(run.delivered_hours(NAME), [1, 2]);
        assert_eq!(run.runs(), ["2 delivered", "1 delivered"]);
    }
}

/// The second proxy has a series.
fn linked_peers() -> (Stepped, [FaultRelay; 2]) {
    let mut run = Stepped::new(Test::new(Setup::default()));
    let links = [A, B].map(|side| {
        FaultRelay::spawn_http(Some(run.test.group.members[side].endpoint.admin.clone()))
    });
    for (side, other) in [(A, B), (B, A)] {
        run.test.group.flags(side).push(format!("--peers={}", links[other].address()));
        run.test.start(side);
    }
    run.register(B, NAME);
    run.await_due(1);
    (run, links)
}

#[test]
fn a_registration_takes_over_a_reschedule_that_follows_its_search() {
    let (run, links) = linked_peers();
    let id = run.test.list_series(B)[0]["id"].as_str().unwrap().to_owned();
    let (mut sender, messages) = (NamedSender::new(&run.test.group), [run.hourly(NAME)]);
    let due = run.time_of(3).to_string();
    scope(|scope| {
        let mut withdrawals = links[B].hold_requests(|it| it.body.contains(r#""withdraw""#));
        scope.spawn(|| assert_eq!(sender.send(A, Kind::Single, &messages).code, OK));
        withdrawals.await_request();
        run.test.expect_exit(B, &["reschedule", &id, "--due", &due], 0);
    });
    run.await_due(3);
    assert_ne!(run.test.list_series(B)[0]["id"], id);
}

#[test]
fn a_registration_whose_search_is_undecided_skips_no_occurrence() {
    let (mut run, links) = linked_peers();
    run.test.expect_exit(A, &["pause", TOPIC, "--for=12h"], 0);
    run.set_hour(2);

    // A withdrawal would still reach the series.
    links[B].drop_requests(|it| it.body.contains(r#""find""#));
    assert_eq!(run.send(A, &run.hourly(NAME)).code, UNCONFIRMED);
    links[B].set_hook(Exchange::pass);
    run.register(A, NAME);
    run.await_due(1);
    run.test.expect_exit(A, &["resume", TOPIC], 0);
    run.await_due(3);
    assert_eq!(run.delivered_hours(NAME), [1]);
}

#[test]
fn an_advance_finishes_an_unconfirmed_registration() {
    let mut run = Stepped::peers();
    run.register(B, NAME);
    run.test.group.crash(B);
    let newest = run.hourly(NAME);
    assert_eq!(run.send(A, &newest).code, UNCONFIRMED);
    run.test.start(B);
    for at in [A, B] {
        await_condition("both series", || run.test.list_series(at).len() == 2);
    }
    run.deliver(1);
    await_condition("the replace", || run.test.metric(B, "store_pending") == 0);
    run.await_due(2);
    run.deliver(2);
    assert_eq!(run.test.list_series(A)[0]["uniqueKey"], newest.key());
    let hours = run.delivered_hours(NAME);
    assert!(matches!(hours[..], [1, 2] | [1, 1, 2]), "{hours:?}");
}

#[test]
fn an_invalid_registration_gets_code_13_and_changes_nothing() {
    let mut test = Test::single(&["--max-delay=2d"]);
    let mut valid = series(NAME, "1h");
    valid.set(DUE, valid.born_ms + HOUR);
    test.accept(A, &valid);
    let too_late = (valid.born_ms + 72 * HOUR).to_string();
    for (property, value, remark) in [
        ("SCHEDULE_REPEAT", "999ms", "from 1s"),
        ("SCHEDULE_REPEAT", "30", "with a unit"),
        ("SCHEDULE_REPEAT", "0 9 * * *", "needs a SCHEDULE_ZONE"),
        ("SCHEDULE_REPEAT", "0 0 9 ? * 1-5", "write names"),
        ("SCHEDULE_REPEAT", "0 9 1 * MON", "restricts both"),
        ("SCHEDULE_ZONE", "Beijing", "IANA"),
        ("SCHEDULE_UNTIL", "1500000000000", "no occurrence is left"),
        ("SCHEDULE_MODE", "replace", "SCHEDULE_MODE=repeat"),
        ("TIMER_DELAY_SEC", "5", "TIMER_DELAY_SEC"),
        ("DELAY", "3", "DELAY"),
        (DUE, too_late.as_str(), "--max-delay"),
    ] {
        let mut message = series(NAME, "1h");
        message.set(property, value);
        assert_response(&test.send(A, &message), ILLEGAL, remark);
    }
    let large = Record { body: vec![b'x'; (64 << 10) + 1].into(), ..series(NAME, "1h") };
    assert_response(&test.send(A, &large), ILLEGAL, "64 KiB");
    assert_response(&test.send(A, &named(NAME, "repeat", 0)), ILLEGAL, "needs SCHEDULE_REPEAT");
    assert_response(&test.send(A, &named(NAME, "keep", HOUR)), ILLEGAL, "name of a series");
    for kind in [Kind::Batch, Kind::Half] {
        assert_eq!(test.sender.send(A, kind, &[series(NAME, "1h")]).code, ILLEGAL, "{kind:?}");
    }
    assert_eq!(test.state(A, &valid), "pending");
    let single = test.apply(A, "replace");
    test.finish(&[&single]);
}

#[test]
fn a_retried_registration_keeps_an_occurrence_that_was_moved_earlier() {
    let (mut run, links) = linked_peers();
    let due_ms = run.time_of(1) - HOUR / 2;
    let due = due_ms.to_string();
    run.test.expect_exit(A, &["reschedule", "--topic", TOPIC, "--name", NAME, "--due", &due], 0);
    links[B].drop_requests(|it| it.body.contains(r#""find""#));
    assert_eq!(run.send(A, &run.hourly(NAME)).code, UNCONFIRMED);
    links[B].set_hook(Exchange::pass);
    run.register(A, NAME);
    assert_eq!(run.test.list_series(A)[0]["dueMs"], due_ms);
}
