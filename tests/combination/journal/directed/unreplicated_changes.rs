//! Nothing is confirmed that the broker has not replicated.

use serde_json::Value;

use super::{JOURNAL_A, Test};
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Index};
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR};
use crate::wire::request::SEND;
use crate::wire::response::{BUSY, OK};

const NO_SLAVE: i32 = 11;

impl Test {
    fn stop_slave(&self) {
        self.broker.configure(|it| it.stored_code = NO_SLAVE);
        self.group.await_problem(A, A, "its slave is down or slow");
    }

    /// Returns when the owners have noticed it.
    fn start_slave(&self) {
        self.broker.configure(|it| it.stored_code = OK);
        let lacks_slave = |queue: &Value| queue["problems"].to_string().contains("its slave");
        let has_slave = |at| !self.group.own_queues(at).iter().any(lacks_slave);
        let has_noticed = || self.group.running().into_iter().all(has_slave).then_some(());
        poll_until(TIMEOUT, || "an entry with code 0".into(), has_noticed);
    }

    /// Repeats the cancel until the message is withdrawn.
    pub(super) fn cancel_unreplicated(&mut self, at: Side, index: Index) {
        assert_eq!(self.producer.cancel(at, By::Id, index), "undecided");
        let path = format!("timers/{}", self.producer.messages[index].id);
        let cancel = || self.group.api(at, "DELETE", &path, "").body;
        poll_until(TIMEOUT, cancel, || cancel().contains("can still undo that").then_some(()));
        assert_eq!(self.producer.cancel(at, By::Id, index), "undecided");
    }

    fn stored_messages(&self) -> u64 {
        self.group.api(A, "GET", "status", "").json()["pending"].as_u64().unwrap()
    }
}

#[test]
fn changes_are_undecided_until_the_slave_has_them() {
    let mut test = Test::timed_single();
    let [earlier, by_id, by_key, recalled, moved] = [(); 5].map(|()| test.hold());
    assert_eq!(test.producer.cancel(A, By::Id, earlier), "never");
    test.stop_slave();
    let cancels = [(By::Id, by_id), (By::UniqueKey, by_key), (By::RecallHandle, recalled)];
    for _attempt in 0..2 {
        for (by, index) in cancels {
            assert_eq!(test.producer.cancel(A, by, index), "undecided", "{by:?}");
        }
        assert_eq!(test.producer.reschedule(A, moved, 2 * HOUR), "undecided");
    }
    for (_, index) in cancels {
        test.cancel_unreplicated(A, index);
    }
    assert_eq!(test.stored_messages(), 1, "the cancelled ones are withdrawn");
    assert_eq!(test.producer.cancel(A, By::Id, earlier), "never");
    let path = format!("timers/{}", test.producer.messages[by_id].id);
    let lookup = || test.group.api(A, "GET", &path, "").body;
    poll_until(TIMEOUT, lookup, || lookup().contains("can still undo that").then_some(()));

    test.start_slave();
    for (by, index) in cancels {
        assert_eq!(test.producer.cancel(A, by, index), "never", "{by:?}");
    }
    assert_eq!(test.producer.reschedule(A, moved, 2 * HOUR), "moved");
    test.finish();
}

#[test]
fn neither_a_restart_nor_a_takeover_confirms_an_unreplicated_cancel() {
    let mut test = Test::timed_pair();
    let cancelled = test.hold();
    test.stop_slave();
    test.cancel_unreplicated(A, cancelled);
    test.group.stop(A);
    test.start_owner();
    test.group.await_recovery();
    test.cancel_unreplicated(A, cancelled);
    test.group.lose(A);
    test.group.await_owner(B, A);
    test.cancel_unreplicated(B, cancelled);

    test.start_slave();
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");
    test.finish();
}

#[test]
fn a_repeated_cancel_by_range_stays_undecided_and_blocks_no_preview() {
    let mut test = Test::timed_pair();
    let at_a = test.hold();
    test.send(B, OK);
    test.stop_slave();
    test.cancel_unreplicated(A, at_a);
    let range = format!("timers?topic={TOPIC}&from=30m&to=3h");
    let preview = test.group.api(A, "DELETE", &range, "").json();
    assert_eq!(preview["count"], 1, "{preview}");
    let confirm = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
    // The second request finds the range empty.
    for path in [&confirm, &range] {
        let response = test.group.api(A, "DELETE", path, "");
        assert_eq!(response.json()["complete"], false, "{response:?}");
    }
    test.start_slave();
    assert_eq!(test.expect_ok(A, "DELETE", &range, "").json()["complete"], true);
}

#[test]
fn a_restart_while_the_broker_is_down_keeps_the_outcome_of_each_cancel() {
    for has_slave in [true, false] {
        let mut test = Test::timed_single();
        let cancelled = test.hold();
        let expected = if has_slave { "never" } else { "undecided" };
        if has_slave {
            assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
            test.group.stop(A);
        } else {
            test.stop_slave();
            test.cancel_unreplicated(A, cancelled);
            test.group.crash(A);
        }
        test.broker.inject(&[SEND], Fault::Reject(BUSY));
        test.group.start(A);
        test.group.await_problem(A, A, "are not delivered");
        let path = format!("timers/{}", test.producer.messages[cancelled].id);
        let response = test.group.api(A, "DELETE", &path, "").json();
        assert_eq!(response["messages"][0]["outcome"], expected, "{response}");
    }
}

#[test]
fn an_import_is_rejected_while_the_slave_is_down() {
    let mut test = Test::timed_single();
    test.hold();
    let backup = test.group.api(A, "GET", &format!("export?topic={TOPIC}"), "").body;
    test.stop_slave();
    let rejected = test.group.api(A, "POST", "import", &backup);
    assert!(rejected.status == 409 && rejected.body.contains("its slave"), "{rejected:?}");
    test.start_slave();
    test.expect_ok(A, "POST", "import", &backup);
    test.finish();
}

#[test]
fn a_client_that_resends_under_a_new_key_is_rejected_instead_of_held_unreplicated() {
    let mut test = Test::timed_single();
    test.producer.language = Some("CPP");
    test.hold();
    test.stop_slave();
    test.send(A, BUSY);
    assert_eq!(test.stored_messages(), 1);
    test.start_slave();
    test.hold();

    test.broker.inject(&[SEND], Fault::Reject(BUSY));
    // Only the first one cannot know that the journal will not take it.
    test.send(A, NO_SLAVE);
    test.send(A, BUSY);
    assert_eq!(test.stored_messages(), 3);
    test.broker.heal();
    test.group.await_recovery();
    test.hold();
    test.finish();
}

#[test]
fn a_cancel_that_a_failover_loses_during_a_crash_is_written_again_before_it_is_confirmed() {
    let mut test = Test::timed_single();
    let cancelled = test.hold();
    test.hold();
    test.stop_slave();
    let offset = test.broker.end_offset(JOURNAL_A);
    test.cancel_unreplicated(A, cancelled);
    let retire = test.group.api(A, "POST", "journal/retire?name=a", "");
    assert!(retire.body.contains("a failover could undo"), "{retire:?}");
    test.group.crash(A);
    test.broker.truncate(JOURNAL_A, offset);
    test.start_slave();
    test.start_owner();
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.group.await_journal(A, A, |it| it["unprotected"] == 0);
    // Its entry follows the end of the refill.
    test.hold();
    test.replace_machine();
    assert_eq!(test.stored_messages(), 2);
    test.finish();
}
