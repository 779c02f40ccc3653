//! Corrupt slot files, indexes, completed sets and checkpoints: `survey` reports them, and recovery
//! loses only the messages whose data is gone.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, wait_until};
use super::*;

/// The time at which the fixture store is closed.
const CLOSED_MS: EpochMs = NOW + 12 * MINUTE;

/// Builds a closed store with four messages each in a sealed ten-minute file (one completed), an
/// hour file and a day file, plus one in a later day file. Also returns the pending ids.
fn far_store() -> (tempfile::TempDir, BTreeSet<u64>) {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let mut pending = BTreeSet::new();
    for delay in [12 * MINUTE, 30 * HOUR, 20 * DAY] {
        for i in 0..4 {
            let id = fixture.hold(hold(NOW + delay + 1_000 * i, &[9; 600])).unwrap();
            pending.insert(id.0);
        }
    }
    fixture.flush_to_slots(0);
    fixture.clock.set_wall(CLOSED_MS);
    for due in fixture.wait_due(1) {
        pending.remove(&due.lsn.0);
        fixture.store.complete(due);
    }
    // This hold syncs the completion, so that it can reach the completed set.
    pending.insert(fixture.hold(hold(NOW + 40 * DAY, b"the last")).unwrap().0);
    let done = dir.path().join("far/0000000001.done");
    fixture.advance_until("a completed set", CYCLE_INTERVAL / 10, || done.exists());
    fixture.flush_to_slots(3);
    fixture.close();
    (dir, pending)
}

fn far_file(dir: &Path, kind: &str) -> PathBuf {
    let mut files: Vec<_> = fs::read_dir(dir.join("far"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.to_str().unwrap().ends_with(kind))
        .collect();
    files.sort();
    files.remove(0)
}

/// Returns the ids of the messages delivered within 1,000 days, and the corruption count.
fn delivered(dir: &Path) -> (BTreeSet<u64>, u64) {
    let mut fixture = StoreFixture::start(options(dir), ManualClock::new(CLOSED_MS));
    fixture.clock.set_wall(NOW + 1_000 * DAY);
    let mut dues = Vec::new();
    wait_until("the messages", || {
        dues.extend(fixture.poll_due());
        dues.len() as i64 >= fixture.metrics.store_pending.get()
    });
    let count = dues.len();
    let read = fixture.read(dues).into_iter();
    let read = read.filter(|(_, held)| held.is_ok()).map(|(due, _)| due.lsn.0);
    let found: BTreeSet<_> = read.collect();
    assert!(found.len() <= count);
    let corrupt = fixture.metrics.store_damaged.get();
    fixture.close();
    (found, corrupt)
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap_or_else(|err| panic!("{}: {err}", path.display()));
    bytes[at] ^= 0x20;
    fs::write(path, bytes).unwrap();
}

fn copy_of(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in ["", "timerlog", "far"] {
        fs::create_dir_all(copy.path().join(name)).unwrap();
        for entry in fs::read_dir(dir.join(name)).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() {
                fs::copy(&path, copy.path().join(name).join(path.file_name().unwrap())).unwrap();
            }
        }
    }
    copy
}

fn full_survey(dir: &Path) -> InspectReport {
    survey(dir, Depth::Records, &mut |_, _| {}).unwrap()
}

#[test]
fn survey_and_recovery_agree_on_every_level() {
    let (dir, pending) = far_store();
    let found = inspect::checked_survey(dir.path());
    assert_eq!((&found.damaged[..], &found.notes[..]), (&[][..], &[][..]));
    let levels: Vec<_> = found.levels.iter().map(|(level, all)| (*level, all.count)).collect();
    assert_eq!(levels, [(Level::TenMinutes, 3), (Level::Hour, 4), (Level::Day, 5)]);
    let slots: Vec<_> =
        found.slots.iter().map(|slot| (slot.level, slot.held, slot.pending)).collect();
    let expected =
        [(Level::TenMinutes, 4, 3), (Level::Hour, 4, 4), (Level::Day, 4, 4), (Level::Day, 1, 1)];
    assert_eq!(slots, expected);
    assert_eq!(delivered(dir.path()), (pending, 0));
}

#[test]
fn flipped_byte_in_a_slot_file_loses_at_most_one_message() {
    let (dir, pending) = far_store();
    // File 1 is sealed; file 3 is a day file that has not been split.
    for name in ["far/0000000001.slot", "far/0000000003.slot"] {
        let len = fs::metadata(dir.path().join(name)).unwrap().len() as usize;
        // Sample the offsets: recovering once per byte would be too slow.
        (0..len).step_by(61).for_each(|at| check_flipped_byte(dir.path(), &pending, name, at));
    }
}

