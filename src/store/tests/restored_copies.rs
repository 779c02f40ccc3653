//! Recovery from restored backups, and from directories mixed with older or foreign files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, wait_until};
use super::*;

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// An upper bound on the messages in one segment or slot file in these tests.
const MAX_MESSAGES_PER_FILE: usize = 32;

/// The files and pending ids of a closed store.
struct Backup {
    files: Files,
    pending: BTreeSet<u64>,
}

fn files_of(dir: &Path) -> Files {
    let found = inspect::contents_of(dir).into_iter();
    found.map(|(path, bytes)| (path.strip_prefix(dir).unwrap().to_path_buf(), bytes)).collect()
}

fn restore(files: &Files) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for name in ["timerlog", "far"] {
        fs::create_dir(dir.path().join(name)).unwrap();
    }
    for (path, bytes) in files {
        fs::write(dir.path().join(path), bytes).unwrap();
    }
    dir
}

/// Simulates a day of holds on all levels and of deliveries. `pending` has the due time of each id.
/// Every step waits for the far thread, so that the files do not depend on its speed.
fn simulate_day(fixture: &mut StoreFixture, pending: &mut BTreeMap<u64, EpochMs>) {
    let start = fixture.clock.wall_ms();
    for hour in (0..24).step_by(3) {
        let now = start + hour * HOUR;
        fixture.clock.set_wall(now);
        for delay in [1, MINUTE, 20 * MINUTE, 4 * HOUR, 30 * HOUR, 20 * DAY] {
            for i in 0..3 {
                let due_ms = now + delay + i;
                pending.insert(fixture.hold(hold(due_ms, &[7; 1_000])).unwrap().0, due_ms);
            }
        }
        let due_within = |ms| pending.values().filter(|due_ms| **due_ms < now + ms).count();
        let (due_count, near_count) = (due_within(MINUTE), due_within(2 * MINUTE));
        fixture.await_writer();
        fixture.clock.advance(CYCLE_INTERVAL);
        let dues = fixture.wait_due(due_count);
        wait_until("a cycle", || fixture.metrics.store_near.get() <= near_count as i64);
        for due in dues {
            pending.remove(&due.lsn.0);
            fixture.store.complete(due);
        }
    }
}

/// Returns backups of one store, taken on two consecutive days.
fn daily_backups() -> [Backup; 2] {
    let dir = tempfile::tempdir().unwrap();
    let mut pending = BTreeMap::new();
    [0, 1].map(|day| {
        let mut fixture =
            StoreFixture::start(options(dir.path()), ManualClock::new(NOW + day * DAY));
        simulate_day(&mut fixture, &mut pending);
        fixture.close();
        Backup { files: files_of(dir.path()), pending: pending.keys().copied().collect() }
    })
}

/// Recovers from `files`. Returns the delivered ids, which must be unique, and the corruption
/// count.
fn delivered(files: &Files) -> (BTreeSet<u64>, u64) {
    let dir = restore(files);
    let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW + 2 * DAY));
    fixture.clock.set_wall(NOW + 1_000 * DAY);
    let mut dues = Vec::new();
    wait_until("the messages", || {
        dues.extend(fixture.poll_due());
        dues.len() as i64 >= fixture.metrics.store_pending.get()
    });
    let read = fixture.read(dues).into_iter().filter(|(_, held)| held.is_ok());
    let read: Vec<_> = read.map(|(due, _)| due.lsn.0).collect();
    let ids: BTreeSet<_> = read.iter().copied().collect();
    assert_eq!(ids.len(), read.len(), "delivered twice");
    let corrupt = fixture.metrics.store_damaged.get();
    fixture.close();
    (ids, corrupt)
}

fn open_error(dir: &Path) -> OpenError {
    StoreFixture::try_start(options(dir), ManualClock::new(NOW + 2 * DAY)).err().unwrap()
}

/// Returns the first and last file of each kind among those selected by `include`.
fn of_each_kind(files: &Files, include: impl Fn(&Path) -> bool) -> BTreeSet<&Path> {
    let mut kinds: BTreeMap<_, Vec<&Path>> = BTreeMap::new();
    for path in files.keys().filter(|path| path.parent() != Some(Path::new("")) && include(path)) {
        kinds.entry((path.parent(), path.extension())).or_default().push(path);
    }
    kinds.values().flat_map(|paths| [paths[0], paths[paths.len() - 1]]).collect()
}

#[test]
fn backup_restores_the_messages_pending_at_that_time() {
    let [before, _] = daily_backups();
    assert_eq!(delivered(&before.files), (before.pending, 0));
}

