//! The three modes on one proxy.

use super::sender::{named, unnamed};
use super::{NAME, Test, assert_response};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::{A, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind};
use crate::wire::Record;
use crate::wire::request::ALL_SENDS;
use crate::wire::response::{BUSY, ILLEGAL, NOT_CANCELLED, OK};

#[test]
fn a_replace_leaves_only_the_newest_message_of_its_name_and_topic() {
    let mut test = Test::single(&[]);
    test.broker.create_topic("Other");
    let elsewhere = Record { topic: "Other".into(), ..named(NAME, "", HOUR) };
    let other_name = named("order-4712", "", HOUR);
    for message in [&elsewhere, &other_name] {
        test.accept(A, message);
    }
    let first = test.apply(A, "");
    test.group.crash(A);
    test.start(A);
    let second = test.apply(A, "replace");
    assert_eq!([&first, &second].map(|it| test.state(A, it)), ["replaced", "pending"]);
    assert_eq!(test.metric(A, "names_replaced_total"), 1);
    assert_eq!(test.metric(A, "store_pending"), 3);
    let listed = test.group.api(A, "GET", "timers?state=replaced", "").json();
    assert_eq!(listed["messages"][0]["name"], NAME);
    assert_eq!(listed["messages"][0]["state"], "cancelled");
    test.finish(&[&second, &other_name]);
}

#[test]
fn a_replace_without_a_delay_is_delivered_at_once_without_its_properties() {
    let mut test = Test::single(&[]);
    test.apply(A, "replace");
    let now = super::sender::with_expiry(named(NAME, "replace", 0), HOUR);
    test.accept(A, &now);
    test.await_nothing_pending();
    let [delivered] = &test.broker.read_topic(TOPIC)[..] else { panic!("{:?}", test.delivered()) };
    assert_eq!((delivered.key(), &delivered.body), (now.key(), &now.body));
    assert!(delivered.properties.keys().all(|it| !it.starts_with("SCHEDULE_")), "{delivered:?}");
}

#[test]
fn a_retried_replace_leaves_one_message() {
    let mut test = Test::single(&[]);
    let message = test.apply(A, "replace");
    test.accept(A, &message);
    test.finish(&[&message]);
}

#[test]
fn keep_returns_the_pending_message_until_that_completes() {
    let mut test = Test::single(&[]);
    let first = named(NAME, "keep", HOUR);
    let held = test.accept(A, &first);
    let kept = test.accept(A, &named(NAME, "keep", 0));
    assert_response(&kept, OK, "kept the pending message");
    assert_eq!(kept.get("msgId"), held.get("msgId"));
    assert_eq!(test.metric(A, "names_kept_total"), 1);

    test.expect_exit(A, &["reschedule", "--topic", TOPIC, "--name", NAME, "--due", "0s"], 0);
    test.await_nothing_pending();
    let next = test.apply(A, "keep");
    test.finish(&[&first, &next]);
}

#[test]
fn keep_replaces_a_parked_message() {
    let mut test = Test::single(&["--park-after=1s"]);
    test.apply(A, "replace");
    test.broker.inject(ALL_SENDS, Fault::Reject(ILLEGAL));
    let parked = named(NAME, "replace", 0);
    test.accept(A, &parked);
    test.await_state(A, &parked, "parked");
    test.broker.heal();
    let next = test.apply(A, "keep");
    test.finish(&[&next]);
}

#[test]
fn a_cancel_frees_the_name_and_is_never_delivered() {
    let mut test = Test::single(&[]);
    test.apply(A, "cancel");
    let first = test.apply(A, "replace");
    test.expect_exit(A, &["reschedule", "--topic", TOPIC, "--name", NAME, "--due", "30d"], 0);
    test.apply(A, "cancel");
    test.apply(A, "cancel");
    assert_eq!(test.state(A, &first), "cancelled");
    assert_eq!(test.metric(A, "names_cancelled_total"), 1);
    let next = test.apply(A, "keep");
    test.finish(&[&next]);
}

#[test]
fn a_cancel_is_undecided_during_a_delivery_attempt() {
    let mut test = Test::single(&[]);
    test.apply(A, "replace");
    test.broker.inject(ALL_SENDS, Fault::DropRequest);
    test.accept(A, &named(NAME, "replace", 0));
    let is_in_flight = || (!test.broker.fault_hits().is_empty()).then_some(());
    poll_until(TIMEOUT, || "an attempt".into(), is_in_flight);
    let cancel = [named(NAME, "cancel", 0)];
    assert_response(&test.send(A, &cancel[0]), BUSY, "undecided");

    test.broker.close_stalled_connections();
    test.await_nothing_pending();
    assert_response(&test.send(A, &cancel[0]), NOT_CANCELLED, "may still arrive");
}

