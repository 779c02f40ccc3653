//! A disk that fails, fills up or hangs.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};

use super::crash::snapshot;
use super::far::{CYCLE_INTERVAL, DAY, MINUTE, wait_until};
use super::*;
use crate::disk::DiskOp;

/// While enabled, blocks one kind of operation on segment files, fails it, or both.
pub(super) struct FaultSwitch {
    op: DiskOp,
    on: AtomicBool,
    error: Option<i32>,
    /// How many more operations may proceed. Only the writer thread is blocked.
    gate: (Mutex<u32>, Condvar),
    /// Notified when the writer reaches the gate.
    blocked: Mutex<Option<std::sync::mpsc::Sender<()>>>,
}

impl FaultSwitch {
    pub(super) fn failing(op: DiskOp, errno: i32) -> Arc<Self> {
        Self::new(op, Some(errno), u32::MAX)
    }

    pub(super) fn blocking(op: DiskOp) -> Arc<Self> {
        Self::new(op, None, 0)
    }

    pub(super) fn blocking_and_failing(op: DiskOp) -> Arc<Self> {
        Self::new(op, Some(EIO), 0)
    }

    fn new(op: DiskOp, error: Option<i32>, pass: u32) -> Arc<Self> {
        let gate = (Mutex::new(pass), Condvar::new());
        let (on, blocked) = (AtomicBool::new(false), Mutex::default());
        Arc::new(Self { op, on, error, gate, blocked })
    }

    pub(super) fn set(&self, on: bool) {
        self.on.store(on, Ordering::SeqCst);
    }

    /// Enables the fault. The returned channel signals each time the writer reaches the gate.
    pub(super) fn block_writer(&self) -> std::sync::mpsc::Receiver<()> {
        let (sender, blocked) = std::sync::mpsc::channel();
        *self.blocked.lock().unwrap() = Some(sender);
        self.set(true);
        blocked
    }

    pub(super) fn open_gate(&self) {
        self.allow(u32::MAX);
    }

    pub(super) fn allow(&self, operations: u32) {
        *self.gate.0.lock().unwrap() = operations;
        self.gate.1.notify_all();
    }
}

impl Fault for FaultSwitch {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        if op != self.op || !self.on.load(Ordering::SeqCst) || !path.ends_with_log() {
            return Ok(());
        }
        if std::thread::current().name() == Some("store-writer") {
            if let Some(blocked) = &*self.blocked.lock().unwrap() {
                // The test may have dropped the receiver after the first signal.
                blocked.send(()).unwrap_or_default();
            }
            let pass = self.gate.0.lock().unwrap();
            let mut pass = self.gate.1.wait_while(pass, |pass| *pass == 0).unwrap();
            *pass -= u32::from(*pass < u32::MAX);
        }
        self.error.map_or(Ok(()), |errno| Err(io::Error::from_raw_os_error(errno)))
    }
}

trait EndsWithLog {
    fn ends_with_log(&self) -> bool;
}

impl EndsWithLog for Path {
    fn ends_with_log(&self) -> bool {
        self.extension().is_some_and(|extension| extension == "log")
    }
}

const EIO: i32 = 5;
pub(super) const ENOSPC: i32 = 28;

