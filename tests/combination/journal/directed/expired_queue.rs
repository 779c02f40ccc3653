//! The broker deletes all entries while both proxies are down. These cases depend on how peers
//! are configured and what they respond; the simulation has the others.

use super::{JOURNAL_A, Test};
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Index};
use crate::journal::{A, B, journal_topic};
use crate::runner::TIMEOUT;

fn expire_all(test: &Test) {
    test.broker.expire(JOURNAL_A, test.broker.end_offset(JOURNAL_A));
}

/// `a` waits for `b`, which had taken its two messages over. Returns the cancelled and the other.
fn former_owner_returns_first() -> (Test, [Index; 2]) {
    let mut test = Test::timed_pair();
    let [cancelled, kept] = [(); 2].map(|()| test.hold());
    test.group.crash(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");
    let is_listed = || {
        let overrides = test.group.api(B, "GET", "overrides", "").json().to_string();
        (!overrides.contains(r#""owner":"a""#)).then_some(())
    };
    poll_until(TIMEOUT, || "the roster".into(), is_listed);
    test.group.stop(B);
    expire_all(&test);
    test.group.start(A);
    test.group.await_problem(A, A, "a peer may have owned the queue after this proxy");
    (test, [cancelled, kept])
}

#[test]
fn a_former_owner_does_not_restore_what_its_successor_has_cancelled() {
    let (mut test, [cancelled, kept]) = former_owner_returns_first();
    test.group.start(B);
    test.group.await_recovery();
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["messages"] == 1);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.deliver(A, kept);
    test.finish();
}

#[test]
fn the_last_owner_refills_the_queue_once_its_peer_is_back() {
    let mut test = Test::timed_pair();
    test.hold();
    test.group.crash(B);
    test.group.crash(A);
    expire_all(&test);
    test.group.start_both();
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["unprotected"] == 0);
    test.finish();
}

#[test]
fn entries_after_its_release_keep_a_proxy_without_peers_from_refilling() {
    let mut test = Test::timed();
    test.group.flags(B).push("--standby-for=a".into());
    test.group.start(B);
    test.start_owner();
    test.hold();
    test.group.stop(A);
    test.group.await_owner(B, A);
    test.group.stop(B);
    expire_all(&test);
    test.group.start(A);
    test.group.await_problem(A, A, "another proxy has owned the queue");
    test.group.start(B);
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["messages"] == 1);
    test.finish();
}

#[test]
fn an_empty_directory_does_not_start_a_queue_anew_whose_messages_a_peer_has() {
    let (mut test, _) = former_owner_returns_first();
    test.group.lose(A);
    // So that b has not refilled the queue when a reads it.
    test.group.set_flag(B, "--journal-lease", "1m");
    test.group.start_unsettled(B);
    test.group.start(A);
    test.group.await_problem(A, A, "b had the messages last");
}

#[test]
fn a_pair_recovers_unaided_after_a_stop_during_a_deferred_load() {
    const MESSAGES: usize = 1_000;
    let mut test = Test::timed_pair();
    let messages: Vec<_> = (0..MESSAGES).map(|_| test.hold()).collect();
    test.group.stop(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, messages[0]), "never");
    assert!(test.group.journal(B, A)["copies"].as_u64() > Some(0), "the load is deferred");
    test.group.stop(B);
    for topic in [A, B].map(journal_topic) {
        test.broker.expire(&topic, test.broker.end_offset(&topic));
    }
    test.group.start_both();
    test.group.await_recovery();
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["messages"] == MESSAGES - 1);
    for side in [A, B] {
        let status = test.status(side);
        assert!(!status.contains("journal-loss") && !status.contains("set-aside"), "{status}");
    }
    test.deliver(A, messages[1]);
}
