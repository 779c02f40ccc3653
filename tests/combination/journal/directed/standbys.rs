//! With `--standbys`, a group grows and shrinks without a change to any proxy's flags.

use super::Test;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B, Member, Side, Timeouts};
use crate::runner::TIMEOUT;
use crate::scenario::Setup;
use crate::wire::response::OK;

const C: Side = 2;
const D: Side = 3;
const ALL: [Side; 4] = [A, B, C, D];

/// `a` and `b` are the standbys. No `--peers` lists `c` or `d`, as with a stale DNS answer.
fn start_four() -> Test {
    let mut test = Test::new(Setup::default());
    for _ in [C, D] {
        test.group.members.push(Member::new(C, &test.broker.namesrv(), test.group.lease));
    }
    test.group.set_flag(D, "--name", "d");
    test.group.set_timeouts(Timeouts::Long);
    test.producer = test.group.producer();
    let peers = [A, B].map(|side| test.group.members[side].endpoint.admin.clone()).join(",");
    for side in ALL {
        test.group.set_flag(side, "--peers", &peers);
        test.group.set_flag(side, "--standbys", "a,b");
        test.group.set_flag(side, "--journal-wait", "2s");
    }
    test.group.start_both();
    start_others(&mut test);
    test
}

fn start_others(test: &mut Test) {
    test.group.start_unsettled(C);
    test.group.start_unsettled(D);
    test.producer.disconnect();
    await_clean_status(test);
}

#[track_caller]
fn await_clean_status(test: &Test) {
    let is_problem = |code: &str| {
        code != "journal-taken-over" && (code.starts_with("journal-") || code.starts_with("peer-"))
    };
    for at in test.group.running() {
        let is_clean = || {
            let status = test.group.api(at, "GET", "status", "").json();
            let mut codes = status["conditions"].as_array()?.iter().map(|it| it["code"].as_str());
            (!codes.any(|code| code.is_some_and(is_problem))).then_some(())
        };
        poll_until(TIMEOUT, || test.status(at), is_clean);
    }
    test.group.await_recovery();
}

#[test]
fn two_standbys_cover_a_group_that_shrinks_and_grows() {
    let mut test = start_four();
    assert!(test.group.queues_of(C, "d").is_empty());
    for side in ALL {
        test.send(side, OK);
        let cancelled = test.send(side, OK);
        assert_eq!(test.producer.cancel((side + 1) % ALL.len(), By::Id, cancelled), "never");
    }
    let [first, second, third] = [D; 3].map(|side| test.send(side, OK));
    let [delivered, fourth] = [C; 2].map(|side| test.send(side, OK));

    test.group.stop(D);
    await_clean_status(&test);
    assert_eq!(test.producer.cancel(C, By::Id, first), "never");
    test.group.stop(C);
    await_clean_status(&test);
    assert_eq!(test.producer.cancel(B, By::Id, second), "never");
    test.deliver(A, delivered);

    // `c` returns with its directory, and `d` with a new one.
    std::fs::remove_dir_all(test.group.data_dir(D)).unwrap();
    start_others(&mut test);
    test.group.await_owner(C, C);
    assert_eq!(test.producer.cancel(C, By::Id, third), "never");
    assert_eq!(test.producer.cancel(D, By::Id, fourth), "never");

    test.group.stop(D);
    test.group.stop(C);
    await_clean_status(&test);
    test.finish();
}

#[test]
fn a_cancel_is_unconfirmed_while_a_proxy_that_it_does_not_follow_has_no_successor() {
    let mut test = start_four();
    let message = test.send(D, OK);
    // Its lease outlasts the test.
    test.group.crash(D);
    assert_eq!(test.producer.cancel(C, By::Id, message), "undecided");
}

#[test]
fn a_group_of_one_does_not_miss_its_second_standby() {
    let mut test = Test::new(Setup::default());
    let own = test.group.members[A].endpoint.admin.clone();
    test.group.set_flag(A, "--peers", &own);
    test.group.set_flag(A, "--standbys", "a,b");
    test.group.start_unsettled(A);
    await_clean_status(&test);
    test.group.await_owner(A, A);
    assert_eq!(test.group.queues_of(A, "b").len(), 1);
    await_clean_status(&test);
}