/// Fails `op` during a hold. `is_delivered` says whether that message must still be delivered.
fn poisoned_by(op: DiskOp, is_delivered: bool) {
    let dir = tempfile::tempdir().unwrap();
    let switch = FaultSwitch::failing(op, EIO);
    let mut options = options(dir.path());
    options.fault = switch.clone();
    let mut fixture = StoreFixture::open(options);
    let before = fixture.hold(hold(NOW + 10, b"before")).unwrap();
    // A far message, which a poisoned store cannot copy to a slot file.
    let far_ms = NOW + 40 * DAY;
    switch.set(true);
    let failed = fixture.submit(hold(far_ms, b"failed"));
    let failed = match (is_delivered, failed) {
        (true, Outcome::Unconfirmed { id, why: HoldError::Poisoned(_) }) => Some(id),
        (false, Outcome::Refused(HoldError::Poisoned(_))) => None,
        (_, other) => panic!("{other:?}"),
    };
    switch.set(false);
    let after = fixture.hold(hold(NOW + 10, b"after"));
    assert!(matches!(after, Err(HoldError::Poisoned(_))), "must stay poisoned: {after:?}");
    assert!(fixture.store.poisoned().is_some());
    assert_eq!(fixture.metrics.store_poisoned.get(), 1);

    // Accepted and unconfirmed messages are still delivered.
    let ids: Vec<_> = [Some(before), failed].into_iter().flatten().collect();
    assert_eq!(fixture.store.pending(), ids.len() as u64);
    fixture.clock.set_wall(far_ms);
    let dues = fixture.wait_due(ids.len());
    assert!(dues.iter().map(|due| due.lsn.0).eq(ids.iter().map(|id| id.0)), "{dues:?}");
    let bodies = fixture.read(dues.clone()).into_iter().map(|(_, held)| held.unwrap().hold.body);
    assert!(bodies.eq([&b"before"[..], b"failed"].into_iter().take(ids.len())));
    dues.into_iter().for_each(|due| fixture.store.complete(due));
    fixture.close();

    // The same messages are pending after a restart: the injected failure lost no written data.
    let mut fixture = StoreFixture::start(super::options(dir.path()), ManualClock::new(far_ms));
    assert_eq!(fixture.recovery.pending, ids.len() as u64);
    let dues = fixture.wait_due(ids.len());
    assert!(dues.iter().map(|due| due.lsn.0).eq(ids.iter().map(|id| id.0)), "{dues:?}");
    fixture.close();
}

#[test]
fn failed_sync_poisons_the_store_but_still_delivers() {
    poisoned_by(DiskOp::Sync, true);
}

#[test]
fn failed_write_poisons_the_store_and_stores_nothing() {
    poisoned_by(DiskOp::Write, false);
}

/// Fails one timerlog write after writing the given bytes at the given offset.
struct TornWrite(Mutex<Option<(u64, Vec<u8>)>>);

impl Fault for TornWrite {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let by_writer = std::thread::current().name() == Some("store-writer");
        if op != DiskOp::Write || !path.ends_with_log() || !by_writer {
            return Ok(());
        }
        let Some((at, bytes)) = self.0.lock().unwrap().take() else { return Ok(()) };
        std::fs::OpenOptions::new().write(true).open(path)?.write_all_at(&bytes, at)?;
        Err(io::Error::from_raw_os_error(EIO))
    }
}

/// A client that was told that nothing was stored must be able to resend without a duplicate.
#[test]
fn rejected_partial_write_is_not_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let before = fixture.hold(hold(NOW, b"before")).unwrap();
    fixture.close();
    // Get the bytes of that write from a copy of the store in which it succeeds.
    let copy = snapshot(dir.path());
    let fixture = StoreFixture::open(options(copy.path()));
    let torn = fixture.hold(hold(NOW, b"torn")).unwrap();
    fixture.close();
    let log = |dir: &Path| segment::log_path(&lock_and_format::dir_of(dir), segment::SegmentSeq(0));
    let [old, new] = [dir.path(), copy.path()].map(|dir| std::fs::read(log(dir)).unwrap());
    let at = old.iter().zip(&new).position(|(old, new)| old != new).unwrap();
    assert!((before.0..torn.0).contains(&(at as u64)), "{at}");

    let mut options = options(dir.path());
    options.fault = Arc::new(TornWrite(Mutex::new(Some((at as u64, new[at..].to_vec())))));
    let fixture = StoreFixture::open(options);
    let outcome = fixture.submit(hold(NOW, b"torn"));
    assert!(matches!(outcome, Outcome::Refused(HoldError::Poisoned(_))), "{outcome:?}");
    fixture.close();
    let mut fixture = StoreFixture::open(super::options(dir.path()));
    assert_eq!((fixture.recovery.pending, fixture.recovery.damaged), (1, 0));
    assert_eq!(fixture.wait_due(1)[0].lsn.0, before.0);
    fixture.close();
}

#[test]
fn full_disk_rejects_holds_and_recovers_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let switch = FaultSwitch::failing(DiskOp::Allocate, ENOSPC);
    let mut options = options(dir.path());
    options.fault = switch.clone();
    let mut fixture = StoreFixture::open(options);
    switch.set(true);
    let mut accepted = 0;
    let rejection = loop {
        match fixture.hold(hold(NOW + 10, &[1; 2000])) {
            Ok(_) => accepted += 1,
            Err(err) => break err,
        }
    };
    assert!(matches!(rejection, HoldError::NoSpace(_)), "{rejection:?}");
    assert_eq!(fixture.store.poisoned(), None);
    switch.set(false);
    fixture.hold(hold(NOW + 10, &[1; 2000])).unwrap();
    fixture.clock.set_wall(NOW + 10);
    for due in fixture.wait_due(accepted + 1) {
        fixture.store.complete(due);
    }
    fixture.close();
    let fixture = StoreFixture::open(super::options(dir.path()));
    assert_eq!(fixture.recovery.pending, 0);
    fixture.close();
}