fn check_flipped_byte(dir: &Path, pending: &BTreeSet<u64>, name: &str, at: usize) {
    let copy = copy_of(dir);
    let path = copy.path().join(name);
    flip(&path, at);
    let found = full_survey(copy.path());
    assert!(!found.damaged.is_empty(), "byte {at}");
    assert!(found.damaged.iter().all(|corrupt| corrupt.file == path), "{found:?}");
    let (released, _) = delivered(copy.path());
    assert!(
        released.is_subset(pending) && released.len() + 1 >= pending.len(),
        "byte {at}: {released:?}"
    );
}

#[test]
fn a_dropped_record_is_named_until_its_marker_is_deleted() {
    let (original, pending) = far_store();
    // A day file is split, and an hour file is sealed.
    for (name, now_ms) in [("3.slot", NOW + 15 * DAY), ("2.slot", NOW + 30 * HOUR - MINUTE)] {
        let dir = copy_of(original.path());
        let path = far_file(dir.path(), name);
        let mut bytes = fs::read(&path).unwrap();
        let len = bytes.len();
        if name == "3.slot" {
            bytes[len - 100] ^= 1;
        } else {
            // Without the table of contents, the index cannot list the corrupt records.
            bytes[64..len - 1_000].fill(0);
        }
        fs::write(&path, bytes).unwrap();
        let markers = || crate::store::far::dropped_losses(&dir.path().join("far")).unwrap();
        let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
        wait_until("the record to be dropped", || fixture.store.pending() < pending.len() as u64);
        fixture.close();
        let (marker, loss) = markers().pop().unwrap();
        assert!(full_survey(dir.path()).damaged.iter().any(|it| it.file == marker), "{name}");

        let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
        let losses = || {
            block_on(fixture.store.current().list_page(&Filter::default(), None, 100)).unwrap().1
        };
        assert_eq!(losses(), [loss], "{name}");
        fs::remove_file(marker).unwrap();
        assert_eq!(losses(), [], "{name}");
        fixture.close();
        assert_eq!(markers(), [], "{name}");
    }
}

#[test]
fn corrupt_or_missing_index_or_completed_set_loses_nothing() {
    let (dir, pending) = far_store();
    for kind in [".idx", ".done"] {
        let len = fs::metadata(far_file(dir.path(), kind)).unwrap().len() as usize;
        for at in (0..len).step_by(7).map(Some).chain([None]) {
            let copy = copy_of(dir.path());
            let path = far_file(copy.path(), kind);
            match at {
                Some(at) => flip(&path, at),
                None => fs::remove_file(&path).unwrap(),
            }
            assert_eq!(
                full_survey(copy.path()).damaged.len(),
                usize::from(at.is_some() || kind == ".done"),
                "{kind} {at:?}"
            );
            // The one completion in the completed set is still in the timerlog too.
            assert_eq!(delivered(copy.path()).0, pending, "{kind} {at:?}");
        }
    }
}

#[test]
fn a_cancel_is_kept_although_the_index_is_corrupt() {
    let (dir, mut pending) = far_store();
    let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(CLOSED_MS));
    let index = far_file(dir.path(), ".idx");
    flip(&index, fs::metadata(&index).unwrap().len() as usize - 12);
    // The last message of the sealed file.
    let id = *pending.iter().nth(2).unwrap();
    let outcome = withdraw::cancel(&mut fixture, &mut Vec::new(), TimerId(id));
    assert!(matches!(outcome, Changed::Done { .. }), "{outcome:?}");
    pending.remove(&id);
    // After two checkpoints, recovery no longer reads the completion from the timerlog.
    let checkpoints = fixture.metrics.store_checkpoints.get();
    fixture.advance_until("two checkpoints", CYCLE_INTERVAL / 10, || {
        fixture.metrics.store_checkpoints.get() > checkpoints + 1
    });
    fixture.close();
    assert_eq!(delivered(dir.path()).0, pending);
}

