//! Pause, resume, skip and run.

use rocketmq_timer_proxy::config::times::stamp;

use super::{Stepped, await_condition};
use crate::http::Request;
use crate::journal::names::{NAME, Test};
use crate::journal::{A, B, TOPIC};
use crate::scenario::{Fault, Setup};

pub(super) fn command(test: &Test, verb: &str) -> String {
    test.expect_exit(A, &[verb, TOPIC, "--name", NAME], 0)
}

#[test]
fn a_pause_outlasts_a_registration_a_skip_and_a_crash() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    command(&run.test, "pause");
    assert!(command(&run.test, "skip").contains("until resumed"));
    run.register(B, NAME);
    run.test.group.crash(B);
    run.test.start(B);
    run.deliver(1);
    run.deliver(2);
    assert!(run.test.group.api(B, "GET", "status", "").body.contains("series-paused"));
    assert!(run.test.list_series(A)[0]["series"]["paused"].is_object());
    command(&run.test, "resume");
    run.deliver(3);
    assert_eq!(run.delivered_hours(NAME), [3]);
    assert_eq!(run.runs(), ["3 delivered", "2 skipped"]);
}

#[test]
fn a_skip_covers_one_occurrence_even_after_an_outage() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    command(&run.test, "skip");
    run.test.group.stop(A);
    run.set_hour(3);
    run.test.start(A);
    run.await_due(4);
    assert_eq!(run.delivered_hours(NAME), [2]);
    assert_eq!(run.runs(), ["2 delivered merged", "1 skipped"]);
}

#[test]
fn a_manual_run_passes_a_pause_and_leaves_it_in_place() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    run.register(B, NAME);
    run.test.expect_exit(A, &["reschedule", "--topic", TOPIC, "--name", NAME, "--due=30m"], 0);
    command(&run.test, "pause");
    command(&run.test, "run");
    await_condition("the run", || !run.test.occurrences(NAME).is_empty());
    run.await_due(1);
    run.deliver(1);
    assert_eq!(run.runs(), ["1 skipped", "0 delivered"]);
}

#[test]
fn an_export_warns_about_a_pause_and_an_evacuation_copies_it() {
    let mut run = Stepped::new(Test::new(Setup::default()));
    run.test.start(A);
    run.test.start(B);
    run.register(A, NAME);
    run.deliver(1);
    command(&run.test, "pause");
    assert!(String::from_utf8_lossy(&run.test.run(A, &["export"]).stderr).contains("pauses"));
    run.test.expect_exit(A, &["evacuate", "--to", &run.test.group.members[B].endpoint.admin], 0);
    let series = &run.test.list_series(B)[0]["series"];
    assert!(
        series["paused"].is_object() && series["runs"][0]["outcome"] == "delivered",
        "{series}"
    );
}

#[test]
fn a_pause_during_a_delivery_applies_from_the_next_occurrence() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    run.begin_delivery(1, Fault::Slow(300));
    command(&run.test, "pause");
    run.await_due(2);
    run.deliver(2);
    assert_eq!(run.runs(), ["2 skipped", "1 delivered"]);
}

#[test]
fn a_skip_does_not_cover_the_earlier_occurrences_of_a_new_rule() {
    let mut run = Stepped::peers();
    let mut later = run.hourly(NAME);
    later.set(crate::journal::names::sender::DUE, run.time_of(5));
    run.accept(B, &later);
    command(&run.test, "skip");
    run.register(B, NAME);
    run.deliver(1);
    assert_eq!(run.delivered_hours(NAME), [1]);
}

#[test]
fn a_manual_run_does_not_ask_for_a_retry_while_a_peer_is_down() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    run.test.group.crash(B);
    assert!(!command(&run.test, "run").contains("retry"));
    await_condition("the run", || run.test.occurrences(NAME).len() == 1);
}

#[test]
fn a_skip_names_the_skipped_occurrence_and_the_next_delivery() {
    let mut run = Stepped::peers();
    run.register(B, NAME);
    let [first, second] = [1, 2].map(|hour| stamp(run.time_of(hour)));
    assert_eq!(command(&run.test, "skip"), format!("skipped: {first}\nnext delivery: {second}\n"));
    assert_eq!(run.test.list_series(A)[0]["series"]["nextDelivery"], second);
    let output = command(&run.test, "resume");
    assert!(
        output.contains(&format!("was paused: only for the occurrence at {first}")),
        "{output}"
    );
    assert!(output.contains(&format!("next delivery: {first}")), "{output}");
}

#[test]
fn a_short_pause_at_another_proxy_leaves_a_skip_and_a_longer_pause_in_force() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    command(&run.test, "skip");
    let output = run.test.expect_exit(B, &["pause", TOPIC, "--name", NAME, "--for=2s"], 0);
    assert!(output.contains(&format!("next delivery: {}", stamp(run.time_of(2)))), "{output}");
    run.deliver(1);
    run.deliver(2);
    assert_eq!(run.delivered_hours(NAME), [2]);

    // Only B has the long pause, as if it had come at the same time as the short one.
    let path = format!("pauses?topic={TOPIC}");
    let forwarded = Request::api("PUT", &path).local();
    let long = run.test.group.members[B].endpoint.send(forwarded.body(r#"{"for": "9h"}"#)).json();
    let short = run.test.group.api(A, "PUT", &path, r#"{"for": "5m"}"#).json();
    assert!(short["kept"] == true && short["pausedUntil"] == long["pausedUntil"], "{short} {long}");
    for at in [A, B] {
        let overrides = run.test.group.api(at, "GET", "overrides", "").json();
        let until_ms = overrides["paused"][TOPIC]["until_ms"].as_i64().unwrap();
        assert_eq!(long["pausedUntil"], stamp(until_ms));
    }
}

#[test]
fn an_occurrence_at_the_end_of_a_pause_arrives() {
    let mut run = Stepped::peers();
    run.register(B, NAME);
    let end = stamp(run.time_of(2));
    let output = run.test.expect_exit(A, &["pause", TOPIC, "--name", NAME, "--for", &end], 0);
    assert!(output.contains(&format!("paused: until {end}")), "{output}");
    assert!(output.contains(&format!("next delivery: {end}")), "{output}");
    run.deliver(1);
    run.deliver(2);
    assert_eq!(run.delivered_hours(NAME), [2]);
}

#[test]
fn a_reschedule_and_a_run_name_the_pause_that_stops_them() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    command(&run.test, "pause");
    let arguments = ["reschedule", "--topic", TOPIC, "--name", NAME, "--due=30m"];
    assert!(run.test.expect_exit(A, &arguments, 0).contains("skips this occurrence"));
    run.test.expect_exit(A, &["pause", TOPIC], 0);
    assert!(command(&run.test, "run").contains("its topic is paused"));
}
