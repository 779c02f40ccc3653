//! Corrupt slot files, indexes, completed sets and checkpoints: `survey` reports them, and recovery
//! loses only the messages whose data is gone.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::far::{DAY, HOUR, MINUTE, ROUND, until};
use super::*;

/// The time at which the fixture store is closed.
const CLOSED: EpochMs = NOW + 12 * MINUTE;

/// Builds a closed store with four messages each in a sealed ten-minute file (one completed), an
/// hour file and a day file, plus one in a later day file. Also returns the pending ids.
fn far_store() -> (tempfile::TempDir, BTreeSet<u64>) {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    let mut pending = BTreeSet::new();
    for delay in [12 * MINUTE, 30 * HOUR, 20 * DAY] {
        for i in 0..4 {
            let id = rig.hold(hold(NOW + delay + 1_000 * i, &[9; 600])).unwrap();
            pending.insert(id.0);
        }
    }
    rig.file_all_but(0);
    rig.clock.set_wall(CLOSED);
    for due in rig.due(1) {
        pending.remove(&due.lsn.0);
        rig.store.complete(due);
    }
    // This hold syncs the completion, so that it can reach the completed set.
    pending.insert(rig.hold(hold(NOW + 40 * DAY, b"the last")).unwrap().0);
    let done = dir.path().join("far/0000000001.done");
    until("a completed set", || {
        rig.clock.advance(ROUND / 10);
        done.exists()
    });
    rig.file_all_but(3);
    rig.close();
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
    let mut rig = Rig::start(options(dir), ManualClock::new(CLOSED));
    rig.clock.set_wall(NOW + 1_000 * DAY);
    let mut dues = Vec::new();
    until("the messages", || {
        dues.extend(rig.has_come());
        dues.len() as i64 >= rig.metrics.store_pending.get()
    });
    let count = dues.len();
    let read = rig.read(dues).into_iter();
    let read = read.filter(|(_, held)| held.is_ok()).map(|(due, _)| due.lsn.0);
    let found: BTreeSet<_> = read.collect();
    assert!(found.len() <= count);
    let damaged = rig.metrics.store_damaged.get();
    rig.close();
    (found, damaged)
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

fn look(dir: &Path) -> Survey {
    survey(dir, Depth::Records, &mut |_, _| {}).unwrap()
}

#[test]
fn a_survey_says_what_waits_on_each_level_and_a_start_brings_it() {
    let (dir, pending) = far_store();
    let found = inspect::surveyed(dir.path());
    assert_eq!((&found.damaged[..], &found.notes[..]), (&[][..], &[][..]));
    let levels: Vec<_> = found.levels.iter().map(|(level, all)| (*level, all.count)).collect();
    assert_eq!(levels, [(Level::TenMinutes, 3), (Level::Hour, 4), (Level::Day, 5)]);
    let slots: Vec<_> =
        found.slots.iter().map(|slot| (slot.level, slot.held, slot.pending)).collect();
    let wanted =
        [(Level::TenMinutes, 4, 3), (Level::Hour, 4, 4), (Level::Day, 4, 4), (Level::Day, 1, 1)];
    assert_eq!(slots, wanted);
    assert_eq!(delivered(dir.path()), (pending, 0));
}

#[test]
fn a_flipped_byte_of_a_slot_file_costs_one_message_at_most() {
    let (dir, pending) = far_store();
    // File 1 is sealed; file 3 is a day file that has not been split.
    for name in ["far/0000000001.slot", "far/0000000003.slot"] {
        let len = fs::metadata(dir.path().join(name)).unwrap().len() as usize;
        // Sample the offsets: recovering once per byte would be too slow.
        (0..len).step_by(61).for_each(|at| flipped(dir.path(), &pending, name, at));
    }
}

fn flipped(dir: &Path, pending: &BTreeSet<u64>, name: &str, at: usize) {
    let copy = copy_of(dir);
    let path = copy.path().join(name);
    flip(&path, at);
    let found = look(copy.path());
    assert!(!found.damaged.is_empty(), "byte {at}");
    assert!(found.damaged.iter().all(|damaged| damaged.file == path), "{found:?}");
    let (came, _) = delivered(copy.path());
    assert!(came.is_subset(pending) && came.len() + 1 >= pending.len(), "byte {at}: {came:?}");
}

#[test]
fn indexes_and_completed_sets_that_are_damaged_or_gone_cost_no_message() {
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
            assert_eq!(look(copy.path()).damaged.len(), usize::from(at.is_some()), "{kind} {at:?}");
            // The one completion in the completed set is still in the timerlog too.
            assert_eq!(delivered(copy.path()).0, pending, "{kind} {at:?}");
        }
    }
}

#[test]
fn a_slot_file_that_is_cut_gone_or_anothers_costs_what_was_in_it() {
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
        let found = look(copy.path());
        assert!(found.damaged.iter().any(|damaged| damaged.file == path), "{what}: {found:?}");
        let (came, damaged) = delivered(copy.path());
        assert!(came.is_subset(&pending), "{what}");
        assert_eq!(came.len(), pending.len() - 3, "{what}");
        assert!(damaged > 0, "{what}");
    }
}