#[test]
fn unusable_slot_file_loses_only_its_own_messages() {
    let (dir, pending) = far_store();
    let first = far_file(dir.path(), ".slot");
    let other = first.with_file_name("0000000002.slot");
    for what in ["truncated", "missing", "swapped"] {
        let copy = copy_of(dir.path());
        let path = far_file(copy.path(), ".slot");
        match what {
            "truncated" => fs::write(&path, &fs::read(&path).unwrap()[..100]).unwrap(),
            "missing" => fs::remove_file(&path).unwrap(),
            _ => fs::write(&path, fs::read(&other).unwrap()).unwrap(),
        }
        let found = full_survey(copy.path());
        assert!(found.damaged.iter().any(|corrupt| corrupt.file == path), "{what}: {found:?}");
        let (released, corrupt) = delivered(copy.path());
        assert!(released.is_subset(&pending), "{what}");
        assert_eq!(released.len(), pending.len() - 3, "{what}");
        assert!(corrupt > 0, "{what}");
    }
}

#[test]
fn scrub_reports_each_corruption_once() {
    let (far, log) = (far_store().0, inspect::closed_store());
    let pass = |dir: &Path| {
        let mut options = options(dir);
        options.scrub_rate = 1 << 40;
        let fixture = StoreFixture::start(options, ManualClock::new(CLOSED_MS));
        wait_until("a scrub pass", || fixture.metrics.store_scrubbed_at.get() == CLOSED_MS / 1_000);
        let corrupt = fixture.metrics.store_damaged.get();
        assert!(fixture.metrics.store_scrubbed_bytes.get() > 5_000);
        assert_eq!(fixture.recovery.damaged, 0, "recovery must not read the records");
        fixture.close();
        corrupt
    };
    for dir in [&far, &log].map(tempfile::TempDir::path) {
        assert_eq!(pass(dir), 0, "{}", dir.display());
        let oldest = lock_and_format::dir_of(dir).join(&files(dir, ".log")[0]);
        let corrupt = if dir == far.path() { far_file(dir, ".slot") } else { oldest };
        flip(&corrupt, 1_500);
        assert_eq!(pass(dir), 1, "{}", corrupt.display());
    }
}

/// Finished segments are recycled without being erased.
#[test]
fn scrub_ignores_stale_data_in_recycled_segments() {
    let dir = inspect::closed_store();
    let log_dir = lock_and_format::dir_of(dir.path());
    let format = lock_and_format::read(dir.path()).unwrap();
    let data_dir = directory::data_dir::DataDir::new(dir.path(), format, Disk::default());
    let mut records = 0;
    for seq in segment::list(&log_dir).unwrap() {
        let Some(index) = segment_index::SegmentContents::read(&data_dir, seq) else {
            continue;
        };
        records += index.end;
        let tail_offset = index.end + segment::END_MARKER_LEN as u64;
        let tail_len = usize::try_from(format.segment_bytes - tail_offset).unwrap();
        let file = File::options().write(true).open(segment::log_path(&log_dir, seq)).unwrap();
        file.write_all_at(&vec![0x55; tail_len], tail_offset).unwrap();
    }
    let mut options = options(dir.path());
    options.scrub_rate = 1 << 40;
    let fixture = StoreFixture::start(options, ManualClock::new(CLOSED_MS));
    wait_until("a scrub pass", || fixture.metrics.store_scrubbed_at.get() == CLOSED_MS / 1_000);
    assert_eq!(fixture.metrics.store_damaged.get(), 0);
    let read = fixture.metrics.store_scrubbed_bytes.get();
    assert!(records > 0 && (records / 2..=records).contains(&read), "{read} of {records}");
    fixture.close();
}

#[test]
fn open_fails_and_changes_nothing_without_a_checkpoint() {
    let (dir, pending) = far_store();
    let copy = copy_of(dir.path());
    for generation in [0, 1] {
        fs::remove_file(copy.path().join(format!("far/checkpoint.{generation}"))).unwrap();
    }
    let before = inspect::contents_of(copy.path());
    assert!(!full_survey(copy.path()).damaged.is_empty());
    let opening =
        Store::open(options(copy.path()), Arc::new(ManualClock::new(NOW)), &Metrics::new(), None);
    let err = opening.unwrap().recovered.blocking_recv().unwrap().unwrap_err();
    assert!(matches!(err, OpenError::NoCheckpoint(_)), "{err}");
    assert_eq!(inspect::contents_of(copy.path()), before);
    assert_eq!(delivered(dir.path()), (pending, 0));
}

