//! Recovery of the timerlog from snapshots, torn writes and missing files.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// Copies a store's files as a process crash would leave them.
pub(super) fn snapshot(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    std::fs::copy(dir.join("FORMAT"), copy.path().join("FORMAT")).unwrap();
    for name in ["timerlog", "far"] {
        let (from, to) = (dir.join(name), copy.path().join(name));
        std::fs::create_dir(&to).unwrap();
        for entry in std::fs::read_dir(from).unwrap() {
            let entry = entry.unwrap();
            // The file may have been removed since it was listed.
            drop(std::fs::copy(entry.path(), to.join(entry.file_name())));
        }
    }
    copy
}

/// Opens the store in `dir` and returns the bodies of all messages that it delivers.
fn delivered(dir: &Path) -> (Vec<Bytes>, Recovery) {
    let mut fixture = StoreFixture::open(options(dir));
    fixture.clock.set_wall(NOW + 1_000_000);
    let count = fixture.recovery.pending as usize;
    let dues = fixture.wait_due(count);
    let bodies = fixture.read(dues).into_iter().map(|(_, held)| held.unwrap().hold.body).collect();
    let recovery = fixture.recovery.clone();
    fixture.close();
    (bodies, recovery)
}

#[derive(Debug, Clone)]
enum CrashStep {
    Hold(u16),
    CompleteOldest,
    Reopen,
    /// Like [`CrashStep::Reopen`], but on a snapshot of the running store.
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<CrashStep>> {
    let step = prop_oneof![
        8 => (0u16..6000).prop_map(CrashStep::Hold),
        6 => Just(CrashStep::CompleteOldest),
        1 => Just(CrashStep::Reopen),
        1 => Just(CrashStep::Crash),
    ];
    prop::collection::vec(step, 1..80)
}

proptest! {
    #![proptest_config(test_support::seed::seeded_cases(24))]

    /// For any sequence of holds, completions, restarts and crashes, every pending message
    /// survives, and no message completed before a graceful shutdown reappears.
    #[test]
    fn recovery_matches_the_model(steps in steps()) {
        let mut dir = tempfile::tempdir().unwrap();
        let mut fixture = StoreFixture::open(options(dir.path()));
        let mut pending = BTreeSet::new();
        let mut may_reappear = BTreeSet::new();
        let mut released = Vec::new();
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                CrashStep::Hold(len) => {
                    let mut body = number.to_le_bytes().to_vec();
                    body.resize(8 + usize::from(len), 0xA5);
                    fixture.hold(hold(NOW, &body)).unwrap();
                    pending.insert(number);
                    released.extend(fixture.wait_due(1));
                }
                CrashStep::CompleteOldest if !released.is_empty() => {
                    let due = released.remove(0);
                    let (_, held) = fixture.read(vec![due]).remove(0);
                    let number = usize::from_le_bytes(*held.unwrap().hold.body.first_chunk().unwrap());
                    fixture.store.complete(due);
                    pending.remove(&number);
                    may_reappear.insert(number);
                }
                CrashStep::CompleteOldest => {}
                CrashStep::Reopen | CrashStep::Crash => {
                    if matches!(step, CrashStep::Crash) {
                        let copy = snapshot(dir.path());
                        fixture.close();
                        dir = copy;
                    } else {
                        fixture.close();
                        may_reappear.clear();
                    }
                    fixture = StoreFixture::open(options(dir.path()));
                    let count = fixture.recovery.pending as usize;
                    released = fixture.wait_due(count);
                    let found: BTreeSet<_> = fixture
                        .read(released.clone())
                        .into_iter()
                        .map(|(_, held)| {
                            usize::from_le_bytes(*held.unwrap().hold.body.first_chunk().unwrap())
                        })
                        .collect();
                    prop_assert_eq!(found.len(), count, "no duplicates");
                    prop_assert!(found.is_superset(&pending), "{:?} {:?}", found, pending);
                    let redelivered = found.difference(&pending);
                    prop_assert!(redelivered.clone().all(|number| may_reappear.contains(number)));
                    pending = found;
                    may_reappear.clear();
                }
            }
        }
        fixture.close();
    }
}

#[test]
fn truncates_a_torn_tail_and_keeps_earlier_records() {
    use std::os::unix::fs::FileExt;
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    for i in 0..5u8 {
        fixture.hold(hold(NOW, &[i; 50])).unwrap();
    }
    fixture.close();
    let path = segment::log_path(&lock_and_format::dir_of(dir.path()), segment::SegmentSeq(0));
    let bytes = std::fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for cut in (end - 300..end).step_by(7) {
        let copy = snapshot(dir.path());
        let path = segment::log_path(&lock_and_format::dir_of(copy.path()), segment::SegmentSeq(0));
        let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
        file.write_all_at(&vec![0; end - cut], cut as u64).unwrap();
        let (bodies, recovery) = delivered(copy.path());
        assert!((3..5).contains(&bodies.len()), "cut at {cut}: {}", bodies.len());
        assert_eq!(recovery.damaged, 0);
        // The torn bytes were erased, and new records take their place.
        let fixture = StoreFixture::open(options(copy.path()));
        assert_eq!(fixture.recovery.torn_bytes, 0);
        fixture.hold(hold(NOW, b"next")).unwrap();
        fixture.close();
        let (after, _) = delivered(copy.path());
        assert_eq!(after.len(), bodies.len() + 1);
    }
}

