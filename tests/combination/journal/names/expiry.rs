//! Messages that are too late are saved to a file.

use std::fs;

use super::sender::{DUE, named, unnamed, with_expiry};
use super::{NAME, Test};
use crate::child_guard::{now_ms, poll_until};
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind};
use crate::wire::Record;
use crate::wire::request::ALL_SENDS;
use crate::wire::response::{BUSY, OK};

const DELAY_MS: i64 = 1_000;

fn await_lateness(message: &Record, lateness_ms: i64) {
    let at_ms = message.number(DUE).unwrap() + lateness_ms;
    poll_until(TIMEOUT, || "the time".into(), || (now_ms() > at_ms).then_some(()));
}

impl Test {
    pub(super) fn saved(&self, at: Side) -> String {
        self.expired_files(at).iter().map(|file| fs::read_to_string(file).unwrap()).collect()
    }

    /// A message that is too late when it is sent.
    pub(super) fn expire(&mut self, at: Side) -> Record {
        let message = with_expiry(named(NAME, "replace", -HOUR), 1_000);
        self.accept(at, &message);
        message
    }
}

#[test]
fn the_property_takes_precedence_over_the_default_of_its_topic() {
    let mut test = Test::single(&["--expire-after=Orders=1s"]);
    test.expect_exit(A, &["pause", TOPIC], 0);
    let patient = with_expiry(unnamed(3 * DELAY_MS), HOUR);
    let by_default = unnamed(3 * DELAY_MS);
    for message in [&patient, &by_default] {
        test.accept(A, message);
    }
    await_lateness(&by_default, 1_000);
    test.expect_exit(A, &["resume", TOPIC], 0);
    test.await_nothing_pending();
    assert_eq!(test.delivered(), [patient.key()]);
    assert!(test.saved(A).contains(by_default.key()) && test.saved(A).lines().count() == 1);
    assert_eq!(test.metric(A, "expired_messages_total"), 1);
    let listed = test.group.api(A, "GET", "timers?state=expired", "").json();
    assert_eq!(listed["messages"][0]["uniqueKey"], by_default.key());
    assert_eq!(listed["messages"][0]["endedAs"], "expired");
}

#[test]
fn a_message_expires_during_an_outage_and_its_file_delivers_it() {
    let mut test = Test::single(&[]);
    test.apply(A, "replace");
    test.broker.inject(ALL_SENDS, Fault::Reject(BUSY));
    let late = with_expiry(named(NAME, "replace", DELAY_MS), 500);
    test.accept(A, &late);
    test.await_state(A, &late, "expired");
    test.broker.heal();
    let has_condition = || test.group.api(A, "GET", "status", "").body.contains("messages-expired");
    poll_until(TIMEOUT, || "the condition".into(), || has_condition().then_some(()));

    let [file] = &test.expired_files(A)[..] else { panic!("one file") };
    assert!(test.expect_exit(A, &["send", "--from", file.to_str().unwrap()], 0).contains("1 sent"));
    poll_until(TIMEOUT, || "no condition".into(), || (!has_condition()).then_some(()));
    test.finish(&[&late]);
}

#[test]
fn expired_messages_do_not_use_up_a_rate_limit() {
    let mut test = Test::single(&[]);
    test.expect_exit(A, &["rate", TOPIC, "1"], 0);
    // At one message a second, these would take longer than the timeout.
    let mut batch: Vec<_> = (0..300).map(|_| with_expiry(unnamed(-HOUR), 1)).collect();
    batch.push(with_expiry(unnamed(DELAY_MS), HOUR));
    assert_eq!(test.sender.send(A, Kind::Batch, &batch).code, OK);
    test.await_nothing_pending();
    assert_eq!(test.delivered(), [batch[300].key()]);
    assert_eq!(test.saved(A).lines().count(), 300);
    let status = || test.group.api(A, "GET", "status", "").body;
    poll_until(TIMEOUT, status, || status().contains(r#""count":300"#).then_some(()));
}

#[test]
fn a_message_stays_pending_until_it_can_be_saved() {
    let mut test = Test::single(&[]);
    let dir = test.group.data_dir(A).join("expired");
    fs::write(&dir, "not a directory").unwrap();
    let late = test.expire(A);
    let has_failed = || (test.metric(A, "expired_failed_saves_total") > 0).then_some(());
    poll_until(TIMEOUT, || "a failed save".into(), has_failed);
    assert_eq!(test.metric(A, "store_pending"), 1);

    fs::remove_file(dir).unwrap();
    test.await_state(A, &late, "expired");
    assert!(test.saved(A).contains(late.key()));
    test.finish(&[]);
}

#[test]
fn a_standby_knows_the_expiry_of_a_message_and_which_have_expired() {
    let mut test = Test::timed_pair();
    let earlier = test.expire(A);
    test.await_state(A, &earlier, "expired");
    test.expect_exit(A, &["pause", TOPIC], 0);
    let late = with_expiry(named("other", "replace", DELAY_MS), 1);
    test.accept(A, &late);
    test.group.lose(A);
    test.group.await_owner(B, A);
    await_lateness(&late, 1);
    test.run(B, &["resume", TOPIC]);
    test.await_state(B, &late, "expired");
    assert_eq!(test.state(B, &earlier), "expired");
    assert!(test.saved(B).contains(late.key()) && !test.saved(B).contains(earlier.key()));
    test.finish(&[]);
}

#[test]
fn expired_messages_that_a_send_leaves_over_stay_reported() {
    let mut test = Test::single(&[]);
    let late = test.expire(A);
    test.await_state(A, &late, "expired");
    test.group.stop(A);
    // As `send --from` leaves the lines that a broker has rejected.
    let file = test.expired_files(A).remove(0);
    let rest = file.with_added_extension("rest");
    fs::copy(&file, &rest).unwrap();
    fs::rename(&file, file.with_added_extension("sent")).unwrap();
    test.start(A);
    let has_condition = || test.group.api(A, "GET", "status", "").body.contains("messages-expired");
    poll_until(TIMEOUT, || "the condition".into(), || has_condition().then_some(()));
    test.expect_exit(A, &["send", "--from", rest.to_str().unwrap()], 0);
    poll_until(TIMEOUT, || "no condition".into(), || (!has_condition()).then_some(()));
    test.finish(&[&late]);
}
