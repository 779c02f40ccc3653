//! A disk that fails, fills up or hangs.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};

use super::crash::snapshot;
use super::far::{DAY, MINUTE, ROUND, until};
use super::*;
use crate::disk::DiskOp;

/// While enabled, blocks one kind of operation on segment files, fails it, or both.
pub(super) struct Switch {
    op: DiskOp,
    on: AtomicBool,
    error: Option<i32>,
    /// How many more operations may proceed. Only the writer thread is blocked.
    gate: (Mutex<u32>, Condvar),
    /// Notified when the writer reaches the gate.
    blocked: Mutex<Option<std::sync::mpsc::Sender<()>>>,
}

impl Switch {
    fn failing(op: DiskOp, errno: i32) -> Arc<Self> {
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
    pub(super) fn stop_the_writer(&self) -> std::sync::mpsc::Receiver<()> {
        let (at_the_gate, blocked) = std::sync::mpsc::channel();
        *self.blocked.lock().unwrap() = Some(at_the_gate);
        self.set(true);
        blocked
    }

    pub(super) fn open_gate(&self) {
        self.let_pass(u32::MAX);
    }

    pub(super) fn let_pass(&self, operations: u32) {
        *self.gate.0.lock().unwrap() = operations;
        self.gate.1.notify_all();
    }
}

impl Fault for Switch {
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
const ENOSPC: i32 = 28;

/// Fails `op` during a hold. `is_delivered` says whether that message must still be delivered.
fn poisoned_by(op: DiskOp, goes_out: bool) {
    let dir = tempfile::tempdir().unwrap();
    let switch = Switch::failing(op, EIO);
    let mut options = options(dir.path());
    options.fault = switch.clone();
    let mut rig = Rig::open(options);
    let before = rig.hold(hold(NOW + 10, b"before")).unwrap();
    // A far message, which a poisoned store cannot copy to a slot file.
    let far_ms = NOW + 40 * DAY;
    switch.set(true);
    let failed = rig.submit(hold(far_ms, b"failed"));
    let failed = match (goes_out, failed) {
        (true, Outcome::Unconfirmed { id, why: HoldError::Poisoned(_) }) => Some(id),
        (false, Outcome::Refused(HoldError::Poisoned(_))) => None,
        (_, other) => panic!("{other:?}"),
    };
    switch.set(false);
    let after = rig.hold(hold(NOW + 10, b"after"));
    assert!(matches!(after, Err(HoldError::Poisoned(_))), "must stay poisoned: {after:?}");
    assert!(rig.store.poisoned().is_some());
    assert_eq!(rig.metrics.store_poisoned.get(), 1);

    // Accepted and unconfirmed messages are still delivered.
    let ids: Vec<_> = [Some(before), failed].into_iter().flatten().collect();
    assert_eq!(rig.store.pending(), ids.len() as u64);
    rig.clock.set_wall(far_ms);
    let dues = rig.due(ids.len());
    assert!(dues.iter().map(|due| due.lsn.0).eq(ids.iter().map(|id| id.0)), "{dues:?}");
    let bodies = rig.read(dues.clone()).into_iter().map(|(_, held)| held.unwrap().hold.body);
    assert!(bodies.eq([&b"before"[..], b"failed"].into_iter().take(ids.len())));
    dues.into_iter().for_each(|due| rig.store.complete(due));
    rig.close();

    // The same messages are pending after a restart: the injected failure lost no written data.
    let mut rig = Rig::start(super::options(dir.path()), ManualClock::new(far_ms));
    assert_eq!(rig.recovery.pending, ids.len() as u64);
    let dues = rig.due(ids.len());
    assert!(dues.iter().map(|due| due.lsn.0).eq(ids.iter().map(|id| id.0)), "{dues:?}");
    rig.close();
}

#[test]
fn a_failed_sync_poisons_and_what_it_was_for_goes_out_all_the_same() {
    poisoned_by(DiskOp::Sync, true);
}

#[test]
fn a_failed_write_poisons_and_leaves_nothing() {
    poisoned_by(DiskOp::Write, false);
}

/// Fails one timerlog write after writing the given bytes at the given offset.
struct Torn(Mutex<Option<(u64, Vec<u8>)>>);

impl Fault for Torn {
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
fn what_a_failed_write_left_does_not_come_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let rig = Rig::open(options(dir.path()));
    let before = rig.hold(hold(NOW, b"before")).unwrap();
    rig.close();
    // Get the bytes of that write from a copy of the store in which it succeeds.
    let copy = snapshot(dir.path());
    let rig = Rig::open(options(copy.path()));
    let torn = rig.hold(hold(NOW, b"torn")).unwrap();
    rig.close();
    let log = |dir: &Path| segment::log_path(&lock_and_format::dir_of(dir), segment::SegmentSeq(0));
    let [old, new] = [dir.path(), copy.path()].map(|dir| std::fs::read(log(dir)).unwrap());
    let at = old.iter().zip(&new).position(|(old, new)| old != new).unwrap();
    assert!((before.0..torn.0).contains(&(at as u64)), "{at}");

