//! A proxy notices the queues and journals whose messages it does not have.

use serde_json::Value;

use super::{JOURNAL_A, Test};
use crate::accounts::Account;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Index};
use crate::journal::{A, B, Side, add_second_broker};
use crate::model::{INJECTED, Model};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, Setup};
use crate::wire::request::{CONFIG, SEND};
use crate::wire::response::{BUSY, OK};

const NOTHING_LOST: &str = "no accepted message was lost";
const DROP: &str = "journal/drop?name=a&broker=broker-a";

impl Test {
    pub(super) fn status(&self, at: Side) -> String {
        self.group.api(at, "GET", "status", "").body
    }

    #[track_caller]
    pub(super) fn await_status(&self, at: Side, text: &str) {
        let has_text = || self.status(at).contains(text).then_some(());
        poll_until(TIMEOUT, || format!("{text:?} in {}", self.status(at)), has_text);
    }

    fn cancel_unknown(&self, at: Side) -> u16 {
        self.group.api(at, "DELETE", "timers/unknown", "").status
    }

    /// A 404 shows that every owner has responded.
    #[track_caller]
    pub(super) fn expect_not_found(&self, at: Side) {
        assert_eq!(self.cancel_unknown(at), 404, "{}", self.status(at));
    }

    /// Like [`Self::expect_not_found`], for a test with an active fault.
    #[track_caller]
    pub(super) fn await_not_found(&self, at: Side) {
        let is_not_found = || (self.cancel_unknown(at) == 404).then_some(());
        poll_until(TIMEOUT, || format!("status 404; {}", self.status(at)), is_not_found);
    }