/// Reports the given number of free bytes.
struct FakeFreeSpace(AtomicU64);

impl Fault for FakeFreeSpace {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free(&self, _: u64) -> io::Result<u64> {
        Ok(self.0.load(Ordering::SeqCst))
    }
}

#[test]
fn low_disk_space_rejects_holds_but_still_delivers() {
    let dir = tempfile::tempdir().unwrap();
    let free_space = Arc::new(FakeFreeSpace(AtomicU64::new(1_000)));
    let mut options = options(dir.path());
    (options.fault, options.min_free) = (free_space.clone(), 1_000);
    let mut fixture = StoreFixture::open(options);
    fixture.hold(hold(NOW + 10, b"before")).unwrap();
    free_space.0.store(999, Ordering::SeqCst);
    fixture.clock.advance(Duration::from_secs(1));
    let rejected = fixture.hold(hold(NOW + 10, b"refused")).unwrap_err();
    assert_eq!(rejected, HoldError::LowSpace { free: 999, min_free: 1_000 });
    assert_eq!((fixture.store.poisoned(), fixture.metrics.store_free_bytes.get()), (None, 999));
    for due in fixture.wait_due(1) {
        fixture.store.complete(due);
    }
    free_space.0.store(1_100, Ordering::SeqCst);
    fixture.clock.advance(Duration::from_secs(1));
    fixture.hold(hold(NOW + 60_000, b"after")).unwrap();
    fixture.close();
    assert_eq!(StoreFixture::open(super::options(dir.path())).recovery.pending, 1);
}

/// Otherwise every restart would deliver the messages again.
#[test]
fn completions_are_written_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let switch = FaultSwitch::failing(DiskOp::Allocate, ENOSPC);
    let mut options = options(dir.path());
    options.fault = switch.clone();
    let mut fixture = StoreFixture::open(options);
    // Stays pending, so no segment can be removed.
    fixture.hold(hold(NOW + 1_000_000, b"far ahead")).unwrap();
    switch.set(true);
    let mut accepted = 0;
    while fixture.hold(hold(NOW, b"small enough to leave no room in the segment")).is_ok() {
        accepted += 1;
    }
    let before = files(dir.path(), ".log").len();
    for due in fixture.wait_due(accepted) {
        fixture.store.complete(due);
    }
    let rejection = fixture.hold(hold(NOW, b"while control records have the last segment"));
    assert!(matches!(rejection, Err(HoldError::NoSpace(_))), "{rejection:?}");
    assert_eq!(fixture.store.poisoned(), None);
    fixture.close();
    assert_eq!(files(dir.path(), ".log").len(), before, "no segment may have been created");

    let fixture = StoreFixture::open(super::options(dir.path()));
    assert_eq!(fixture.recovery.pending, 1, "{} accepted", accepted + 1);
    fixture.close();
}

#[test]
fn corrupt_record_does_not_affect_its_neighbors() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let ids: Vec<_> = (0..3).map(|i| fixture.hold(hold(NOW + i, b"x")).unwrap()).collect();
    fixture.clock.set_wall(NOW + 10);
    let dues = fixture.wait_due(3);
    let path = segment::log_path(&lock_and_format::dir_of(dir.path()), segment::SegmentSeq(0));
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(b"#", ids[1].0 + 80).unwrap();
    let read = fixture.read(dues);
    assert!(read[0].1.is_ok() && read[2].1.is_ok());
    match &read[1].1 {
        Err(ReadError::Damaged { file, offset, .. }) => {
            assert_eq!((file, *offset), (&path, ids[1].0));
        }
        other => panic!("{other:?}"),
    }
    fixture.close();

    let fixture = StoreFixture::open(options(dir.path()));
    assert_eq!((fixture.recovery.pending, fixture.recovery.damaged), (2, 1));
    assert_eq!(fixture.metrics.store_damaged.get(), 1);
    fixture.close();
}