    let mut options = options(dir.path());
    options.fault = Arc::new(Torn(Mutex::new(Some((at as u64, new[at..].to_vec())))));
    let rig = Rig::open(options);
    let outcome = rig.submit(hold(NOW, b"torn"));
    assert!(matches!(outcome, Outcome::Refused(HoldError::Poisoned(_))), "{outcome:?}");
    rig.close();
    let mut rig = Rig::open(super::options(dir.path()));
    assert_eq!((rig.recovery.pending, rig.recovery.damaged), (1, 0));
    assert_eq!(rig.due(1)[0].lsn.0, before.0);
    rig.close();
}

#[test]
fn a_full_disk_refuses_and_recovers_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let switch = Switch::failing(DiskOp::Allocate, ENOSPC);
    let mut options = options(dir.path());
    options.fault = switch.clone();
    let mut rig = Rig::open(options);
    switch.set(true);
    let mut accepted = 0;
    let refusal = loop {
        match rig.hold(hold(NOW + 10, &[1; 2000])) {
            Ok(_) => accepted += 1,
            Err(err) => break err,
        }
    };
    assert!(matches!(refusal, HoldError::NoSpace(_)), "{refusal:?}");
    assert_eq!(rig.store.poisoned(), None);
    switch.set(false);
    rig.hold(hold(NOW + 10, &[1; 2000])).unwrap();
    rig.clock.set_wall(NOW + 10);
    for due in rig.due(accepted + 1) {
        rig.store.complete(due);
    }
    rig.close();
    let rig = Rig::open(super::options(dir.path()));
    assert_eq!(rig.recovery.pending, 0);
    rig.close();
}

/// Reports the given number of free bytes.
struct Room(AtomicU64);

impl Fault for Room {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free(&self, _: u64) -> io::Result<u64> {
        Ok(self.0.load(Ordering::SeqCst))
    }
}

#[test]
fn a_disk_that_runs_low_refuses_holds_and_lets_due_messages_go() {
    let dir = tempfile::tempdir().unwrap();
    let room = Arc::new(Room(AtomicU64::new(1_000)));
    let mut options = options(dir.path());
    (options.fault, options.min_free) = (room.clone(), 1_000);
    let mut rig = Rig::open(options);
    rig.hold(hold(NOW + 10, b"before")).unwrap();
    room.0.store(999, Ordering::SeqCst);
    rig.clock.advance(Duration::from_secs(1));
    let refused = rig.hold(hold(NOW + 10, b"refused")).unwrap_err();
    assert_eq!(refused, HoldError::LowSpace { free: 999, min_free: 1_000 });
    assert_eq!((rig.store.poisoned(), rig.metrics.store_free_bytes.get()), (None, 999));
    for due in rig.due(1) {
        rig.store.complete(due);
    }
    room.0.store(1_100, Ordering::SeqCst);
    rig.clock.advance(Duration::from_secs(1));
    rig.hold(hold(NOW + 60_000, b"after")).unwrap();
    rig.close();
    assert_eq!(Rig::open(super::options(dir.path())).recovery.pending, 1);
}

/// Otherwise every restart would deliver the messages again.
#[test]
fn a_full_disk_has_room_for_completions() {
    let dir = tempfile::tempdir().unwrap();
    let switch = Switch::failing(DiskOp::Allocate, ENOSPC);
    let mut options = options(dir.path());
    options.fault = switch.clone();
    let mut rig = Rig::open(options);
    // Stays pending, so no segment can be removed.
    rig.hold(hold(NOW + 1_000_000, b"far ahead")).unwrap();
    switch.set(true);
    let mut accepted = 0;
    while rig.hold(hold(NOW, b"small enough to leave no room in the segment")).is_ok() {
        accepted += 1;
    }
    let before = files(dir.path(), ".log").len();
    for due in rig.due(accepted) {
        rig.store.complete(due);
    }
    let refusal = rig.hold(hold(NOW, b"while control records have the last segment"));
    assert!(matches!(refusal, Err(HoldError::NoSpace(_))), "{refusal:?}");
    assert_eq!(rig.store.poisoned(), None);
    rig.close();
    assert_eq!(files(dir.path(), ".log").len(), before, "no segment may have been created");

    let rig = Rig::open(super::options(dir.path()));
    assert_eq!(rig.recovery.pending, 1, "{} accepted", accepted + 1);
    rig.close();
}

#[test]
fn damaged_bytes_are_an_error_and_cost_no_neighbour() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    let ids: Vec<_> = (0..3).map(|i| rig.hold(hold(NOW + i, b"x")).unwrap()).collect();
    rig.clock.set_wall(NOW + 10);
    let dues = rig.due(3);
    let path = segment::log_path(&lock_and_format::dir_of(dir.path()), segment::SegmentSeq(0));
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(b"#", ids[1].0 + 80).unwrap();
    let read = rig.read(dues);
    assert!(read[0].1.is_ok() && read[2].1.is_ok());
    match &read[1].1 {
        Err(ReadError::Damaged { file, offset, .. }) => {
            assert_eq!((file, *offset), (&path, ids[1].0));
        }
        other => panic!("{other:?}"),
    }
    rig.close();