#[test]
fn damage_shows_while_the_store_runs_once_for_each_place() {
    let (far, log) = (far_store().0, inspect::closed_store());
    let pass = |dir: &Path| {
        let mut options = options(dir);
        options.scrub_rate = 1 << 40;
        let rig = Rig::start(options, ManualClock::new(CLOSED));
        until("a scrub pass", || rig.metrics.store_scrubbed_at.get() == CLOSED / 1_000);
        let damaged = rig.metrics.store_damaged.get();
        assert!(rig.metrics.store_scrubbed_bytes.get() > 5_000);
        assert_eq!(rig.recovery.damaged, 0, "recovery must not read the records");
        rig.close();
        damaged
    };
    for dir in [&far, &log].map(tempfile::TempDir::path) {
        assert_eq!(pass(dir), 0, "{}", dir.display());
        let oldest = lock_and_format::dir_of(dir).join(&files(dir, ".log")[0]);
        let damaged = if dir == far.path() { far_file(dir, ".slot") } else { oldest };
        flip(&damaged, 1_500);
        assert_eq!(pass(dir), 1, "{}", damaged.display());
    }
}

/// Finished segments are recycled without being erased.
#[test]
fn what_a_former_life_has_left_in_a_segment_is_read_once_and_is_no_damage() {
    let dir = inspect::closed_store();
    let log_dir = lock_and_format::dir_of(dir.path());
    let format = lock_and_format::read(dir.path()).unwrap();
    let mut records = 0;
    for seq in segment::list(&log_dir).unwrap() {
        let Some(index) = segment_index::Contents::read(&log_dir, seq, &format) else { continue };
        records += index.end;
        let behind = index.end + segment::END as u64;
        let left = usize::try_from(format.segment_bytes - behind).unwrap();
        let file = File::options().write(true).open(segment::log_path(&log_dir, seq)).unwrap();
        file.write_all_at(&vec![0x55; left], behind).unwrap();
    }
    let mut options = options(dir.path());
    options.scrub_rate = 1 << 40;
    let rig = Rig::start(options, ManualClock::new(CLOSED));
    until("a scrub pass", || rig.metrics.store_scrubbed_at.get() == CLOSED / 1_000);
    assert_eq!(rig.metrics.store_damaged.get(), 0);
    let read = rig.metrics.store_scrubbed_bytes.get();
    assert!(records > 0 && (records / 2..=records).contains(&read), "{read} of {records}");
    rig.close();
}

#[test]
fn without_any_checkpoint_a_directory_with_slot_files_is_refused_as_it_is() {
    let (dir, pending) = far_store();
    let copy = copy_of(dir.path());
    for generation in [0, 1] {
        fs::remove_file(copy.path().join(format!("far/checkpoint.{generation}"))).unwrap();
    }
    let before = inspect::contents_of(copy.path());
    assert!(!look(copy.path()).damaged.is_empty());
    let opening =
        Store::open(options(copy.path()), Arc::new(ManualClock::new(NOW)), &Metrics::new());
    let refused = opening.unwrap().recovered.blocking_recv().unwrap().unwrap_err();
    assert!(matches!(refused, OpenError::NoCheckpoint(_)), "{refused}");
    assert_eq!(inspect::contents_of(copy.path()), before);
    assert_eq!(delivered(dir.path()), (pending, 0));
}

#[test]
fn a_missing_slot_file_is_told_and_everything_else_comes() {
    // Cases: an unsealed hour file, a day file to be split, and a sealed hour file.
    for (delay, closed) in [(30 * HOUR, false), (20 * DAY, false), (30 * HOUR, true)] {
        let dir = tempfile::tempdir().unwrap();
        let rig = Rig::open(options(dir.path()));
        let far_dir = crate::store::far::dir_of(dir.path());
        let gone = rig.hold(hold(NOW + delay, b"gone")).unwrap();
        rig.file_all_but(0);
        if closed {
            rig.clock.set_wall(NOW + delay - 1_000);
            until("the message to be loaded", || rig.metrics.store_near.get() == 1);
        }
        let now_ms = rig.clock.wall_ms();
        rig.close();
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
        let mut rig = Rig::start(options(dir.path()), ManualClock::new(now_ms));
        // Goes to the same slot, unless that is sealed.
        let other = rig.hold(hold(NOW + delay, b"there")).unwrap();
        rig.clock.set_wall(NOW + delay);
        assert_eq!(rig.due(1)[0].lsn.0, other.0, "{delay} {closed}");
        until("the pending count", || rig.store.pending() == 1);
        assert!(rig.metrics.store_damaged.get() > 0, "{delay} {closed}");
        assert_eq!(rig.store.poisoned(), None);
        rig.close();
        // Restoring the file brings its message back.
        for (path, bytes) in lost {
            fs::write(path, bytes).unwrap();
        }
        let mut rig = Rig::start(options(dir.path()), ManualClock::new(NOW + delay));
        let mut came: Vec<_> = rig.due(2).iter().map(|due| due.lsn.0).collect();
        came.sort_unstable();
        assert_eq!(came, [gone.0, other.0], "{delay} {closed}");
        rig.close();
    }
}
