//! Recovery from restored backups, and from directories mixed with older or foreign files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use super::far::{DAY, HOUR, MINUTE, until};
use super::*;

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// An upper bound on the messages in one segment or slot file in these tests.
const ONE_FILE: usize = 32;

/// The files and pending ids of a closed store.
struct Closed {
    files: Files,
    pending: BTreeSet<u64>,
}

fn files_of(dir: &Path) -> Files {
    let found = inspect::contents_of(dir).into_iter();
    found.map(|(path, bytes)| (path.strip_prefix(dir).unwrap().to_path_buf(), bytes)).collect()
}

fn put(files: &Files) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for name in ["timerlog", "far"] {
        fs::create_dir(dir.path().join(name)).unwrap();
    }
    for (path, bytes) in files {
        fs::write(dir.path().join(path), bytes).unwrap();
    }
    dir
}

/// Simulates a day of holds on all levels and of deliveries.
fn a_day(rig: &mut Rig, pending: &mut BTreeSet<u64>) {
    let start = rig.clock.wall_ms();
    for hour in (0..24).step_by(3) {
        let now = start + hour * HOUR;
        rig.clock.set_wall(now);
        for delay in [1, MINUTE, 20 * MINUTE, 4 * HOUR, 30 * HOUR, 20 * DAY] {
            for i in 0..3 {
                pending.insert(rig.hold(hold(now + delay + i, &[7; 1_000])).unwrap().0);
            }
        }
        rig.file_all_but(i64::MAX);
        for due in rig.has_come() {
            pending.remove(&due.lsn.0);
            rig.store.complete(due);
        }
    }
}

/// Returns backups of one store, taken on two consecutive days.
fn two_days() -> [Closed; 2] {
    let dir = tempfile::tempdir().unwrap();
    let mut pending = BTreeSet::new();
    [0, 1].map(|day| {
        let mut rig = Rig::start(options(dir.path()), ManualClock::new(NOW + day * DAY));
        a_day(&mut rig, &mut pending);
        rig.close();
        Closed { files: files_of(dir.path()), pending: pending.clone() }
    })
}

/// Recovers from `files`. Returns the delivered ids, which must be unique, and the corruption
/// count.
fn delivered(files: &Files) -> (BTreeSet<u64>, u64) {
    let dir = put(files);
    let mut rig = Rig::start(options(dir.path()), ManualClock::new(NOW + 2 * DAY));
    rig.clock.set_wall(NOW + 1_000 * DAY);
    let mut dues = Vec::new();
    until("the messages", || {
        dues.extend(rig.has_come());
        dues.len() as i64 >= rig.metrics.store_pending.get()
    });
    let read = rig.read(dues).into_iter().filter(|(_, held)| held.is_ok());
    let read: Vec<_> = read.map(|(due, _)| due.lsn.0).collect();
    let ids: BTreeSet<_> = read.iter().copied().collect();
    assert_eq!(ids.len(), read.len(), "delivered twice");
    let damaged = rig.metrics.store_damaged.get();
    rig.close();
    (ids, damaged)
}

fn refusal(dir: &Path) -> OpenError {
    Rig::try_start(options(dir), ManualClock::new(NOW + 2 * DAY)).err().unwrap()
}

/// Returns the first and last file of each kind among those selected by `include`.
fn of_each_kind(files: &Files, is_new: impl Fn(&Path) -> bool) -> BTreeSet<&Path> {
    let mut kinds: BTreeMap<_, Vec<&Path>> = BTreeMap::new();
    for path in files.keys().filter(|path| path.parent() != Some(Path::new("")) && is_new(path)) {
        kinds.entry((path.parent(), path.extension())).or_default().push(path);
    }
    kinds.values().flat_map(|paths| [paths[0], paths[paths.len() - 1]]).collect()
}

#[test]
fn a_copy_of_the_day_before_brings_what_was_pending_then() {
    let [before, _] = two_days();
    assert_eq!(delivered(&before.files), (before.pending, 0));
}

