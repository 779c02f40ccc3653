//! A broker's disk is full, so its delayed sends must move to another master.

use super::Test;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::Setup;
use crate::wire::response::UNAVAILABLE;

fn without_journal() -> Test {
    let mut test = Test::new(Setup::default());
    let flags = test.group.flags(A);
    flags.retain(|flag| flag.starts_with("--scrub-rate"));
    flags.push("--journal=false".to_owned());
    test.group.start(A);
    test
}

#[track_caller]
fn assert_refused(test: &mut Test) {
    let index = test.send(A, UNAVAILABLE);
    let response = &test.producer.messages[index].response;
    assert!(response.remark.contains("maybe disk full"), "{response:?}");
}

#[track_caller]
fn assert_pending(test: &Test, count: usize) {
    let listed = test.expect_ok(A, "GET", &format!("timers?topic={TOPIC}"), "").json();
    assert_eq!(listed["messages"].as_array().unwrap().len(), count, "{listed}");
}

#[test]
fn the_first_send_is_refused_without_a_journal_and_the_first_after_it_has_room_is_held() {
    let mut test = without_journal();
    test.broker.configure(|it| it.disk_usage = 0.93);
    assert_refused(&mut test);
    assert_refused(&mut test);
    test.broker.configure(|it| it.disk_usage = 0.87);
    test.hold();
    assert_pending(&test, 1);
    assert!(test.broker.read_topic(TOPIC).is_empty());
}

#[test]
fn a_refused_delivery_stops_sends_but_not_cancels() {
    let mut test = without_journal();
    let [due, cancelled] = [test.hold(), test.hold()];
    test.broker.configure(|it| it.disk_usage = 0.93);
    assert_eq!(test.producer.reschedule(A, due, 1), "moved");
    let has_failed = || test.status(A).contains("maybe disk full").then_some(());
    poll_until(TIMEOUT, || test.status(A), has_failed);
    assert_refused(&mut test);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    assert_pending(&test, 1);
}

#[test]
fn a_refused_journal_entry_stops_sends() {
    let mut test = Test::timed_single();
    test.hold();
    test.broker.configure(|it| it.disk_usage = 0.93);
    test.group.await_problem(A, A, "maybe disk full");
    assert_refused(&mut test);
    test.broker.configure(|it| it.disk_usage = 0.5);
    test.group.await_owner(A, A);
    test.hold();
    assert_pending(&test, 2);
}
