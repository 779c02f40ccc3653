//! History queries, retention, and behavior with restarts, torn files and a full disk.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use super::far::{HOUR, MINUTE, wait_until};
use super::withdraw::cancel;
use super::*;
use crate::disk::{DiskOp, Fault};

fn history_options(dir: &Path) -> Options {
    Options { history: Duration::from_hours(72), ..options(dir) }
}

/// Delivers the next due message, as the dispatcher would.
fn deliver(fixture: &mut StoreFixture) -> TimerId {
    let due = fixture.wait_due(1).remove(0);
    let (_, held) = fixture.read(vec![due]).remove(0);
    let held = held.unwrap();
    fixture.store.delivered(&Identity::of(&held));
    fixture.store.complete(due);
    held.id
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join("history")).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|kind| kind == "hist"));
    files.sort();
    files
}

#[test]
fn finds_completions_by_id_and_by_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(history_options(dir.path()));
    let [delivered, cancelled, pending] =
        [b"a", b"b", b"c"].map(|body| fixture.hold(hold(NOW + MINUTE, body)).unwrap());
    assert_eq!(completion_of(&fixture.store, delivered), None);
    assert_eq!(
        cancel(&mut fixture, &mut Vec::new(), cancelled),
        Changed::Done { maybe_sent: false }
    );
    fixture.clock.set_wall(NOW + MINUTE);
    assert_eq!(deliver(&mut fixture), delivered);

    let was_delivered =
        Completed { id: delivered, at_ms: NOW + MINUTE, completion: Completion::Delivered };
    let was_cancelled = Completed { id: cancelled, at_ms: NOW, completion: Completion::Cancelled };
    for restarted in [false, true] {
        if restarted {
            fixture.close();
            fixture =
                StoreFixture::start(history_options(dir.path()), ManualClock::new(NOW + HOUR));
        }
        assert_eq!(completion_of(&fixture.store, delivered), Some(was_delivered));
        assert_eq!(completion_of(&fixture.store, cancelled), Some(was_cancelled));
        assert_eq!(completion_of(&fixture.store, pending), None);
        let matching = |query, limit| {
            let records = block_on(fixture.store.current().query_history(query, limit)).unwrap();
            records.into_iter().map(|record| record.ending).collect::<Vec<_>>()
        };
        let by_key = |topic: Option<&[u8]>, key: &[u8], limit| {
            matching(HistoryQuery::default().or_key(topic, key), limit)
        };
        let unique = hold(0, b"").unique_key;
        assert_eq!(by_key(None, &unique, 9), [was_delivered, was_cancelled]);
        assert_eq!(by_key(Some(b"T"), b"order-2", 9), [was_delivered, was_cancelled]);
        assert_eq!(by_key(Some(b"T"), b"order-2", 1), [was_delivered]);
        assert_eq!(by_key(None, b"order-2", 9), []);
        let in_any_topic = |word: &[u8]| matching(HistoryQuery::new([], [key_hash(b"", word)]), 9);
        assert_eq!(in_any_topic(b"order-2"), [was_delivered, was_cancelled]);
        assert_eq!(in_any_topic(b"order"), []);
        assert_eq!(by_key(Some(b"other"), b"order-2", 9), []);
        for id in [delivered, cancelled] {
            assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), Changed::TooLate);
        }
        let never = TimerId(pending.0 + 8);
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), never), Changed::TooLate);
    }
    fixture.close();
}

/// Delivers one message per hour, each recorded in its own history file.
fn deliver_hourly(
    dir: &Path,
    options: &dyn Fn(&Path) -> Options,
    hours: std::ops::Range<i64>,
) -> Vec<TimerId> {
    let hour = |hour| {
        let mut fixture = StoreFixture::start(options(dir), ManualClock::new(NOW + hour * HOUR));
        fixture.hold(hold(0, b"due")).unwrap();
        let id = deliver(&mut fixture);
        fixture.close();
        id
    };
    hours.map(hour).collect()
}

#[test]
fn an_entry_is_found_for_exactly_the_retention_and_its_file_is_removed_while_idle() {
    let dir = tempfile::tempdir().unwrap();
    let options = |dir: &Path| Options { history: Duration::from_secs(2), ..options(dir) };
    let mut fixture = StoreFixture::open(options(dir.path()));
    fixture.hold(hold(0, b"due")).unwrap();
    let id = deliver(&mut fixture);
    block_on(fixture.store.flush_history());
    fixture.clock.set_wall(NOW + 2_000);
    assert!(completion_of(&fixture.store, id).is_some());
    fixture.clock.set_wall(NOW + 2_001);
    assert_eq!(completion_of(&fixture.store, id), None);
    wait_until("removal of the file", || files(dir.path()).is_empty());
    fixture.close();
}

