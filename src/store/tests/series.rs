//! A series stays one pending message through its advances, crashes and a full disk.

use std::sync::mpsc::{Receiver, channel};

use super::change_routes::services;
use super::crash::snapshot;
use super::disk_faults::{ENOSPC, FaultSwitch};
use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, WAIT_TIMEOUT, wait_until};
use super::keys::retry_until_ready;
use super::withdraw::{cancel, change};
use super::*;
use crate::clock::since_boot;
use crate::disk::DiskOp;
use crate::domain::stamp::Stamp;
use crate::store::query::page::PageRequest;
use crate::store::{BulkQuery, KeyQuery, LookupError};
use crate::timers::{Operation, Timer, TimerState};

const NEAR_AND_FAR_PERIODS: [i64; 3] = [1_000, 3 * HOUR, 30 * DAY];

/// Its first occurrence is due at once.
fn series(body_bytes: usize) -> Hold {
    let mut series = hold(NOW, &vec![7; body_bytes]);
    series.set_name("report", Stamp { time: 1, store: 1 });
    series.set_series();
    series
}

/// Waits for the only due message.
fn next_occurrence(fixture: &mut StoreFixture) -> (Due, Held) {
    let dues = fixture.wait_due(1);
    assert_eq!(dues.len(), 1);
    let (due, held) = fixture.read(dues).remove(0);
    (due, held.unwrap())
}

fn start_advance(fixture: &mut StoreFixture, period_ms: i64) -> Receiver<Result<(), HoldError>> {
    let (due, held) = next_occurrence(fixture);
    let (sender, result) = channel();
    let done = move |result: Result<(), HoldError>| sender.send(result).unwrap();
    fixture.store.advance(due, held, due.due_ms + period_ms, Box::new(done));
    result
}

fn advance(fixture: &mut StoreFixture, period_ms: i64) -> Result<(), HoldError> {
    start_advance(fixture, period_ms).recv().unwrap()
}

fn restart(fixture: StoreFixture, dir: &Path) -> StoreFixture {
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    StoreFixture::start(options(dir), ManualClock::new(now_ms))
}

/// The due time of the directory's only pending record.
fn recovered_due_ms(dir: &Path, id: TimerId) -> EpochMs {
    let mut fixture = StoreFixture::start(options(dir), ManualClock::new(NOW + 400 * DAY));
    assert_eq!((fixture.store.pending(), fixture.recovery.damaged), (1, 0));
    let (due, held) = next_occurrence(&mut fixture);
    assert_eq!((held.id, held.hold.is_series()), (id, true));
    fixture.close();
    due.due_ms
}

#[test]
fn an_advance_keeps_the_id_clears_maybe_sent_and_writes_no_history_or_floor() {
    for period_ms in NEAR_AND_FAR_PERIODS {
        let dir = tempfile::tempdir().unwrap();
        let history = Duration::from_hours(1);
        let mut fixture = StoreFixture::open(Options { history, ..options(dir.path()) });
        let mut first = series(10);
        first.set_maybe_sent();
        let id = fixture.hold(first).unwrap();
        for number in 1..=3 {
            advance(&mut fixture, period_ms).unwrap();
            assert!(!fixture.store.is_withdrawn(id));
            assert!(completion_of(&fixture.store, id).is_none());
            let floors =
                retry_until_ready(|| block_on(fixture.store.find_floors(&[("T", "report")])));
            assert_eq!(floors[0].time, 0);
            if period_ms > HOUR {
                fixture.flush_to_slots(0);
            }
            let held = fixture.find(id).unwrap().held;
            assert_eq!((held.id, held.hold.due_ms), (id, NOW + number * period_ms));
            assert!(!held.hold.is_maybe_sent());
            assert_eq!(held.hold.name(), Some("report"));
            fixture.clock.set_wall(held.hold.due_ms);
        }
        fixture.close();
        assert_eq!(recovered_due_ms(dir.path(), id), NOW + 3 * period_ms);
    }
}

#[test]
fn a_crash_during_an_advance_leaves_exactly_one_record() {
    for period_ms in NEAR_AND_FAR_PERIODS {
        // An image from before the sync has the written record.
        for (op, expected_ms) in [(DiskOp::Write, NOW), (DiskOp::Sync, NOW + period_ms)] {
            let dir = tempfile::tempdir().unwrap();
            let switch = FaultSwitch::blocking(op);
            let mut fixture =
                StoreFixture::open(Options { fault: switch.clone(), ..options(dir.path()) });
            let id = fixture.hold(series(10)).unwrap();
            fixture.await_writer();
            let blocked = switch.block_writer();
            let result = start_advance(&mut fixture, period_ms);
            blocked.recv().unwrap();
            assert!(fixture.store.is_withdrawn(id) && result.try_recv().is_err());
            let before = snapshot(dir.path());
            switch.open_gate();
            result.recv().unwrap().unwrap();
            let after = snapshot(dir.path());
            fixture.close();
            assert_eq!(recovered_due_ms(before.path(), id), expected_ms);
            assert_eq!(recovered_due_ms(after.path(), id), NOW + period_ms);
        }
    }
}