    /// Starts `a` with the brokers `broker-a` and `broker-b`, and returns the second.
    pub(super) fn start_with_two_brokers(&mut self) -> Model {
        let other = add_second_broker(&self.broker);
        self.start_owner();
        self.await_messages(A, "broker-b", 0);
        await_entry(&other, JOURNAL_A, r#""broker-a":{"at_ms""#);
        other
    }

    /// Replaces `broker-a` by an empty `broker-c`, which a running proxy notices at once.
    pub(super) fn remove_first_broker(&mut self) {
        self.broker.replace_with_new("broker-c");
        self.producer.disconnect();
    }

    /// Leaves a message in the journal of `b`, and both proxies down without their disks.
    fn abandon_journal_of_b(&mut self) -> Index {
        self.group.start_pair();
        let message = self.send(B, OK);
        await_entry(&self.broker, JOURNAL_A, r#""b":{"broker-a""#);
        self.group.lose(A);
        self.group.lose(B);
        // The name of the peers resolves to the remaining proxy alone.
        let own_address = self.group.members[A].endpoint.admin.clone();
        self.group.set_flag(A, "--peers", &own_address);
        message
    }
}

#[track_caller]
pub(super) fn await_entry(broker: &Model, topic: &str, text: &str) {
    let has_text = |body: &[u8]| String::from_utf8_lossy(body).contains(text);
    let is_written = || broker.read_topic(topic).iter().any(|it| has_text(&it.body)).then_some(());
    poll_until(TIMEOUT, || format!("{text} in {topic}"), is_written);
}

fn has_no_problems(queue: &Value) -> bool {
    queue["problems"] == Value::Array(Vec::new())
}

#[test]
fn a_proxy_that_cannot_read_its_queue_is_not_ready() {
    let mut test = Test::timed();
    test.start_owner();
    test.hold();
    test.group.lose(A);
    test.group.use_account(A, Account::Proxy);
    test.group.start(A);
    test.group.await_problem(A, A, "are not encrypted");
    assert!(test.group.waits_for_journal(A));
    assert!(!test.status(A).contains(NOTHING_LOST));
    test.force_takeover();
    test.group.await_owner(A, A);
    test.group.process(A).settle();
    assert!(!test.group.waits_for_journal(A));
}

#[test]
fn only_a_proxy_with_its_disk_is_ready_while_a_broker_is_down() {
    let mut test = Test::timed();
    test.start_owner();
    test.hold();
    for (has_disk, fault, waits) in [
        (true, Fault::Reject(BUSY), true),
        (true, Fault::Disconnect, false),
        (false, Fault::Reject(BUSY), true),
        (false, Fault::Disconnect, true),
    ] {
        if has_disk {
            test.group.crash(A)
        } else {
            test.group.lose(A)
        }
        test.broker.inject(&[CONFIG], fault);
        test.group.start(A);
        test.await_queue(A, "broker-a", |it| !has_no_problems(it));
        assert_eq!(test.group.waits_for_journal(A), waits, "{has_disk} {fault:?}");
        let status = test.status(A);
        assert_eq!(status.contains(NOTHING_LOST), has_disk, "{fault:?}: {status}");
    }
}

#[test]
fn an_empty_disk_reports_the_queue_of_an_unlisted_broker_until_it_returns() {
    let mut test = Test::timed();
    let other = test.start_with_two_brokers();
    let message = test.hold();
    test.group.lose(A);
    other.rename_broker("broker-b");
    test.group.members[A].settings.upstream = other.namesrv();
    test.group.start(A);
    test.await_messages(A, "broker-b", 0);
    test.await_problem(A, "broker-a", "journal --drop a --broker broker-a");
    assert_eq!(test.producer.cancel(A, By::Id, message), "undecided");
    assert!(!test.status(A).contains(NOTHING_LOST));
    test.group.process(A).settle();
    assert!(!test.group.waits_for_journal(A));
    assert_eq!(test.group.api(A, "POST", "journal/retire?name=a", "").status, 409);

    test.group.stop(A);
    test.group.members[A].settings.upstream = test.broker.namesrv();
    test.group.start(A);
    test.group.await_recovery();
    assert_eq!(test.producer.cancel(A, By::Id, message), "never");
    test.await_status(A, NOTHING_LOST);
}

#[test]
fn an_empty_disk_without_any_master_denies_no_message() {
    let mut test = Test::timed();
    test.broker.unregister();
    test.group.start(A);
    test.await_status(A, "the journal has not been read");
    assert_eq!(test.cancel_unknown(A), 503);
    assert!(!test.status(A).contains(NOTHING_LOST));
}

#[test]
fn an_empty_queue_leaves_the_roster_with_its_broker() {
    let mut test = Test::timed();
    let other = test.start_with_two_brokers();
    test.remove_first_broker();
    test.await_messages(A, "broker-c", 0);
    await_entry(&other, JOURNAL_A, r#""owner":null"#);
    assert!(test.queues(A).iter().all(has_no_problems), "{:?}", test.queues(A));

    test.group.stop(A);
    test.group.start(A);
    test.expect_not_found(A);
    assert!(test.queues(A).iter().all(|it| it["broker"] != "broker-a"));
    assert_eq!(test.group.api(A, "POST", "journal/retire?name=a", "").status, 200);
    assert_eq!(test.group.data_dir(A).join("journal/owned").read_dir().unwrap().count(), 0);
}

#[test]
fn the_queue_of_a_lost_broker_is_dropped_alone() {
    let mut test = Test::timed();
    let _other = test.start_with_two_brokers();
    test.hold();
    assert_eq!(test.group.api(A, "POST", DROP, "").status, 409);
    test.remove_first_broker();
    test.await_messages(A, "broker-c", 0);
    test.await_queue(A, "broker-a", |it| it["role"] == "waiting");
    let refused = test.group.api(A, "POST", DROP, "");
    assert!(refused.status == 409 && refused.body.contains("--force"), "{refused:?}");
    let kept = test.hold();

    test.group.lose(A);
    test.group.start(A);
    test.await_messages(A, "broker-c", 1);
    test.await_messages(A, "broker-b", 0);
    assert_eq!(test.cancel_unknown(A), 503);
    assert_eq!(test.group.api(A, "POST", DROP, "").status, 200);
    assert_eq!(test.cancel_unknown(A), 404);

    test.group.lose(A);
    test.group.start(A);
    assert_eq!(test.producer.cancel(A, By::Id, kept), "never");
}

#[test]
fn another_teams_cluster_does_not_matter() {
    let mut test = Test::timed();
    let foreign = Model::start(Setup { broker_acl: true, ..Setup::default() });
    test.broker.add_other_cluster(&foreign);
    test.group.start_pair();
    let [recalled, taken_over] = [(); 2].map(|()| test.hold());
    assert_eq!(test.producer.cancel(A, By::RecallHandle, recalled), "never");
    test.await_only_queue(A, "broker-a");
    test.expect_not_found(A);
    test.group.process(A).settle();
    assert!(!test.group.waits_for_journal(A));

    test.group.await_journal(B, A, |it| it["copies"] == 1);
    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, taken_over), "never");
}

#[test]
fn a_standby_adopts_the_journal_of_a_proxy_that_was_removed() {
    let mut test = Test::timed();
    let message = test.abandon_journal_of_b();
    test.group.set_flag(A, "--standby-for", "a");
    test.start_owner();
    assert_ne!(test.producer.reschedule(A, message, 600_000), "unknown");
    test.group.await_journal(A, B, |it| it["role"] == "owner" && it["messages"] == 1);
    assert_eq!(test.group.api(A, "DELETE", "peers?address=b", "").status, 200);
    test.expect_not_found(A);
    test.deliver(A, message);
    assert_eq!(test.group.api(A, "POST", "journal/retire?name=b", "").status, 200);
    let roster = test.group.api(A, "GET", "overrides", "").json()["roster"].take();
    assert_eq!(roster["b"]["broker-a"].get("owner"), Some(&Value::Null));
    test.finish();
}

#[test]
fn a_proxy_that_is_no_standby_reports_a_journal_of_its_group_without_an_owner() {
    let mut test = Test::timed();
    test.abandon_journal_of_b();
    test.group.remove_flag(A, "--standby-for");
    test.start_owner();
    test.group.await_problem(A, B, "--standby-for b");
    assert!(!test.status(A).contains(NOTHING_LOST));
    assert_eq!(test.cancel_unknown(A), 503);
    // That journal may have its first attempt.
    let retry = test.hold();
    assert_eq!(test.producer.cancel(A, By::UniqueKey, retry), "undecided");
    test.run_remedy(A, "journal --drop");
    assert_eq!(test.producer.cancel(A, By::UniqueKey, retry), "never");
    test.expect_not_found(A);
    assert_eq!(test.group.journal(A, B), Value::Null);
}

/// `a` owns the queue of `c` on the first broker. `b` owns the other, and sees only its broker.
fn with_two_owners() -> (Test, Model) {
    // A busy machine must not make `a` take the queue of `b`.
    let mut test = Test::with_default_lease();
    test.group.set_flag(A, "--name", "c");
    let other = Model::start(Setup::default());
    other.rename_broker("broker-b");
    test.broker.add_broker(&other);
    test.group.start(A);
    await_entry(&other, "RTP_JOURNAL_c", r#""broker-a":{"at_ms""#);
    test.group.lose(A);
    test.group.set_flag(A, "--name", "a");
    test.group.members[B].settings.upstream = other.namesrv();
    for (side, peer, broker) in [(B, A, "broker-b"), (A, B, "broker-a")] {
        let address = test.group.members[peer].endpoint.admin.clone();
        test.group.set_flag(side, "--peers", &address);
        test.group.set_flag(side, "--standby-for", "c");
        test.group.start(side);
        let is_owner = |it: &Value| it["broker"] == broker && it["role"] == "owner";
        let owned = || test.group.queues_of(side, "c").into_iter().find(is_owner);
        poll_until(TIMEOUT, || format!("{:?}", test.group.queues_of(side, "c")), owned);
    }
    assert_eq!(test.group.api(A, "DELETE", "peers?address=c", "").status, 200);
    test.expect_not_found(A);
    (test, other)
}

#[test]
fn a_journal_with_two_owners_is_retired_at_each() {
    let (test, _other) = with_two_owners();
    let retire = |at| test.group.api(at, "POST", "journal/retire?name=c", "");
    let first = retire(A);
    assert!(first.body.contains("are retired, but b owns the journal c"), "{first:?}");
    let second = retire(B);
    assert_eq!(second.status, 200, "{second:?}");
}

#[test]
fn a_retire_sees_that_the_other_owner_has_just_retired() {
    let (mut test, _other) = with_two_owners();
    // `b` restarts to see both brokers. The long lease lets each proxy keep its queue.
    for side in [A, B] {
        test.group.set_flag(side, "--journal-lease", "60s");
    }
    test.group.members[B].settings.upstream = test.broker.namesrv();
    test.group.crash(A);
    test.group.crash(B);
    test.group.start_both();
    test.group.await_recovery();
    let roles = |at| test.group.queues_of(at, "c").into_iter().map(|mut it| it["role"].take());
    assert_eq!(Vec::from_iter(roles(A).chain(roles(B))), ["owner", "standby", "standby", "owner"]);

    let [first, second] = [A, B].map(|at| test.group.api(at, "POST", "journal/retire?name=c", ""));
    assert!(first.body.contains("are retired, but b owns the journal c"), "{first:?}");
    assert_eq!(second.status, 200, "{second:?}");
}

#[test]
fn a_journal_outside_the_roster_is_reported_and_never_adopted() {
    let mut test = Test::timed();
    test.group.start(B);
    test.group.await_owner(B, B);
    test.send(B, OK);
    test.group.lose(B);
    test.group.set_flag(A, "--standby-for", "a");
    test.start_owner();
    test.group.await_problem(A, B, "If it belongs to this group");
    let orphans = || test.group.process(A).find_metric("journal_orphans");
    poll_until(TIMEOUT, || "the metric".into(), || (orphans() == Some(1)).then_some(()));
    assert_eq!(test.pending(A), 0);
    assert_eq!(test.cancel_unknown(A), 404);

    test.group.start(B);
    test.group.await_journal(A, B, Value::is_null);
    test.group.await_journal(B, B, |it| it["messages"] == 1);
}

#[test]
fn an_evacuation_protects_the_messages_of_a_lost_journal() {
    let mut test = Test::timed();
    let other = add_second_broker(&test.broker);
    test.group.start_pair();
    test.hold();
    let forced = "redirects?from=broker-a&to=broker-b&force=true";
    test.redirect("broker-a", "broker-b");
    test.await_status(A, "keep broker-a until");

    test.broker.inject(&[SEND], Fault::Reject(BUSY));
    test.await_problem(A, "broker-a", INJECTED);
    assert_eq!(test.group.api(A, "PUT", forced, "").status, 200);
    test.await_problem(A, "broker-a", "only on this disk");
    let evacuate = format!("evacuate?to={}", test.group.members[B].endpoint.admin);
    assert_eq!(test.expect_ok(A, "POST", &evacuate, "").json()["pending"], 0);

    test.group.lose(A);
    test.group.lose(B);
    other.rename_broker("broker-b");
    test.group.members[B].settings.upstream = other.namesrv();
    test.group.start(B);
    let is_recovered = || (test.pending(B) == 1).then_some(());
    poll_until(TIMEOUT, || test.status(B), is_recovered);
}

#[test]
fn a_loss_is_reported_on_a_new_disk_until_it_is_acknowledged() {
    let mut test = Test::timed();
    test.start_owner();
    test.hold();
    let offset = test.broker.end_offset(JOURNAL_A);
    test.hold();
    test.group.lose(A);
    test.broker.expire(JOURNAL_A, offset);
    test.start_owner();
    let is_compacted = || test.group.process(A).log().contains("journal compacted").then_some(());
    poll_until(TIMEOUT, || "a compaction".into(), is_compacted);
    test.replace_machine();
    test.group.await_problem(A, A, "journal --acknowledge-loss a");
    assert!(!test.status(A).contains(NOTHING_LOST));

    for expected in [200, 409] {
        assert_eq!(test.group.api(A, "POST", "journal/acknowledge?name=a", "").status, expected);
    }
    test.replace_machine();
    test.await_queue(A, "broker-a", |it| it["role"] == "owner" && has_no_problems(it));
}

#[test]
fn a_proxy_that_is_known_only_by_its_journal_is_not_waited_for() {
    let mut test = Test::timed();
    test.abandon_journal_of_b();
    test.start_owner();
    test.group.await_owner(A, B);
    test.expect_not_found(A);
    assert_eq!(test.group.api(A, "DELETE", "peers?address=b", "").status, 200);
    test.group.lose(A);
    test.start_owner();
    test.expect_not_found(A);
}

#[test]
fn a_forced_redirect_saves_the_messages_of_a_queue_that_cannot_be_dropped_or_retired() {
    let mut test = Test::timed();
    test.start_owner();
    let message = test.hold();
    test.remove_first_broker();
    test.await_messages(A, "broker-c", 0);
    test.await_queue(A, "broker-a", |it| it["role"] == "waiting");
    for path in [DROP, "journal/retire?name=a"] {
        let refused = test.group.api(A, "POST", path, "");
        assert!(refused.body.contains("`redirect --force`"), "{refused:?}");
    }
    test.run_command(A, "redirect broker-a broker-c --force");
    test.run_command(A, "journal --retire a");
    assert_eq!(test.state(A, message), "pending");
    test.deliver(A, message);
}
