//! No crash, full disk, clock step or transfer ends a series.

use std::fs;
use std::io::Write;

use test_support::tmpfs::Tmpfs;

use super::{Stepped, await_condition, series};
use crate::clock::MINUTE;
use crate::endpoint::may_have_restored;
use crate::journal::names::sender::{DUE, named};
use crate::journal::names::{NAME, Test};
use crate::journal::{A, B, TOPIC};
use crate::proxy::create_store;
use crate::scenario::{Fault, Setup};
use crate::wire::Record;

#[test]
fn a_crash_before_the_advance_repeats_the_occurrence_and_a_stop_does_not() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    run.deliver(1);
    run.begin_delivery(2, Fault::DropResponse);
    run.test.group.crash(A);
    run.test.broker.heal();
    run.test.start(A);
    run.await_due(3);

    run.begin_delivery(3, Fault::Slow(300));
    run.test.group.stop(A);
    run.test.broker.heal();
    run.test.start(A);
    run.await_due(4);
    assert_eq!(run.delivered_hours(NAME), [1, 2, 2, 3]);
}

#[test]
fn a_registration_repairs_a_series_after_the_clock_has_jumped_forward_and_back() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    run.deliver(10);
    run.set_hour(1);
    run.await_due(11);
    run.register(A, NAME);
    run.deliver(2);
    assert_eq!(run.delivered_hours(NAME), [1, 2]);
}

#[test]
fn series_wait_on_a_full_disk_and_can_be_cancelled() {
    /// Their advances need more than the spare segments.
    const COUNT: usize = 24;
    let mut run = Stepped::new(Test::new(Setup::default()));
    let dir = run.test.group.data_dir(A);
    create_store(&dir, 1);
    let format = fs::read(dir.join("FORMAT")).unwrap();
    let _tmpfs = Tmpfs::mount(&dir, 64);
    fs::write(dir.join("FORMAT"), format).unwrap();
    run.test.start(A);
    let due_ms = run.now() + 2 * MINUTE;
    let ids = Vec::from_iter((0..COUNT).map(|number| {
        let body = vec![b'x'; 60 << 10].into();
        let mut message = Record { body, ..series(&number.to_string(), "4m") };
        message.set(DUE, due_ms);
        run.accept(A, &message).get("msgId").to_owned()
    }));

    let mut filler = fs::File::create(dir.join("filler")).unwrap();
    while filler.write_all(&[1; 64 << 10]).is_ok() {}
    run.set_time(due_ms);
    let test = &run.test;
    await_condition("series to wait", || test.group.logs().contains("series wait"));
    let path = format!("timers/{}", ids[COUNT - 1]);
    await_condition("a cancel", || test.group.api(A, "DELETE", &path, "").status == 200);

    filler.set_len(0).unwrap();
    await_condition("all advances", || {
        let rows = test.list_series(A);
        rows.len() == COUNT - 1 && rows.iter().all(|row| row["dueMs"] == due_ms + 4 * MINUTE)
    });
    for number in 0..COUNT - 1 {
        // A segment that is freed meanwhile allows one more attempt.
        let copies = test.occurrences(&number.to_string()).len();
        assert!((1..=3).contains(&copies), "{copies} copies of {number}");
    }
}

#[test]
fn an_imported_series_continues() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    run.deliver(1);
    let exported = run.test.group.members[A].endpoint.export(TOPIC);
    run.deliver(2);
    run.test.group.lose(A);
    run.test.start(B);
    assert_eq!(run.test.group.members[B].endpoint.import(&exported), ["held"]);
    run.await_due(3);
    run.deliver(3);
    assert_eq!(run.delivered_hours(NAME), [1, 2, 2, 3]);
}

#[test]
fn an_old_line_neither_doubles_a_series_nor_restores_a_cancelled_one() {
    let mut run = Stepped::single();
    let endpoint = run.test.group.members[A].endpoint.clone();
    let receipt = run.accept(A, &run.hourly(NAME));
    let exported = endpoint.export(TOPIC);
    run.deliver(1);
    run.deliver(2);
    assert_eq!(endpoint.import(&exported), ["known"]);
    run.await_due(3);
    let path = format!("timers/{}", receipt.get("msgId"));
    assert_eq!(endpoint.api("DELETE", &path, "").status, 200);
    for hour in [3, 24 * 30] {
        run.set_hour(hour);
        let results = endpoint.import(&exported);
        assert!(!may_have_restored(&results[0]), "hour {hour}: {results:?}");
    }
    run.test.await_nothing_pending();
    assert_eq!(run.delivered_hours(NAME), [1, 2]);
}

#[test]
fn an_evacuated_series_continues() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    run.deliver(1);
    for (from, to, hour) in [(A, B, 2), (B, A, 3)] {
        let target = &run.test.group.members[to].endpoint.admin;
        run.test.expect_exit(from, &["evacuate", "--to", target], 0);
        assert_eq!(run.test.metric(to, "store_pending"), 1);
        run.deliver(hour);
    }
    run.accept(B, &named(NAME, "cancel", 0));
    run.test.await_nothing_pending();
    assert_eq!(run.delivered_hours(NAME), [1, 2, 3]);
}