/// Advances a series until that fails for lack of space.
fn fill_disk(dir: &Path) -> (StoreFixture, Arc<FaultSwitch>, TimerId) {
    let switch = FaultSwitch::failing(DiskOp::Allocate, ENOSPC);
    let mut fixture = StoreFixture::open(Options { fault: switch.clone(), ..options(dir) });
    // It stays pending, so no segment can be removed.
    fixture.hold(hold(NOW + 4 * MINUTE, b"single")).unwrap();
    let id = fixture.hold(series(2_000)).unwrap();
    assert!(fixture.store.can_advance());
    switch.set(true);
    let failure = (0..50).find_map(|number| {
        fixture.clock.set_wall(NOW + number * 1_000);
        advance(&mut fixture, 1_000).err()
    });
    assert!(matches!(failure, Some(HoldError::NoSpace(_))), "{failure:?}");
    assert!(!fixture.store.can_advance());
    assert_eq!((fixture.store.poisoned(), fixture.store.pending()), (None, 2));
    (fixture, switch, id)
}

#[test]
fn advances_leave_the_reserved_segment_for_changes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, _, id) = fill_disk(dir.path());
    let mut queued = fixture.wait_due(1);
    // Its record is no smaller than the one that did not fit.
    let reschedule = move |store: &Store| block_on(store.reschedule(id, NOW + MINUTE));
    assert_eq!(change(&mut fixture, &mut queued, reschedule), Changed::Done { maybe_sent: true });
    assert_eq!(cancel(&mut fixture, &mut queued, id), Changed::Done { maybe_sent: true });
    assert!(!fixture.store.can_advance());
    fixture = restart(fixture, dir.path());
    assert_eq!(fixture.store.pending(), 1);
    fixture.close();
}

#[test]
fn a_series_continues_from_the_same_occurrence_once_the_disk_has_space() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, switch, id) = fill_disk(dir.path());
    switch.set(false);
    wait_until("a new segment", || fixture.store.can_advance());
    advance(&mut fixture, 1_000).unwrap();
    assert_eq!(fixture.find(id).unwrap().held.hold.due_ms, fixture.clock.wall_ms() + 1_000);
    assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), Changed::Done { maybe_sent: false });
    fixture.close();
}

#[test]
fn a_cancel_that_meets_a_failed_advance_ends_the_series() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, _, id) = fill_disk(dir.path());
    let mut timers = [Timer::from(fixture.find(id).unwrap())];
    let (due, held) = next_occurrence(&mut fixture);
    let names = block_on(async { services(&fixture, dir.path()) });
    let cancel = std::thread::spawn(move || {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        block_on(names.timers.apply(&mut timers, Operation::Cancel(&Actor::default()), deadline));
        timers[0].state.clone()
    });
    let withdrawal = loop {
        if let Notice::Withdraw(withdrawal) = fixture.notices.blocking_recv().unwrap() {
            break withdrawal;
        }
    };
    let answer = move |result: Result<(), HoldError>| {
        assert!(result.is_err());
        withdrawal.answer(Withdrawn::Gone);
    };
    fixture.store.advance(due, held, due.due_ms + 1_000, Box::new(answer));
    let state = change(&mut fixture, &mut Vec::new(), |_| Ok(cancel.join().unwrap()));
    assert_eq!((state, fixture.store.pending()), (TimerState::MaybeDelivered, 1));
    fixture.close();
}

fn run_series(options: Options, occurrences: u64) -> (StoreFixture, TimerId) {
    let mut fixture = StoreFixture::open(options);
    let id = fixture.hold(series(100)).unwrap();
    for _ in 0..occurrences {
        advance(&mut fixture, 1_000).unwrap();
        fixture.clock.advance(Duration::from_secs(1));
    }
    (fixture, id)
}

/// The size of the files directly in `dir`.
fn bytes_in(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().flatten();
    entries.filter_map(|it| it.metadata().ok()).filter(|it| it.is_file()).map(|it| it.len()).sum()
}

fn find_by_key(fixture: &StoreFixture) -> Vec<TimerId> {
    let found =
        retry_until_ready(|| block_on(fixture.store.current().lookup_key(None, b"order-1", 10)));
    found.iter().map(|it| it.held.id).collect()
}

#[test]
fn past_occurrences_take_no_space() {
    let dir = tempfile::tempdir().unwrap();
    // They fill about 40 segments, and their cancel records would take over 100 kB.
    let (mut fixture, id) = run_series(options(dir.path()), 2_000);
    assert_eq!(find_by_key(&fixture), [id]);
    assert_eq!(fixture.store.cancel_bytes(), 0);
    fixture.advance_until("the removal of their files", CYCLE_INTERVAL / 10, || {
        files(dir.path(), ".log").len() <= 5 && bytes_in(&dir.path().join("far")) < 50_000
    });
    fixture = restart(fixture, dir.path());
    assert_eq!(fixture.store.pending(), 1);
    assert_eq!(find_by_key(&fixture), [id]);
    assert!(matches!(cancel(&mut fixture, &mut Vec::new(), id), Changed::Done { .. }));
    fixture = restart(fixture, dir.path());
    assert_eq!(fixture.store.pending(), 0);
    fixture.close();
}