/// While `full` is set, fails checkpoint writes with a full disk and counts the attempts.
#[derive(Default)]
struct NoCheckpoints {
    full: AtomicBool,
    attempts: AtomicU64,
}

impl Fault for NoCheckpoints {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let is_checkpoint = path.to_str().unwrap().contains("checkpoint");
        if op == DiskOp::Create && is_checkpoint && self.full.load(Ordering::SeqCst) {
            self.attempts.fetch_add(1, Ordering::SeqCst);
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

#[test]
fn completions_survive_checkpoints_failing_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(NoCheckpoints::default());
    let mut full = options(dir.path());
    full.fault = disk.clone();
    let mut fixture = StoreFixture::open(full);
    let due_ms = NOW + 12 * MINUTE;
    let [_, _, pending] = [b"a", b"b", b"c"].map(|body| fixture.hold(hold(due_ms, body)).unwrap());
    fixture.flush_to_slots(0);
    disk.full.store(true, Ordering::SeqCst);
    fixture.clock.set_wall(due_ms);
    let dues = fixture.wait_due(3);
    fixture.store.complete(dues[0]);
    // These holds sync the completion and push the checkpoint position past it.
    let fill = |fixture: &StoreFixture| {
        for _ in 0..20 {
            fixture.hold(hold(due_ms + 40 * DAY, &[7; 1_000])).unwrap();
        }
    };
    fill(&fixture);
    let cycles = |done: &dyn Fn() -> bool| {
        fixture.advance_until("cycles", CYCLE_INTERVAL / 5, done);
    };
    let orphans = ["slot", "idx", "done", "ends"].map(|kind| format!("far/0000009999.{kind}"));
    let orphans = orphans.map(|name| dir.path().join(name));
    orphans
        .iter()
        .for_each(|path| std::fs::write(path, b"of a file that no checkpoint names").unwrap());
    let attempts = disk.attempts.load(Ordering::SeqCst);
    cycles(&|| disk.attempts.load(Ordering::SeqCst) > attempts + 4);
    assert_eq!(orphans.iter().filter(|path| path.exists()).count(), 0);
    disk.full.store(false, Ordering::SeqCst);
    for last in [false, true] {
        let before = fixture.metrics.store_checkpoints.get();
        cycles(&|| fixture.metrics.store_checkpoints.get() > before + 1);
        if !last {
            fixture.store.complete(dues[1]);
            fill(&fixture);
        }
    }
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
    assert_eq!((fixture.store.pending(), fixture.wait_due(1)[0].lsn.0), (41, pending.0));
    fixture.close();
}

#[test]
fn a_failed_store_loads_its_slot_files_on_time_without_writing() {
    let dir = tempfile::tempdir().unwrap();
    let fault = FaultSwitch::failing(DiskOp::Sync, EIO);
    let mut fixture = StoreFixture::open(Options { fault: fault.clone(), ..options(dir.path()) });
    let mut due_times = vec![NOW + 30 * MINUTE, NOW + 2 * DAY, NOW + 20 * DAY];
    for due_ms in &due_times {
        fixture.hold(hold(*due_ms, b"in a slot file")).unwrap();
    }
    fixture.flush_to_slots(0);
    // This one is only in the timerlog.
    due_times.push(NOW + 21 * DAY);
    fixture.hold(hold(NOW + 21 * DAY, b"not copied")).unwrap();
    fault.set(true);
    fixture.hold(hold(NOW + 99 * DAY, b"unconfirmed")).unwrap_err();
    wait_until("the failure", || fixture.store.poisoned().is_some());
    let far_files = || {
        let entries = std::fs::read_dir(dir.path().join("far")).unwrap().flatten();
        entries.map(|it| it.file_name()).collect::<std::collections::BTreeSet<_>>()
    };
    let before = far_files();
    for due_ms in due_times {
        fixture.clock.set_wall(due_ms - 1);
        assert_eq!(fixture.poll_due(), []);
        fixture.clock.set_wall(due_ms);
        let mut dues = Vec::new();
        wait_until("the message", || {
            dues.extend(fixture.poll_due());
            !dues.is_empty()
        });
        let read = fixture.read(dues).into_iter().map(|(_, held)| held.unwrap().hold.due_ms);
        assert_eq!(read.collect::<Vec<_>>(), [due_ms]);
    }
    assert_eq!(far_files(), before);
    fixture.close();
}