#[test]
fn a_batch_applies_its_members_in_order() {
    let mut test = Test::single(&[]);
    let old = test.apply(A, "replace");
    let batch = [
        named(NAME, "keep", HOUR),
        named(NAME, "cancel", 0),
        named(NAME, "keep", HOUR),
        named("other", "replace", HOUR),
        named("other", "replace", HOUR),
        named("gone", "replace", HOUR),
        named("gone", "cancel", 0),
        unnamed(HOUR),
        unnamed(0),
    ];
    let response = test.sender.send(A, Kind::Batch, &batch);
    assert_eq!(response.code, OK, "{response:?}");
    assert_eq!(response.get("msgId").split(',').count(), batch.len());
    assert_eq!([&old, &batch[5]].map(|it| test.state(A, it)), ["replaced", "cancelled"]);
    test.finish(&[2, 4, 7, 8].map(|at| &batch[at]));
}

#[test]
fn invalid_properties_are_rejected_with_their_cause_and_change_nothing() {
    let mut test = Test::single(&[]);
    let pending = test.apply(A, "replace");
    let long = "n".repeat(129);
    for (property, value, cause) in [
        ("SCHEDULE_NAME", "order 4711", "contains a space"),
        ("SCHEDULE_NAME", &long, "has 129 bytes"),
        ("SCHEDULE_NAME", "", "SCHEDULE_NAME is empty"),
        ("SCHEDULE_MODE", "Cancel", "is not replace, keep, cancel or repeat"),
        ("SCHEDULE_EXPIRE_MS", "-1", "is not a number of milliseconds"),
        ("SCHEDULE_EXPIRE_MS", "1800000000000", "not a date"),
    ] {
        let mut message = named(NAME, "replace", HOUR);
        message.set(property, value);
        assert_response(&test.send(A, &message), ILLEGAL, cause);
        let batch = [named(NAME, "cancel", 0), message];
        assert_response(&test.sender.send(A, Kind::Batch, &batch), ILLEGAL, cause);
    }
    let mut without_name = unnamed(0);
    without_name.set("SCHEDULE_MODE", "cancel");
    assert_response(&test.send(A, &without_name), ILLEGAL, "needs a SCHEDULE_NAME");
    let mut recall = unnamed(0);
    recall.set("TIMER_DEL_UNIQKEY", format!("{TOPIC}+{}", pending.key()));
    let batch = [recall, named(NAME, "keep", HOUR)];
    assert_response(&test.sender.send(A, Kind::Batch, &batch), ILLEGAL, "cannot have both");
    test.finish(&[&pending]);
}

#[test]
fn a_key_cannot_pass_for_a_name() {
    let mut test = Test::single(&[]);
    let mut keyed = unnamed(HOUR);
    keyed.set("KEYS", format!("{NAME} \u{1}n{NAME}"));
    test.accept(A, &keyed);
    test.apply(A, "cancel");
    test.finish(&[&keyed]);
}

#[test]
fn a_topic_that_is_not_held_is_relayed_unless_its_name_is_still_pending() {
    for flag in ["--mode=observe", "--skip-topics=Orders"] {
        let mut test = Test::single(&[]);
        let held = test.apply(A, "replace");
        test.group.stop(A);
        test.group.flags(A).push(flag.into());
        test.start(A);
        let replace = [named(NAME, "replace", 0)];
        assert_response(
            &test.sender.send(A, Kind::Single, &replace),
            ILLEGAL,
            "cancel the name first",
        );
        test.apply(A, "cancel");
        assert_eq!(test.state(A, &held), "cancelled");

        let relayed = test.apply(A, "cancel");
        assert_eq!(test.delivered(), [relayed.key()]);
    }
}

#[test]
fn each_mode_is_confirmed_without_a_slave() {
    let mut test = Test::timed_pair();
    test.apply(A, "replace");
    test.broker.configure(|it| it.stored_code = 11);
    for mode in ["replace", "keep", "cancel"] {
        assert_eq!(test.send(A, &named(NAME, mode, HOUR)).code, OK, "{mode}");
    }
    test.broker.configure(|it| it.stored_code = OK);
    test.finish(&[]);
}