#[test]
fn one_file_of_an_older_copy_or_another_store_costs_no_more_than_it_held() {
    let ([before, now], [_, other]) = (two_days(), two_days());
    let differs = |path: &Path| now.files.get(path) != before.files.get(path);
    let strange = |path: &Path| now.files.contains_key(path);
    let older = of_each_kind(&before.files, differs).into_iter().map(|path| (path, &before));
    let others = of_each_kind(&other.files, strange).into_iter().map(|path| (path, &other));
    for (path, from) in older.chain(others) {
        let mut files = now.files.clone();
        files.insert(path.to_path_buf(), from.files[path].clone());
        let (came, damaged) = delivered(&files);
        let lost = now.pending.difference(&came).count();
        let again = came.difference(&now.pending).count();
        let what =
            format!("{}: {lost} lost, {again} redelivered, {damaged} corrupt", path.display());
        assert!(lost <= ONE_FILE && again <= ONE_FILE, "{what}");
        // Only losses must be reported. Redeliveries are long overdue, which startup warns about.
        assert!(damaged > 0 || lost == 0, "{what}");
    }
}

/// Otherwise newer slot files would be removed as leftovers of an interrupted round.
#[test]
fn checkpoints_that_are_older_than_slot_files_are_refused() {
    let [before, now] = two_days();
    let mut files = now.files.clone();
    let checkpoints = ["far/checkpoint.0", "far/checkpoint.1"].map(Path::new);
    for path in checkpoints {
        files.insert(path.to_path_buf(), before.files[path].clone());
    }
    let dir = put(&files);
    let refused = refusal(dir.path());
    assert!(matches!(refused, OpenError::OldCheckpoint(_)), "{refused}");
    // `survey` must report it too, because operators run it first after a restore.
    let found = survey(dir.path(), Depth::Index, &mut |_, _| {}).unwrap();
    assert!(found.damaged.iter().any(|one| one.why.contains("older copy")), "{found:?}");
    for path in checkpoints {
        fs::write(dir.path().join(path), &now.files[path]).unwrap();
    }
    assert_eq!(delivered(&files_of(dir.path())), (now.pending, 0));
}

#[test]
fn a_directory_without_its_far_levels_is_refused() {
    let [_, now] = two_days();
    let mut files = now.files.clone();
    files.retain(|path, _| !path.starts_with("far"));
    let dir = put(&files);
    let refused = refusal(dir.path());
    assert!(matches!(refused, OpenError::NoCheckpoint(_)), "{refused}");
    let found = survey(dir.path(), Depth::Index, &mut |_, _| {}).unwrap();
    assert!(found.damaged.iter().any(|one| one.why.contains("no checkpoint")), "{found:?}");
}

#[test]
fn a_log_with_nothing_left_but_unused_segments_is_told() {
    let [_, now] = two_days();
    let mut files = now.files.clone();
    // Eight zero bytes end the log; anything after them is stale data in a recycled segment.
    let is_unused = |bytes: &[u8]| bytes[64..72] == [0; 8];
    files.retain(|path, bytes| !path.starts_with("timerlog") || is_unused(bytes));
    let found = survey(put(&files).path(), Depth::Index, &mut |_, _| {}).unwrap();
    assert!(found.damaged.iter().any(|one| one.why.contains("missing")), "{found:?}");
    assert!(delivered(&files).1 > 0);
}

#[test]
fn a_directory_with_nothing_left_but_its_format_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let rig = Rig::open(options(dir.path()));
    let id = rig.hold(hold(NOW + 20 * DAY, b"lost")).unwrap();
    assert!(rig.find(id).is_some());
    until("the index", || rig.metrics.store_keys_ready.get() == 1);
    rig.close();
    for emptied in ["timerlog", "far"] {
        fs::remove_dir_all(dir.path().join(emptied)).unwrap();
    }
    let rig = Rig::open(options(dir.path()));
    assert_eq!((rig.recovery.pending, rig.recovery.damaged), (0, 1));
    rig.close();
}

#[test]
fn the_format_of_another_store_is_refused_and_costs_nothing() {
    let ([_, now], [_, other]) = (two_days(), two_days());
    let dir = put(&now.files);
    let format = Path::new("FORMAT");
    fs::write(dir.path().join(format), &other.files[format]).unwrap();
    let refused = refusal(dir.path());
    assert!(matches!(refused, OpenError::NoCheckpoint(_)), "{refused}");
    fs::write(dir.path().join(format), &now.files[format]).unwrap();
    assert_eq!(delivered(&files_of(dir.path())), (now.pending, 0));
}
