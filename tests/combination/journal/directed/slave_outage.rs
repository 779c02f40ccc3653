//! A request is confirmed once the master has its entry, whatever its slave does.

use super::{JOURNAL_A, Test};
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B, TOPIC};
use crate::releases;
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, HOUR, Kind};
use crate::wire::response::{NO_SLAVE, OK};

impl Test {
    fn stop_slave(&self) {
        self.broker.configure(|it| it.stored_code = NO_SLAVE);
        self.group.await_problem(A, A, "its slave is down or slow");
    }
}

#[test]
fn each_kind_of_request_is_confirmed_without_a_slave() {
    let mut test = Test::timed_pair();
    let [by_id, by_key, recalled, moved] = [(); 4].map(|()| test.hold());
    let half = test.producer.send(A, Kind::Half, HOUR);
    test.stop_slave();
    assert!(test.group.api(A, "GET", "status", "").body.contains("journal-slave-down"));
    for (by, index) in [(By::Id, by_id), (By::UniqueKey, by_key), (By::RecallHandle, recalled)] {
        assert_eq!(test.producer.cancel(B, by, index), "never", "{by:?}");
    }
    assert_eq!(test.producer.reschedule(A, moved, 2 * HOUR), "moved");
    test.producer.end(Some(A), half, Decision::Commit);
    let is_closed = || test.broker.open_halves().is_empty().then_some(());
    poll_until(TIMEOUT, || "the rollback".into(), is_closed);
    // This client would resend under a new key after code 11.
    test.producer.language = Some("CPP");
    test.hold();
    let backup = test.group.api(A, "GET", &format!("export?topic={TOPIC}"), "").body;
    test.expect_ok(A, "POST", "import", &backup);
    test.group.await_journal(A, A, |it| it["messages"] == 3 && it["unprotected"] == 0);

    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, by_id), "never");
    assert_eq!(test.pending(B), 3);
    test.broker.configure(|it| it.stored_code = OK);
    test.group.await_slaves();
    test.finish();
}

#[test]
fn a_promoted_slave_gets_the_requests_that_it_lacks() {
    let mut test = Test::timed_single();
    let [cancelled, kept] = [(); 2].map(|()| test.hold());
    let offset = test.broker.end_offset(JOURNAL_A);
    test.stop_slave();
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.hold();
    test.group.stop(A);
    test.broker.truncate(JOURNAL_A, offset);
    test.broker.configure(|it| it.stored_code = OK);
    test.start_owner();
    test.group.await_journal(A, A, |it| it["unprotected"] == 0 && it["backfilling"] != true);
    // Its entry follows the end of the refill.
    test.hold();
    test.replace_machine();
    assert_eq!(test.pending(A), 3);
    test.deliver(A, kept);
    test.finish();
}

/// That release takes a synchronous master for one that never loses a confirmed entry.
#[test]
fn a_standby_of_the_last_release_follows_the_refill_after_a_promotion() {
    let mut test = Test::timed();
    test.group.members[B].settings.binary = releases::last_binary();
    let mut test = test.into_pair();
    let [cancelled, kept] = [(); 2].map(|()| test.hold());
    let offset = test.broker.end_offset(JOURNAL_A);
    test.stop_slave();
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.hold();
    test.broker.truncate(JOURNAL_A, offset);
    test.broker.configure(|it| it.stored_code = OK);
    let is_refilled = || test.group.process(A).log().contains("journal compacted").then_some(());
    poll_until(TIMEOUT, || "a refill".into(), is_refilled);

    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.pending(B), 2);
    test.deliver(B, kept);
    assert_eq!(test.deliveries(cancelled), 0);
}
