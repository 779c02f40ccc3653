//! A takeover and a handback move only the messages that change.

use rustix::process::Signal;

use super::Test;
use super::lost_broker::FORCED;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B, Side};
use crate::runner::TIMEOUT;
use crate::scenario::HOUR;

/// Several pages.
const BACKLOG_BATCHES: usize = 640;
/// The first page, and the messages that requests have loaded.
const MAX_LOADED: f64 = 600.0;
const RELOAD: &str = "removed the messages that it covers";

impl Test {
    /// Returns the number of pending messages, once `b` has copied them.
    fn await_copies(&self) -> u64 {
        let pending = self.group.api(A, "GET", "status", "").json()["pending"].as_u64().unwrap();
        let is_copied = |it: &serde_json::Value| it["journal"] == "a" && it["copies"] == pending;
        let rows = || self.group.own_queues(B);
        poll_until(TIMEOUT, || format!("{:?}", rows()), || rows().into_iter().find(is_copied));
        pending
    }

    /// The records that the store has written since the start.
    fn stored(&self, at: Side) -> f64 {
        let metrics = self.group.process(at).admin_get("/metrics");
        let (_, rest) = metrics.split_once("store_commit_records_sum ").unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    }

    fn await_pending_metric(&self, at: Side, count: u64) {
        let pending = || self.group.process(at).find_metric("store_pending").unwrap();
        let is_exact = || (pending() == count as i64).then_some(());
        poll_until(TIMEOUT, || format!("{count}, not {}", pending()), is_exact);
    }
}

#[test]
fn a_proxy_that_returns_with_its_disk_keeps_its_messages() {
    for is_frozen in [false, true] {
        let mut test = Test::timed_pair();
        test.send_backlog(BACKLOG_BATCHES, HOUR * 3 / 4);
        let [cancelled, rescheduled, delivered, untouched] = [(); 4].map(|()| test.hold());
        let pending = test.await_copies();
        match is_frozen {
            true => test.group.process(A).signal(Signal::STOP),
            false => test.group.crash(A),
        }
        test.group.await_owner(B, A);
        assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");
        test.await_pending_metric(B, pending - 1);
        assert!(test.stored(B) <= MAX_LOADED, "{} of {pending}", test.stored(B));
        assert_eq!(test.producer.reschedule(B, rescheduled, 2 * HOUR), "moved");
        test.deliver(B, delivered);

        match is_frozen {
            true => test.group.process(A).signal(Signal::CONT),
            false => test.group.start(A),
        }
        test.group.await_recovery();
        let log = test.group.process(A).log();
        assert!(!log.contains(RELOAD), "{log}");
        test.await_pending_metric(A, pending - 2);
        test.await_pending_metric(B, 0);
        let states = [cancelled, rescheduled, delivered, untouched].map(|it| test.state(A, it));
        assert_eq!(states, ["cancelled", "pending", "delivered", "pending"]);

        // The queue and the standby's copies agree with the store.
        test.group.await_journal(B, A, |it| it["copies"] == pending - 2);
        test.group.lose(A);
        test.start_owner();
        test.await_pending_metric(A, pending - 2);
        test.finish();
    }
}

#[test]
fn a_standby_that_restarts_after_a_takeover_has_every_message() {
    let mut test = Test::timed_pair();
    test.send_backlog(BACKLOG_BATCHES, HOUR * 3 / 4);
    let cancelled = test.hold();
    let pending = test.await_copies();
    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");
    test.group.stop(B);
    test.group.start(B);
    test.group.await_owner(B, A);
    test.await_pending_metric(B, pending - 1);
    assert_eq!(test.state(B, cancelled), "cancelled");
}

#[test]
fn a_forced_redirect_after_a_takeover_has_every_message_or_sets_it_aside() {
    for is_restarted in [false, true] {
        let mut test = Test::timed();
        test.group.start_pair();
        test.send_backlog(BACKLOG_BATCHES, HOUR * 3 / 4);
        let last = test.hold();
        let pending = test.await_copies();
        test.group.crash(A);
        test.group.await_owner(B, A);
        if is_restarted {
            test.group.stop(B);
        }
        test.remove_first_broker();
        test.group.start(B);
        test.expect_ok(B, "PUT", FORCED, "");
        if is_restarted {
            test.await_status(B, "import --again");
        } else {
            test.await_pending_metric(B, pending);
            let is_loaded =
                |it: &serde_json::Value| it["role"] == "forced" && it["messages"] == pending;
            let rows = || test.group.own_queues(B);
            poll_until(TIMEOUT, || format!("{:?}", rows()), || rows().into_iter().find(is_loaded));
            assert_eq!(test.state(B, last), "pending");
        }
    }
}
