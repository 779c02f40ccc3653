//! Series in a journal. These tests run in real time.

use std::fs;
use std::io::Write;

use test_support::tmpfs::Tmpfs;

use super::{await_condition, due_of, series};
use crate::child_guard::now_ms;
use crate::journal::names::sender::{DUE, named, unnamed};
use crate::journal::names::{NAME, Test};
use crate::journal::{A, B, TOPIC};
use crate::proxy::create_store;
use crate::scenario::{Fault, Kind, Setup};
use crate::wire::Record;
use crate::wire::request::ALL_SENDS;
use crate::wire::response::{NOT_CANCELLED, OK};

/// Waits for an occurrence that is not due yet.
fn await_occurrence(test: &Test) {
    let start_ms = now_ms();
    let has_arrived = || test.occurrences(NAME).iter().any(|it| due_of(it) > start_ms);
    await_condition("an occurrence", has_arrived);
}

fn running_series() -> Test {
    let mut test = Test::timed_pair();
    test.accept(A, &series(NAME, "1s"));
    await_occurrence(&test);
    test
}

#[test]
fn an_advance_that_the_journal_has_missed_causes_no_reload() {
    let mut test = running_series();
    // The broker stores the occurrence, but not the advance. A slow machine may miss that window.
    test.broker.inject(ALL_SENDS, Fault::Slow(300));
    await_condition("a delivery", || test.metric(A, "dispatch_in_flight") > 0);
    test.broker.inject(ALL_SENDS, Fault::DropRequest);
    let advanced_ms = now_ms() + 600;
    await_condition("the advance", || now_ms() > advanced_ms);
    test.group.crash(A);
    test.broker.heal();
    test.group.await_owner(B, A);
    await_occurrence(&test);

    test.start(A);
    test.group.await_recovery();
    await_occurrence(&test);
    await_condition("one series", || [A, B].map(|at| test.metric(at, "store_pending")) == [1, 0]);
    let log = test.group.process(A).log();
    assert!(!log.contains("removed the messages that it covers"), "{log}");
}

#[test]
fn series_go_on_at_the_standby_while_a_disk_is_full() {
    fill_the_disk_of_a_pair("1MiB");
}

#[test]
fn series_go_on_at_the_standby_without_a_reserve() {
    fill_the_disk_of_a_pair("0B");
}

fn fill_the_disk_of_a_pair(min_free: &str) {
    /// Their advances need more than the spare segments.
    const SERIES: usize = 16;
    let mut test = Test::with_timed_journals(Setup::default());
    test.group.members[A].settings.min_free = min_free.to_owned();
    let dir = test.group.data_dir(A);
    create_store(&dir, 99);
    let format = fs::read(dir.join("FORMAT")).unwrap();
    let _tmpfs = Tmpfs::mount(&dir, 96);
    fs::write(dir.join("FORMAT"), format).unwrap();
    test.group.start_pair();
    let single_id = test.accept(A, &unnamed(240_000)).get("msgId").to_owned();
    let due_ms = now_ms() + 4_000;
    for name in (1..SERIES).map(|it| it.to_string()).chain([NAME.to_owned()]) {
        let mut message = Record { body: vec![b'x'; 60 << 10].into(), ..series(&name, "2s") };
        message.set(DUE, due_ms);
        test.accept(A, &message);
        // It keeps the segment from being reused.
        test.accept(A, &unnamed(240_000));
    }
    let mut filler = fs::File::create(dir.join("filler")).unwrap();
    // Like another program, it also takes the space that the proxy frees.
    await_condition("the release", || {
        while filler.write_all(&[1; 64 << 10]).is_ok() {}
        test.group.logs().contains("releasing the journal to a standby")
    });
    test.group.await_owner(B, A);
    await_occurrence(&test);
    let response = test.sender.send(B, Kind::Single, &[named("1", "cancel", 0)]);
    assert!([OK, NOT_CANCELLED].contains(&response.code), "{response:?}");
    // Without room for copies it stops reading its queue, so it closes its connections once.
    await_condition("the fence", || test.group.process(A).log().contains("may have taken over"));
    let response = test.group.api(A, "DELETE", &format!("timers/{single_id}"), "");
    assert_eq!(response.status, 200, "{response:?}");

    filler.set_len(0).unwrap();
    test.group.await_recovery();
    await_occurrence(&test);
    await_condition("the handback", || test.metric(B, "store_pending") == 0);
    assert_eq!(test.list_series(A).len(), SERIES - 1);
    assert_eq!(test.group.logs().matches("releasing the journal to a standby").count(), 1);
}

