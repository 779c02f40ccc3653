//! What a series delivers, and when.

use super::{Stepped, due_of};
use crate::journal::names::NAME;
use crate::journal::names::sender::{DUE, with_expiry};
use crate::journal::{A, TOPIC};
use crate::scenario::HOUR;

#[test]
fn occurrences_are_ordinary_messages_until_the_end_of_the_series() {
    let mut run = Stepped::single();
    let mut message = run.hourly(NAME);
    message.set("SCHEDULE_ZONE", "UTC");
    message.set("SCHEDULE_UNTIL", run.time_of(3));
    run.accept(A, &message);
    run.deliver(1);
    run.deliver(2);
    assert_eq!(run.test.state(A, &message), "pending");
    run.set_hour(3);
    run.test.await_state(A, &message, "delivered");
    run.test.await_nothing_pending();
    assert_eq!(run.delivered_hours(NAME), [1, 2, 3]);
    assert_eq!(run.test.metric(A, "series_delivered_total"), 3);
    for it in run.test.occurrences(NAME) {
        assert_eq!((&it.body, it.queue, it.flag), (&message.body, message.queue, message.flag));
        assert_eq!([it.get("KEYS"), it.get("note")], [message.get("KEYS"), message.get("note")]);
        assert_eq!(it.get("SERIES_NAME"), NAME);
        assert_eq!(it.born_ms, due_of(&it));
        assert!(it.key().len() == 32 && u128::from_str_radix(it.key(), 16).is_ok(), "{it:?}");
        let is_rule = |name: &String| name.starts_with("SCHEDULE_") || name == DUE;
        assert!(!it.properties.keys().any(is_rule), "{it:?}");
    }
}

#[test]
fn a_quartz_expression_follows_its_zone() {
    let mut run = Stepped::single();
    // Hour 0 is the next midnight in UTC.
    run.start_ms += 24 * HOUR - run.start_ms % (24 * HOUR);
    let mut message = run.hourly(NAME);
    message.set("SCHEDULE_REPEAT", "0 0 11 * * ?");
    message.set("SCHEDULE_ZONE", "Asia/Shanghai");
    run.accept(A, &message);
    run.set_hour(3);
    run.await_due(27);
    assert_eq!(run.delivered_hours(NAME), [3]);
}

#[test]
fn expired_occurrences_are_skipped_and_not_saved() {
    let mut run = Stepped::single();
    run.accept(A, &with_expiry(run.hourly(NAME), HOUR / 2));
    run.deliver(4);
    assert_eq!(run.delivered_hours(NAME), [4]);
    assert_eq!(run.test.metric(A, "series_expired_total"), 1);
    assert_eq!(run.test.saved(A), "");
    assert_eq!(run.runs(), ["4 delivered", "1 expired merged"]);
    let found = run.test.expect_exit(A, &["find", NAME], 0);
    assert!(found.contains(run.test.occurrences(NAME)[0].key()), "{found}");
    assert!(run.test.group.api(A, "GET", "status", "").body.contains("series-expired"));
    assert!(run.test.group.process(A).log().contains("an occurrence has expired"));
}

#[test]
fn a_paused_series_delivers_once_and_continues_under_a_rate_limit() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    run.test.expect_exit(A, &["rate", TOPIC, "1"], 0);
    run.test.expect_exit(A, &["pause", TOPIC, "--for=12h"], 0);
    run.set_hour(3);
    run.await_due(1);
    assert!(run.test.delivered().is_empty());
    run.test.expect_exit(A, &["resume", TOPIC], 0);
    run.await_due(4);
    run.deliver(4);
    assert_eq!(run.delivered_hours(NAME), [1, 4]);
}

#[test]
fn a_rescheduled_occurrence_outlasts_a_registration() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    run.deliver(1);
    let path = format!("timers?topic={TOPIC}&name={NAME}");
    let response = run.test.group.api(A, "PATCH", &path, r#"{"due": "20m"}"#);
    assert_eq!(response.status, 200, "{response:?}");
    let moved_ms = run.test.list_series(A)[0]["dueMs"].as_i64().unwrap();
    run.register(A, NAME);
    run.set_time(moved_ms);
    run.await_due(2);
    let times = Vec::from_iter(run.test.occurrences(NAME).iter().map(due_of));
    assert_eq!(times, [run.time_of(1), moved_ms]);
}