#[test]
fn expires_old_files_and_reports_a_truncated_one() {
    let dir = tempfile::tempdir().unwrap();
    let options = |dir: &Path| Options { history: Duration::from_hours(3), ..options(dir) };
    let ids = deliver_hourly(dir.path(), &options, 0..7);
    let remaining = files(dir.path());
    assert_eq!(remaining.len(), 4);
    let torn = std::fs::OpenOptions::new().write(true).open(&remaining[2]).unwrap();
    torn.set_len(torn.metadata().unwrap().len() - 1).unwrap();
    let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW + 7 * HOUR));
    let known: Vec<_> = ids.iter().map(|id| completion_of(&fixture.store, *id).is_some()).collect();
    assert_eq!(known, [false, false, false, false, true, false, true]);
    let gaps = || Vec::from_iter(ids.iter().filter(|id| has_gap(&fixture, **id)));
    assert_eq!(gaps(), [&ids[5]]);
    assert_eq!(fixture.metrics.store_damaged.get(), 1);
    fixture.clock.set_wall(NOW + 8 * HOUR + 1);
    assert!(gaps().is_empty());
    fixture.close();
}

fn has_gap(fixture: &StoreFixture, id: TimerId) -> bool {
    block_on(fixture.store.current().search_history(HistoryQuery::ids([id]), 9))
        .unwrap()
        .gap
        .is_some()
}

#[test]
fn a_corrupt_block_hides_no_later_one_and_a_crash_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(history_options(dir.path()));
    let ids = [(); 3].map(|()| {
        fixture.hold(hold(0, b"due")).unwrap();
        let id = deliver(&mut fixture);
        block_on(fixture.store.flush_history());
        id
    });
    fixture.close();
    let file = files(dir.path()).remove(0);
    let intact = std::fs::read(&file).unwrap();
    let filter = std::fs::read(file.with_extension("names")).unwrap();
    let check = |bytes: &[u8], is_sealed, expected: [bool; 3], is_damaged| {
        std::fs::write(&file, bytes).unwrap();
        match is_sealed {
            true => std::fs::write(file.with_extension("names"), &filter).unwrap(),
            false => std::fs::remove_file(file.with_extension("names")).unwrap(),
        }
        let report = survey(dir.path(), Depth::Records, &mut |_, _| {}).unwrap();
        assert_eq!(report.damaged.len(), usize::from(is_damaged), "{:?}", report.damaged);
        let fixture = StoreFixture::open(history_options(dir.path()));
        assert_eq!(ids.map(|id| completion_of(&fixture.store, id).is_some()), expected);
        assert_eq!(has_gap(&fixture, ids[0]), is_damaged);
        assert_eq!(fixture.metrics.store_damaged.get(), u64::from(is_damaged));
        fixture.close();
    };
    // The length, checksum, base time and data of the first block.
    for (at, is_sealed) in [(32, true), (36, false), (40, true), (60, false)] {
        let mut bytes = intact.clone();
        bytes[at] ^= 1;
        check(&bytes, is_sealed, [false, true, true], true);
    }
    let torn = &intact[..intact.len() - 1];
    check(torn, false, [true, true, false], false);
    check(torn, true, [true, true, false], true);
    check(&[], true, [false; 3], true);
}

/// Reports no free disk space.
struct NoFreeSpace;

impl Fault for NoFreeSpace {
    fn before(&self, _: DiskOp, _: &Path) -> std::io::Result<()> {
        Ok(())
    }

    fn free(&self, _: u64) -> std::io::Result<u64> {
        Ok(0)
    }
}

#[test]
fn removes_the_oldest_file_when_disk_space_is_low() {
    let dir = tempfile::tempdir().unwrap();
    let ids = deliver_hourly(dir.path(), &history_options, 0..3);
    let mut low = history_options(dir.path());
    (low.min_free, low.fault) = (1, Arc::new(NoFreeSpace));
    let fixture = StoreFixture::start(low, ManualClock::new(NOW + 3 * HOUR));
    let identity = Identity::of(&Held { id: TimerId(8), hold: hold(0, b"") });
    fixture.store.delivered(&identity);
    wait_until("removal of the oldest file", || completion_of(&fixture.store, ids[0]).is_none());
    assert!(completion_of(&fixture.store, ids[1]).is_some());
    fixture.close();
}

/// Fails history writes with a full disk and counts the attempts.
#[derive(Default)]
struct NoHistory(AtomicU64);

impl Fault for NoHistory {
    fn before(&self, op: DiskOp, path: &Path) -> std::io::Result<()> {
        if op == DiskOp::Write && path.extension().is_some_and(|kind| kind == "hist") {
            self.0.fetch_add(1, Ordering::Relaxed);
            return Err(std::io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

#[test]
fn failed_writes_create_no_extra_files() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(NoHistory::default());
    let mut full = history_options(dir.path());
    full.fault = disk.clone();
    let fixture = StoreFixture::open(full);
    let identity = Identity::of(&Held { id: TimerId(8), hold: hold(0, b"") });
    for attempts in 1..=3 {
        fixture.store.delivered(&identity);
        wait_until("a write attempt", || disk.0.load(Ordering::Relaxed) >= attempts);
    }
    assert_eq!(files(dir.path()).len(), 1);
    fixture.close();
}