#[test]
fn a_cancel_at_the_standby_outlasts_the_handback() {
    let mut test = running_series();
    test.group.crash(A);
    test.group.await_owner(B, A);
    await_occurrence(&test);
    let response = test.sender.send(B, Kind::Single, &[named(NAME, "cancel", 0)]);
    assert!([OK, NOT_CANCELLED].contains(&response.code), "{response:?}");
    let delivered = test.delivered();
    test.start(A);
    test.group.await_recovery();
    test.await_nothing_pending();
    assert_eq!(test.delivered(), delivered);
}

#[test]
fn a_range_needs_a_new_preview_after_each_handover() {
    let mut test = Test::timed_pair();
    for (at, name) in [(A, "first"), (A, "second")] {
        test.accept(at, &series(name, "1d"));
    }
    let range = format!("timers?topic={TOPIC}&to=3d");
    let preview = |test: &Test| {
        let preview = test.group.api(B, "DELETE", &range, "").json();
        assert_eq!(preview["count"], 2, "{preview}");
        format!("{range}&confirm={}", preview["confirm"].as_str().unwrap())
    };
    for is_return in [false, true, false] {
        let confirm = preview(&test);
        if is_return {
            test.group.start(A);
            test.group.await_recovery();
        } else {
            test.group.stop(A);
            test.group.await_owner(B, A);
        }
        let response = test.group.api(B, "DELETE", &confirm, "");
        assert_eq!((response.status, test.list_series(B).len()), (409, 2), "{response:?}");
    }
    let response = test.group.api(B, "DELETE", &preview(&test), "").json();
    assert_eq!(response["complete"], true, "{response}");
    assert_eq!(test.list_series(B).len(), 0);
}

#[test]
fn the_series_of_a_removed_proxy_does_not_block_its_retirement() {
    let mut test = running_series();
    test.group.stop(A);
    test.group.await_owner(B, A);
    test.expect_exit(B, &["peers", "--remove", "a"], 0);
    test.expect_exit(B, &["journal", "--retire", "a"], 0);
    test.group.lose(B);
    test.start(B);
    await_occurrence(&test);
}

#[test]
fn a_forced_redirect_moves_a_series_to_the_journal_of_the_target() {
    let mut test = Test::with_timed_journals(Setup::default());
    test.start(A);
    test.group.await_owner(A, A);
    test.accept(A, &series(NAME, "300d"));
    test.broker.replace_with_new("broker-c");
    let redirect = ["redirect", "broker-a", "broker-c", "--force"];
    test.expect_exit(A, &redirect, 0);
    await_condition(
        "the reassignment",
        || matches!(&test.list_series(A)[..], [it] if it["broker"] == "broker-c"),
    );
    await_condition("the end of the page", || {
        !test.group.api(A, "GET", "status", "").body.contains(r#""severity":"page""#)
    });
}

#[test]
fn a_takeover_keeps_the_runs_and_the_pause() {
    let mut test = running_series();
    await_occurrence(&test);
    super::pauses::command(&test, "pause");
    test.group.lose(A);
    test.group.await_owner(B, A);
    let taken_over_ms = now_ms();
    await_condition("a skip after a delivery", || {
        let Some(mut row) = test.list_series(B).pop() else { return false };
        let runs = row["series"]["runs"].take();
        runs[0]["dueMs"].as_i64() > Some(taken_over_ms)
            && runs[0]["outcome"] == "skipped"
            && runs[1]["outcome"] == "delivered"
    });
}
