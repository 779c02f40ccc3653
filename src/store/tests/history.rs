//! History queries, retention, and behavior with restarts, torn files and a full disk.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use super::far::{HOUR, MINUTE, until};
use super::withdraw::cancel;
use super::*;
use crate::disk::{DiskOp, Fault};

fn remembering(dir: &Path) -> Options {
    Options { history: Duration::from_hours(72), ..options(dir) }
}

/// Delivers the next due message, as the dispatcher would.
fn deliver(rig: &mut Rig) -> TimerId {
    let due = rig.due(1).remove(0);
    let (_, held) = rig.read(vec![due]).remove(0);
    let held = held.unwrap();
    rig.store.delivered(&Identity::of(&held));
    rig.store.complete(due);
    held.id
}

fn ended(rig: &Rig, id: TimerId) -> Option<Ending> {
    block_on(rig.store.ended(id)).unwrap()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join("history")).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|kind| kind == "hist"));
    files.sort();
    files
}

#[test]
fn what_became_of_a_message_is_told_by_id_and_by_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(remembering(dir.path()));
    let [delivered, cancelled, pending] =
        [b"a", b"b", b"c"].map(|body| rig.hold(hold(NOW + MINUTE, body)).unwrap());
    assert_eq!(ended(&rig, delivered), None);
    assert_eq!(cancel(&mut rig, &mut Vec::new(), cancelled), Changed::Done { maybe_sent: false });
    rig.clock.set_wall(NOW + MINUTE);
    assert_eq!(deliver(&mut rig), delivered);

    let was_delivered = Ending { id: delivered, at_ms: NOW + MINUTE, end: End::Delivered };
    let was_cancelled = Ending { id: cancelled, at_ms: NOW, end: End::Cancelled };
    for restarted in [false, true] {
        if restarted {
            rig.close();
            rig = Rig::start(remembering(dir.path()), ManualClock::new(NOW + HOUR));
        }
        assert_eq!(ended(&rig, delivered), Some(was_delivered));
        assert_eq!(ended(&rig, cancelled), Some(was_cancelled));
        assert_eq!(ended(&rig, pending), None);
        let by_key = |topic: Option<&[u8]>, key: &[u8], limit| {
            block_on(rig.store.ended_key(topic, key, limit)).unwrap()
        };
        let unique = hold(0, b"").unique_key;
        assert_eq!(by_key(None, &unique, 9), [was_delivered, was_cancelled]);
        assert_eq!(by_key(Some(b"T"), b"order-2", 9), [was_delivered, was_cancelled]);
        assert_eq!(by_key(Some(b"T"), b"order-2", 1), [was_delivered]);
        assert_eq!(by_key(None, b"order-2", 9), []);
        let anywhere = |word: &[u8]| {
            let lives = block_on(rig.store.lives(WantedEnds::default().or_word(word), 9)).unwrap();
            lives.into_iter().map(|life| life.ending).collect::<Vec<_>>()
        };
        assert_eq!(anywhere(b"order-2"), [was_delivered, was_cancelled]);
        assert_eq!(anywhere(b"order"), []);
        assert_eq!(by_key(Some(b"other"), b"order-2", 9), []);
        for id in [delivered, cancelled] {
            assert_eq!(cancel(&mut rig, &mut Vec::new(), id), Changed::TooLate);
        }
        let never = TimerId(pending.0 + 8);
        assert_eq!(cancel(&mut rig, &mut Vec::new(), never), Changed::Unknown);
    }
    rig.close();
}

/// Delivers one message per hour, each recorded in its own history file.
fn hours(
    dir: &Path,
    options: &dyn Fn(&Path) -> Options,
    hours: std::ops::Range<i64>,
) -> Vec<TimerId> {
    let hour = |hour| {
        let mut rig = Rig::start(options(dir), ManualClock::new(NOW + hour * HOUR));
        rig.hold(hold(0, b"due")).unwrap();
        let id = deliver(&mut rig);
        rig.close();
        id
    };
    hours.map(hour).collect()
}

#[test]
fn what_is_too_old_goes_and_a_torn_file_costs_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let options = |dir: &Path| Options { history: Duration::from_hours(3), ..options(dir) };
    let ids = hours(dir.path(), &options, 0..7);
    let left = files(dir.path());
    let torn = std::fs::OpenOptions::new().write(true).open(&left[left.len() - 2]).unwrap();
    torn.set_len(torn.metadata().unwrap().len() - 1).unwrap();
    let rig = Rig::start(options(dir.path()), ManualClock::new(NOW + 7 * HOUR));
    let known: Vec<_> = ids.iter().map(|id| ended(&rig, *id).is_some()).collect();
    // The file of hour 2 ends at hour 3, so it is just within the retention at hour 6.
    assert_eq!(known, [false, false, true, true, true, false, true]);
    rig.close();
}

/// Reports no free disk space.
struct Low;

impl Fault for Low {
    fn before(&self, _: DiskOp, _: &Path) -> std::io::Result<()> {
        Ok(())
    }

    fn free(&self, _: u64) -> std::io::Result<u64> {
        Ok(0)
    }
}

#[test]
fn on_a_disk_that_runs_low_history_goes_first() {
    let dir = tempfile::tempdir().unwrap();
    let ids = hours(dir.path(), &remembering, 0..3);
    let mut low = remembering(dir.path());
    (low.min_free, low.fault) = (1, Arc::new(Low));
    let rig = Rig::start(low, ManualClock::new(NOW + 3 * HOUR));
    let identity = Identity::of(&Held { id: TimerId(8), hold: hold(0, b"") });
    rig.store.delivered(&identity);
    until("removal of the oldest file", || ended(&rig, ids[0]).is_none());
    assert!(ended(&rig, ids[1]).is_some());
    rig.close();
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
fn a_full_disk_is_not_littered_with_files() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(NoHistory::default());
    let mut full = remembering(dir.path());
    full.fault = disk.clone();
    let rig = Rig::open(full);
    let identity = Identity::of(&Held { id: TimerId(8), hold: hold(0, b"") });
    for tries in 1..=3 {
        rig.store.delivered(&identity);
        until("a write attempt", || disk.0.load(Ordering::Relaxed) >= tries);
    }
    rig.close();
    assert_eq!(files(dir.path()).len(), 1);
}