    let rig = Rig::open(options(dir.path()));
    assert_eq!((rig.recovery.pending, rig.recovery.damaged), (2, 1));
    assert_eq!(rig.metrics.store_damaged.get(), 1);
    rig.close();
}

/// While `full` is set, fails checkpoint writes with a full disk and counts the attempts.
#[derive(Default)]
struct NoCheckpoints {
    full: AtomicBool,
    tries: AtomicU64,
}

impl Fault for NoCheckpoints {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let is_checkpoint = path.to_str().unwrap().contains("checkpoint");
        if op == DiskOp::Create && is_checkpoint && self.full.load(Ordering::SeqCst) {
            self.tries.fetch_add(1, Ordering::SeqCst);
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

#[test]
fn what_ended_while_the_disk_was_full_has_ended_when_it_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(NoCheckpoints::default());
    let mut full = options(dir.path());
    full.fault = disk.clone();
    let mut rig = Rig::open(full);
    let due_ms = NOW + 12 * MINUTE;
    let [_, _, stays] = [b"a", b"b", b"c"].map(|body| rig.hold(hold(due_ms, body)).unwrap());
    rig.file_all_but(0);
    disk.full.store(true, Ordering::SeqCst);
    rig.clock.set_wall(due_ms);
    let dues = rig.due(3);
    rig.store.complete(dues[0]);
    // These holds sync the completion and push the checkpoint position past it.
    let fill = |rig: &Rig| {
        for _ in 0..20 {
            rig.hold(hold(due_ms + 40 * DAY, &[7; 1_000])).unwrap();
        }
    };
    fill(&rig);
    let rounds = |done: &dyn Fn() -> bool| {
        until("rounds", || {
            rig.clock.advance(ROUND / 5);
            done()
        });
    };
    let void = ["slot", "idx", "done", "ends"].map(|kind| format!("far/0000009999.{kind}"));
    let void = void.map(|name| dir.path().join(name));
    void.iter()
        .for_each(|path| std::fs::write(path, b"of a file that no checkpoint names").unwrap());
    let tries = disk.tries.load(Ordering::SeqCst);
    rounds(&|| disk.tries.load(Ordering::SeqCst) > tries + 4);
    assert_eq!(void.iter().filter(|path| path.exists()).count(), 0);
    disk.full.store(false, Ordering::SeqCst);
    for last in [false, true] {
        let before = rig.metrics.store_checkpoints.get();
        rounds(&|| rig.metrics.store_checkpoints.get() > before + 1);
        if !last {
            rig.store.complete(dues[1]);
            fill(&rig);
        }
    }
    let now_ms = rig.clock.wall_ms();
    rig.close();
    let mut rig = Rig::start(options(dir.path()), ManualClock::new(now_ms));
    assert_eq!((rig.store.pending(), rig.due(1)[0].lsn.0), (41, stays.0));
    rig.close();
}
