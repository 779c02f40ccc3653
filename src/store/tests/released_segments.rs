//! A released segment stays on disk until it is recycled, so a crash brings it back. Its cancelled
//! messages must not be taken for messages in slot files.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tempfile::TempDir;

use super::crash::snapshot;
use super::far::{CYCLE_INTERVAL, DAY, wait_until};
use super::withdraw::{cancel, change};
use super::*;
use crate::disk::DiskOp;

const DUE_MS: EpochMs = NOW + 400 * DAY;
const DONE: Changed = Changed::Done { maybe_sent: false };
const FIRST_SEGMENT: &str = "timerlog/000000000000.log";
const STEP: Duration = Duration::from_secs(1);

/// Blocks the writes of slot files while the test has the lock.
#[derive(Default)]
struct SlotWriteGate {
    lock: Mutex<()>,
    is_reached: AtomicBool,
}

impl Fault for SlotWriteGate {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        if op == DiskOp::Write && path.extension().is_some_and(|kind| kind == "slot") {
            self.is_reached.store(true, Ordering::SeqCst);
            drop(self.lock.lock());
        }
        Ok(())
    }
}

fn start_at(dir: &Path, now_ms: EpochMs) -> StoreFixture {
    StoreFixture::start(options(dir), ManualClock::new(now_ms))
}

/// Returns the time at which the store was closed.
fn stop(fixture: StoreFixture) -> EpochMs {
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    now_ms
}

fn hold_five(fixture: &StoreFixture) -> [TimerId; 5] {
    [(); 5].map(|()| fixture.hold(hold(DUE_MS, b"x")).unwrap())
}

/// Cancels the middle three of five messages while a cycle copies them, and crashes before its
/// checkpoint. Returns the directory and the restarted store.
fn crash_during_a_cycle_with_cancels() -> (TempDir, StoreFixture) {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::new(SlotWriteGate::default());
    let mut fixture = StoreFixture::open(Options { fault: gate.clone(), ..options(dir.path()) });
    let ids = hold_five(&fixture);
    let closed = gate.lock.lock();
    fixture.await_writer();
    fixture.clock.advance(CYCLE_INTERVAL);
    wait_until("the cycle", || gate.is_reached.load(Ordering::SeqCst));
    for id in &ids[1..4] {
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), *id), DONE);
    }
    let crashed = snapshot(dir.path());
    drop(closed);
    let fixture = start_at(crashed.path(), stop(fixture));
    assert_eq!(fixture.recovery.pending, 2);
    (crashed, fixture)
}

fn await_release(fixture: &StoreFixture) {
    fixture.advance_until("the release", STEP, || fixture.metrics.store_segments.get() == 1);
}

/// Fills and releases the first segment, and writes another checkpoint. The second segment stays
/// less than half full, so the first is not recycled.
fn release_first_segment(fixture: &StoreFixture, dir: &Path) {
    fixture.flush_to_slots(0);
    let segment_bytes = options(dir).segment_bytes;
    let mut last = TimerId(0);
    while last.0 < segment_bytes {
        last = fixture.hold(hold(DUE_MS + DAY, &[7; 3_000])).unwrap();
    }
    fixture.flush_to_slots(0);
    await_release(fixture);
    fixture.hold(hold(DUE_MS + DAY, b"x")).unwrap();
    fixture.flush_to_slots(0);
    assert!(dir.join(FIRST_SEGMENT).exists());
}

#[test]
fn cancels_during_an_interrupted_cycle_count_once_after_a_second_crash() {
    let (dir, fixture) = crash_during_a_cycle_with_cancels();
    release_first_segment(&fixture, dir.path());
    let pending = fixture.store.pending();
    let crashed = snapshot(dir.path());

    let fixture = start_at(crashed.path(), stop(fixture));
    assert_eq!(fixture.recovery.pending, pending);
    fixture.close();
}

#[test]
fn a_message_cancelled_before_its_cycle_cannot_be_rescheduled_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let id = hold_five(&fixture)[2];
    assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), DONE);
    release_first_segment(&fixture, dir.path());
    let crashed = snapshot(dir.path());

    let mut fixture = start_at(crashed.path(), stop(fixture));
    let reschedule = move |store: &Store| block_on(store.reschedule(id, DUE_MS + 1));
    assert_ne!(change(&mut fixture, &mut Vec::new(), reschedule), DONE);
    fixture.close();
}

#[test]
fn a_count_with_cancels_that_no_slot_file_has_is_corrected() {
    let (dir, fixture) = crash_during_a_cycle_with_cancels();
    release_first_segment(&fixture, dir.path());
    let pending = fixture.store.pending();
    let segment = std::fs::read(dir.path().join(FIRST_SEGMENT)).unwrap();
    // After a crash, release 0.5.0 had this segment without a checkpoint that lists its cancels.
    let fixture = start_at(dir.path(), stop(fixture));
    let now_ms = stop(fixture);
    std::fs::write(dir.path().join(FIRST_SEGMENT), segment).unwrap();
    let fixture = start_at(dir.path(), now_ms);
    assert_eq!(fixture.recovery.pending, pending - 3);
    await_release(&fixture);

    let fixture = start_at(dir.path(), stop(fixture));
    fixture.advance_until("the correction", STEP, || fixture.store.pending() == pending);
    // The next checkpoint saves the corrected list.
    fixture.hold(hold(DUE_MS, b"x")).unwrap();
    fixture.flush_to_slots(0);
    let fixture = start_at(dir.path(), stop(fixture));
    assert_eq!(fixture.recovery.pending, pending + 1);
    fixture.close();
}