#[test]
fn removes_partial_files_without_reporting_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    for i in 0..30u8 {
        fixture.hold(hold(NOW, &[i; 900])).unwrap();
    }
    fixture.close();
    let log_dir = lock_and_format::dir_of(dir.path());
    let spare = files(dir.path(), ".log").pop().unwrap();
    let indexes = files(dir.path(), ".idx");
    // Simulate a crash while preallocating a segment and while writing an index.
    for len in [0, 63, 64, 4096] {
        std::fs::write(log_dir.join(&spare), vec![0; len]).unwrap();
        std::fs::write(log_dir.join("000000000001.idx.new"), b"half an ind").unwrap();
        let (bodies, recovery) = delivered(dir.path());
        assert_eq!((bodies.len(), recovery.damaged, recovery.torn_bytes), (30, 0, 0), "{len}");
        assert_eq!(files(dir.path(), ".idx"), indexes);
        assert!(files(dir.path(), ".new").is_empty());
    }
}

#[test]
fn startup_removes_finished_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    for _ in 0..60 {
        fixture.hold(hold(NOW, &[7; 900])).unwrap();
    }
    let before = snapshot(dir.path());
    for due in fixture.wait_due(60) {
        fixture.store.complete(due);
    }
    fixture.close();
    // Simulate a crash after the completions but before the segments were removed.
    for suffix in [".log", ".idx"] {
        let present = files(dir.path(), suffix);
        for name in files(before.path(), suffix).iter().filter(|name| !present.contains(name)) {
            let log_dir = lock_and_format::dir_of(before.path());
            std::fs::copy(log_dir.join(name), lock_and_format::dir_of(dir.path()).join(name))
                .unwrap();
        }
    }
    assert!(files(dir.path(), ".log").len() > 3, "{:?}", files(dir.path(), ".log"));
    let fixture = StoreFixture::open(options(dir.path()));
    assert_eq!((fixture.recovery.pending, fixture.recovery.damaged), (0, 0));
    fixture.close();
    let remaining = files(dir.path(), ".log").len();
    assert!((2..=3).contains(&remaining), "expected only active and spare segments: {remaining}");
    assert_eq!(files(dir.path(), ".idx"), [""; 0]);
}

#[test]
fn rebuilds_a_missing_or_corrupt_segment_index() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    for i in 0..60u8 {
        fixture.hold(hold(NOW, &[i; 900])).unwrap();
    }
    fixture.close();
    let expected = delivered(&snapshot(dir.path()).keep()).0;
    assert_eq!(expected.len(), 60);
    let log_dir = lock_and_format::dir_of(dir.path());
    let indexes = files(dir.path(), ".idx");
    assert!(indexes.len() >= 3, "{indexes:?}");
    std::fs::remove_file(log_dir.join(&indexes[0])).unwrap();
    std::fs::write(log_dir.join(&indexes[1]), b"nonsense").unwrap();
    let (bodies, recovery) = delivered(dir.path());
    assert_eq!(bodies, expected);
    assert_eq!(recovery.damaged, 0);
    assert_eq!(files(dir.path(), ".idx"), indexes);
}

#[test]
fn reports_and_skips_a_segment_of_another_store() {
    let (ours, theirs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for dir in [&ours, &theirs] {
        let fixture = StoreFixture::open(options(dir.path()));
        for _ in 0..60 {
            fixture.hold(hold(NOW, &[1; 900])).unwrap();
        }
        fixture.close();
    }
    let (log, other) =
        (lock_and_format::dir_of(ours.path()), lock_and_format::dir_of(theirs.path()));
    for name in ["000000000001.log", "000000000001.idx"] {
        std::fs::copy(other.join(name), log.join(name)).unwrap();
    }
    let (bodies, recovery) = delivered(ours.path());
    assert!(recovery.damaged > 0);
    assert!((40..50).contains(&bodies.len()), "{}", bodies.len());
}

#[test]
fn reports_a_missing_or_truncated_segment() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    for _ in 0..60 {
        fixture.hold(hold(NOW, &[1; 900])).unwrap();
    }
    fixture.close();
    let logs = files(dir.path(), ".log");
    // The active segment is the first one without an index.
    let (oldest, middle, open) = (&logs[0], &logs[1], &logs[files(dir.path(), ".idx").len()]);
    let remove = |path: &Path| std::fs::remove_file(path).unwrap();
    let shorten = |path: &Path| {
        std::fs::OpenOptions::new().write(true).open(path).unwrap().set_len(3000).unwrap();
    };
    type Corrupter<'a> = &'a dyn Fn(&Path);
    let cases: [(&str, Corrupter<'_>); 6] = [
        (oldest, &remove),
        (middle, &remove),
        (open, &remove),
        (oldest, &shorten),
        (middle, &shorten),
        (open, &shorten),
    ];
    for (i, (name, corrupt)) in cases.into_iter().enumerate() {
        let copy = snapshot(dir.path());
        std::fs::copy(dir.path().join("shutdown.json"), copy.path().join("shutdown.json")).unwrap();
        corrupt(&lock_and_format::dir_of(copy.path()).join(name));
        let mut fixture = StoreFixture::open(options(copy.path()));
        // Truncating the active segment also leaves a partial record.
        assert!((1..=2).contains(&fixture.recovery.damaged), "case {i}: {name}");
        // The store still accepts holds and delivers the surviving messages.
        fixture.hold(hold(NOW, b"next")).unwrap();
        fixture.clock.set_wall(NOW + 1_000_000);
        let dues = fixture.wait_due(fixture.store.pending() as usize);
        let read = fixture.read(dues);
        let readable = read.iter().filter(|(_, held)| held.is_ok()).count();
        assert!((44..61).contains(&readable), "case {i}: {readable}");
        assert_eq!(
            fixture.metrics.store_damaged.get() as usize,
            fixture.recovery.damaged as usize + read.len() - readable,
            "case {i}: unreadable messages must be counted"
        );
        fixture.close();
    }
}