#[test]
fn reports_a_missing_slot_file_and_releases_the_rest() {
    // Cases: an unsealed hour file, a day file to be split, and a sealed hour file.
    for (delay, closed) in [(30 * HOUR, false), (20 * DAY, false), (30 * HOUR, true)] {
        let dir = tempfile::tempdir().unwrap();
        let fixture = StoreFixture::open(options(dir.path()));
        let far_dir = dir.path().join("far");
        let gone = fixture.hold(hold(NOW + delay, b"gone")).unwrap();
        fixture.flush_to_slots(0);
        if closed {
            fixture.clock.set_wall(NOW + delay - 1_000);
            wait_until("the message to be loaded", || fixture.metrics.store_near.get() == 1);
        }
        let now_ms = fixture.clock.wall_ms();
        fixture.close();
        let mut lost = Vec::new();
        for entry in fs::read_dir(&far_dir).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            if name.ends_with(".slot") {
                lost.push((entry.path(), fs::read(entry.path()).unwrap()));
            }
            if name.ends_with(".slot") || name.ends_with(".idx") {
                fs::remove_file(entry.path()).unwrap();
            }
        }
        let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
        // Goes to the same slot, unless that is sealed.
        let other = fixture.hold(hold(NOW + delay, b"there")).unwrap();
        fixture.clock.set_wall(NOW + delay);
        assert_eq!(fixture.wait_due(1)[0].lsn.0, other.0, "{delay} {closed}");
        wait_until("the pending count", || fixture.store.pending() == 1);
        assert!(fixture.metrics.store_damaged.get() > 0, "{delay} {closed}");
        assert_eq!(fixture.store.poisoned(), None);
        // Restoring the file brings its message back, also if a checkpoint precedes the restart.
        for (path, bytes) in lost {
            fs::write(path, bytes).unwrap();
        }
        let checkpoints = fixture.metrics.store_checkpoints.get();
        wait_until("three checkpoints", || {
            fixture.hold(hold(NOW + delay + 20 * DAY, b"later")).unwrap();
            fixture.clock.advance(CYCLE_INTERVAL);
            fixture.metrics.store_checkpoints.get() >= checkpoints + 3
        });
        fixture.close();
        assert_eq!(crate::store::far::dropped_losses(&far_dir).unwrap(), [], "{delay} {closed}");
        let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW + delay));
        let mut released: Vec<_> = fixture.wait_due(2).iter().map(|due| due.lsn.0).collect();
        released.sort_unstable();
        assert_eq!(released, [gone.0, other.0], "{delay} {closed}");
        fixture.close();
    }
}

#[test]
fn a_restored_slot_file_delivers_no_cancelled_message() {
    let dir = tempfile::tempdir().unwrap();
    let due_ms = NOW + 30 * HOUR;
    let fixture = StoreFixture::open(options(dir.path()));
    let cancelled = fixture.hold(hold(due_ms, b"cancelled")).unwrap();
    let pending = fixture.hold(hold(due_ms + 1, b"pending")).unwrap();
    fixture.flush_to_slots(0);
    let found = fixture.find(pending).unwrap();
    block_on(cancel_id(&fixture.store, cancelled)).unwrap();
    fixture.close();
    let path = far_file(dir.path(), ".slot");
    let bytes = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();

    let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(due_ms - 60_000));
    let checkpoints = fixture.metrics.store_checkpoints.get();
    let mut later = 0;
    wait_until("three checkpoints", || {
        fixture.hold(hold(due_ms + 20 * DAY, b"later")).unwrap();
        later += 1;
        fixture.clock.advance(CYCLE_INTERVAL);
        fixture.metrics.store_checkpoints.get() >= checkpoints + 3
    });
    // It is delivered once the file is back, so a cancel must not call it ended.
    assert!(block_on(fixture.store.cancel_found(&found, None, false, Actor::default())).is_err());
    fixture.close();

    fs::write(&path, bytes).unwrap();
    let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(due_ms - 60_000));
    block_on(fixture.store.wait_recovered());
    // That depends on whether the cancel record has expired meanwhile.
    let is_restored = fixture.store.set_aside_losses().unwrap().is_empty();
    assert_eq!(fixture.store.pending(), later + u64::from(is_restored));
    fixture.close();
}

#[test]
fn a_slot_file_that_is_never_restored_stays_named() {
    let (dir, _) = far_store();
    fs::remove_file(far_file(dir.path(), "2.slot")).unwrap();
    let markers = || crate::store::far::dropped_losses(&dir.path().join("far")).unwrap();
    let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW + 32 * DAY));
    fixture.advance_until("the marker", CYCLE_INTERVAL, || !markers().is_empty());
    fixture.close();
    assert!(markers()[0].1.due_ms.contains(&(NOW + 30 * HOUR)));
}
