//! A broker is gone or has lost its store, so its queue cannot tell which directory is current.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::Test;
use super::bad_input::set_aside;
use super::roster::await_entry;
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Index};
use crate::journal::{A, B, Side};
use crate::runner::TIMEOUT;

pub(super) const FORCED: &str = "redirects?from=broker-a&to=broker-c&force=true";

impl Test {
    #[track_caller]
    fn await_listed_owner(&self, at: Side, owner: &Value) {
        let roster = || self.group.api(at, "GET", "overrides", "").json()["roster"].take();
        let is_listed = || (roster()["a"]["broker-a"].get("owner") == Some(owner)).then_some(());
        poll_until(TIMEOUT, || roster().to_string(), is_listed);
    }

    #[track_caller]
    fn drop_first_queue(&self, at: Side) {
        self.await_problem(at, "broker-a", "journal --drop a");
        self.expect_ok(at, "POST", "journal/drop?name=a&broker=broker-a", "");
    }

    /// Follows the remedy of `journal-set-aside` for one message.
    #[track_caller]
    pub(super) fn restore_set_aside(&self, at: Side, message: Index) {
        self.await_status(at, "import --again");
        let saved = set_aside(self, at);
        let key = self.producer.messages[message].record.key();
        let file = self.group.members[at].settings.dir.join("needed");
        std::fs::write(&file, saved.lines().find(|it| it.contains(key)).unwrap()).unwrap();
        self.run_command(at, &format!("import --again {}", file.display()));
        for entry in self.group.data_dir(at).join("journal/set-aside").read_dir().unwrap() {
            std::fs::remove_file(entry.unwrap().path()).unwrap();
        }
        let has_ended = || (!self.status(at).contains("journal-set-aside")).then_some(());
        poll_until(TIMEOUT, || self.status(at), has_ended);
    }

    #[track_caller]
    fn await_set_aside(&self, at: Side, count: usize) {
        self.await_status(at, "import --again");
        let text = format!("messages={count}");
        let log = self.group.process(at).log();
        assert!(log.lines().any(|it| it.contains("are set aside") && it.contains(&text)), "{log}");
    }
}

#[test]
fn a_former_owner_does_not_deliver_what_its_successor_had() {
    for (cancels, owner) in [(1, json!("b")), (2, Value::Null)] {
        let mut test = Test::timed();
        test.group.start_pair();
        let messages = [(); 2].map(|()| test.hold());
        test.group.crash(A);
        test.await_listed_owner(B, &json!("b"));
        for message in &messages[..cancels] {
            assert_eq!(test.producer.cancel(B, By::Id, *message), "never");
        }
        test.remove_first_broker();
        test.await_listed_owner(B, &owner);
        test.group.start(A);
        test.await_messages(A, "broker-c", 0);
        assert_eq!(test.group.api(A, "PUT", FORCED, "").status, 200);
        test.await_set_aside(A, 2);
        let is_exact = || (test.pending(A) == 2 - cancels).then_some(());
        poll_until(TIMEOUT, || test.pending(A).to_string(), is_exact);
    }
}

#[test]
fn a_former_owner_does_not_refill_a_queue_that_has_ended_since() {
    let mut test = Test::timed_pair();
    let cancelled = test.hold();
    test.group.crash(A);
    test.await_listed_owner(B, &json!("b"));
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");
    test.remove_first_broker();
    test.await_listed_owner(B, &Value::Null);
    test.broker.replace_with_new("broker-a");
    test.group.start(A);
    test.group.await_owner(A, A);
    test.await_set_aside(A, 1);
    assert_eq!(test.pending(A), 0);
}

#[test]
fn a_standby_sets_its_copies_of_a_dropped_queue_aside() {
    for is_restarted in [false, true] {
        let mut test = Test::timed_pair();
        test.hold();
        test.group.await_journal(B, A, |it| it["copies"] == 1);
        test.await_listed_owner(B, &json!("a"));
        test.remove_first_broker();
        test.group.lose(A);
        if is_restarted {
            test.group.stop(B);
            test.group.start(B);
        }
        test.drop_first_queue(B);
        test.await_set_aside(B, 1);
    }
}

#[test]
fn a_drop_at_the_standby_leaves_the_messages_with_their_running_owner() {
    for is_restarted in [false, true] {
        let mut test = Test::timed_pair();
        test.hold();
        test.await_listed_owner(B, &json!("a"));
        test.remove_first_broker();
        if is_restarted {
            test.group.stop(A);
            test.group.start(A);
        }
        test.drop_first_queue(B);
        test.await_listed_owner(B, &json!("a"));
        assert_eq!(test.pending(A), 1, "{is_restarted}");
    }
}

#[test]
fn a_drop_does_not_hide_the_successor_of_a_frozen_owner() {
    let mut test = Test::timed_pair();
    let [cancelled, pending] = [(); 2].map(|()| test.hold());
    test.group.process(A).signal(Signal::STOP);
    test.await_listed_owner(B, &json!("b"));
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");
    test.remove_first_broker();
    await_entry(&test.broker, "RTP_JOURNAL_b", r#""broker-c":{"at_ms""#);
    test.group.lose(B);
    test.group.start(B);
    test.drop_first_queue(B);
    test.group.process(A).signal(Signal::CONT);
    // The cancel may still be in a socket of `a`, which then sets only the other message aside.
    assert!(set_aside(&test, A).contains(test.producer.messages[pending].record.key()));
    poll_until(TIMEOUT, || test.pending(A).to_string(), || (test.pending(A) == 0).then_some(()));
}

#[test]
fn the_copies_of_a_dropped_queue_survive_a_rolling_update_on_empty_disks() {
    let mut test = Test::timed();
    test.group.start_pair();
    let message = test.hold();
    test.group.await_journal(B, A, |it| it["copies"] == 1);
    test.remove_first_broker();
    test.group.lose(A);
    test.group.start(A);
    test.drop_first_queue(A);
    test.group.await_recovery();
    assert!(!test.group.waits_for_journal(A));
    test.group.stop(B);
    assert!(set_aside(&test, A).contains(test.producer.messages[message].record.key()));
    test.await_status(A, "import --again");
}

#[test]
fn another_broker_at_the_listed_address_grants_no_lease() {
    let mut test = Test::timed();
    let _other = test.start_with_two_brokers();
    let message = test.hold();
    test.group.stop(A);
    test.broker.configure(|it| it.reported_name = Some("broker-b"));
    test.group.start(A);
    test.await_problem(A, "broker-a", "is now broker broker-b, not broker-a");
    test.broker.remove_other_broker();
    test.await_only_queue(A, "broker-a");
    assert_eq!(test.await_problem(A, "broker-a", "is now broker")["role"], "waiting");
    test.broker.configure(|it| it.reported_name = Some("broker-a"));
    test.await_messages(A, "broker-a", 1);
    test.deliver(A, message);
}