#[test]
fn stale_or_foreign_file_affects_only_its_own_messages() {
    let ([before, now], [_, other]) = (daily_backups(), daily_backups());
    let differs = |path: &Path| now.files.get(path) != before.files.get(path);
    let exists = |path: &Path| now.files.contains_key(path);
    let older = of_each_kind(&before.files, differs).into_iter().map(|path| (path, &before));
    let others = of_each_kind(&other.files, exists).into_iter().map(|path| (path, &other));
    for (path, from) in older.chain(others) {
        let mut files = now.files.clone();
        files.insert(path.to_path_buf(), from.files[path].clone());
        let (released, corrupt) = delivered(&files);
        let lost = now.pending.difference(&released).count();
        let redelivered = released.difference(&now.pending).count();
        let what = format!(
            "{}: {lost} lost, {redelivered} redelivered, {corrupt} corrupt",
            path.display()
        );
        assert!(lost <= MAX_MESSAGES_PER_FILE && redelivered <= MAX_MESSAGES_PER_FILE, "{what}");
        // Only losses must be reported. Redeliveries are long overdue, which startup warns about.
        assert!(corrupt > 0 || lost == 0, "{what}");
    }
}

/// Otherwise newer slot files would be removed as leftovers of an interrupted cycle.
#[test]
fn rejects_checkpoints_older_than_the_slot_files() {
    let [before, now] = daily_backups();
    let mut files = now.files.clone();
    let checkpoints = ["far/checkpoint.0", "far/checkpoint.1"].map(Path::new);
    for path in checkpoints {
        files.insert(path.to_path_buf(), before.files[path].clone());
    }
    let dir = restore(&files);
    let err = open_error(dir.path());
    assert!(matches!(err, OpenError::OldCheckpoint(_)), "{err}");
    // `survey` must report it too, because operators run it first after a restore.
    let found = survey(dir.path(), Depth::Index, &mut |_, _| {}).unwrap();
    assert!(found.damaged.iter().any(|one| one.why.contains("older copy")), "{found:?}");
    for path in checkpoints {
        fs::write(dir.path().join(path), &now.files[path]).unwrap();
    }
    assert_eq!(delivered(&files_of(dir.path())), (now.pending, 0));
}

#[test]
fn rejects_a_directory_without_its_far_levels() {
    let [_, now] = daily_backups();
    let mut files = now.files.clone();
    files.retain(|path, _| !path.starts_with("far"));
    let dir = restore(&files);
    let err = open_error(dir.path());
    assert!(matches!(err, OpenError::NoCheckpoint(_)), "{err}");
    let found = survey(dir.path(), Depth::Index, &mut |_, _| {}).unwrap();
    assert!(found.damaged.iter().any(|one| one.why.contains("no checkpoint")), "{found:?}");
}

#[test]
fn reports_a_timerlog_with_only_unused_segments() {
    let [_, now] = daily_backups();
    let mut files = now.files.clone();
    // Eight zero bytes end the log; anything after them is stale data in a recycled segment.
    let is_unused = |bytes: &[u8]| bytes.get(64..72) == Some(&[0; 8]);
    files.retain(|path, bytes| !path.starts_with("timerlog") || is_unused(bytes));
    let found = survey(restore(&files).path(), Depth::Index, &mut |_, _| {}).unwrap();
    assert!(found.damaged.iter().any(|one| one.why.contains("missing")), "{found:?}");
    assert!(delivered(&files).1 > 0);
}

#[test]
fn reports_missing_timerlog_and_far_directories() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let id = fixture.hold(hold(NOW + 20 * DAY, b"lost")).unwrap();
    assert!(fixture.find(id).is_some());
    wait_until("the index", || fixture.metrics.store_keys_ready.get() == 1);
    fixture.close();
    for emptied in ["timerlog", "far"] {
        fs::remove_dir_all(dir.path().join(emptied)).unwrap();
    }
    let fixture = StoreFixture::open(options(dir.path()));
    // The segment is missing, and the log ends before the last shutdown.
    assert_eq!((fixture.recovery.pending, fixture.recovery.damaged), (0, 2));
    fixture.close();
}

#[test]
fn rejects_a_foreign_format_file_without_data_loss() {
    let ([_, now], [_, other]) = (daily_backups(), daily_backups());
    let dir = restore(&now.files);
    let format = Path::new("FORMAT");
    fs::write(dir.path().join(format), &other.files[format]).unwrap();
    let err = open_error(dir.path());
    assert!(matches!(err, OpenError::NoCheckpoint(_)), "{err}");
    fs::write(dir.path().join(format), &now.files[format]).unwrap();
    assert_eq!(delivered(&files_of(dir.path())), (now.pending, 0));
}