#[test]
fn a_lookup_reads_one_record_of_a_series_per_segment() {
    for period_ms in [1_000, HOUR] {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = StoreFixture::open(options(dir.path()));
        let id = fixture.hold(series(10)).unwrap();
        let assert_one_record = |fixture: &StoreFixture| {
            let latest = fixture.find(id).unwrap();
            for query in [KeyQuery::name(b"T", "report"), KeyQuery::series(None)] {
                wait_until("the removal of past slot files", || {
                    fixture.clock.advance(CYCLE_INTERVAL / 10);
                    let request = PageRequest::first(query.clone(), 100);
                    let page = block_on(fixture.store.shared.finder.read_page_of(request));
                    page.is_ok_and(|it| {
                        it.skipped == 0 && it.found == std::slice::from_ref(&latest)
                    })
                });
            }
        };
        for number in 1..=12 {
            fixture.clock.set_wall(fixture.clock.wall_ms().max(NOW + (number - 1) * period_ms));
            advance(&mut fixture, period_ms).unwrap();
            if number % 4 == 0 {
                assert_one_record(&fixture);
            }
        }
        fixture = restart(fixture, dir.path());
        assert_one_record(&fixture);
        fixture.close();
    }
}

/// Repeats a search while the advances of a series fill and reclaim segments.
fn assert_always_found(search: impl Fn(&Store, TimerId) -> Result<usize, LookupError> + Sync) {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let id = fixture.hold(series(5_000)).unwrap();
    let store = fixture.store.clone();
    std::thread::scope(|scope| {
        let advances = scope.spawn(|| {
            for _ in 0..300 {
                advance(&mut fixture, 1).unwrap();
                fixture.clock.advance(Duration::from_millis(1));
            }
        });
        while !advances.is_finished() {
            assert_eq!(retry_until_ready(|| search(&store, id)), 1);
        }
    });
    fixture.close();
}

#[test]
fn a_lookup_finds_a_series_whose_segment_is_being_reclaimed() {
    let name = KeyQuery::name(b"T", "report");
    assert_always_found(|store, _| Ok(block_on(store.current().lookup(&name, 9))?.len()));
    assert_always_found(|store, _| {
        let indexed = store.current().indexed_name(b"T", "report");
        Ok(usize::from(matches!(indexed, IndexedName::One(_) | IndexedName::Several)))
    });
    assert_always_found(|store, id| Ok(block_on(store.current().find_record(id))?.iter().count()));
    assert_always_found(|store, id| {
        Ok(block_on(store.current().find_all(BulkQuery::ids([id]), 9, OnCorrupt::Fail))?.len())
    });
    assert_always_found(|store, _| {
        block_on(store.scan_series())?;
        Ok(block_on(store.current().list_series(None, None, None, 9))?.len())
    });
}

fn timed<T>(what: &str, run: impl FnOnce() -> T) -> T {
    let started = since_boot();
    let result = run();
    println!("  {what}: {:?}", since_boot() - started);
    result
}

#[test]
#[ignore = "a measurement with 100,000 syncs"]
fn prints_the_cost_of_many_occurrences() {
    for occurrences in [1, 100_000] {
        let dir = tempfile::tempdir().unwrap();
        let defaults = Options::new(dir.path().to_path_buf(), Flush::Sync, 1 << 20);
        let (fixture, id) = run_series(defaults, occurrences);
        println!("occurrences: {occurrences}");
        for name in ["timerlog", "far"] {
            println!("  {name}: {} bytes", bytes_in(&dir.path().join(name)));
        }
        assert!(timed("lookup by id", || fixture.find(id)).is_some());
        assert_eq!(timed("lookup by key", || find_by_key(&fixture)), [id]);
        let mut fixture = timed("restart", || restart(fixture, dir.path()));
        assert!(timed("first lookup after it", || fixture.find(id)).is_some());
        let changed = timed("cancel", || cancel(&mut fixture, &mut Vec::new(), id));
        assert!(matches!(changed, Changed::Done { .. }));
        fixture.close();
    }
}

#[test]
fn the_index_of_series_follows_holds_cancels_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let list = |store: &Store, topic: &[u8]| {
        let all =
            retry_until_ready(|| block_on(store.current().list_series(Some(topic), None, None, 9)));
        Vec::from_iter(all.into_iter().map(|it| it.1))
    };
    assert_eq!(list(&fixture.store, b"T"), []);
    let ids = [(); 2].map(|()| fixture.hold(Hold { due_ms: NOW + 5_000, ..series(10) }).unwrap());
    assert_eq!(list(&fixture.store, b"T"), ids);
    assert_eq!(list(&fixture.store, b"Other"), []);
    block_on(cancel_id(&fixture.store, ids[0])).unwrap();
    retry_until_ready(|| block_on(fixture.store.scan_series()));
    assert_eq!(list(&fixture.store, b"T"), ids[1..]);
    fixture = restart(fixture, dir.path());
    assert_eq!(list(&fixture.store, b"T"), ids[1..]);
    fixture.close();
}
