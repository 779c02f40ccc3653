//! Slow removal of finished segments does not block holds, and finished segments are recycled.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Condvar, Mutex};

use super::*;
use crate::disk::DiskOp;

/// Blocks each segment removal until the test allows it.
struct SlowToRemove {
    allowed: Mutex<usize>,
    changed: Condvar,
    /// Notified before each segment removal.
    notify: Mutex<Sender<()>>,
}

impl SlowToRemove {
    fn new() -> (Arc<Self>, Receiver<()>) {
        let (notify, removals) = channel();
        let (allowed, changed) = (Mutex::default(), Condvar::new());
        (Arc::new(Self { allowed, changed, notify: Mutex::new(notify) }), removals)
    }

    fn allow(&self, count: usize) {
        *self.allowed.lock().unwrap() = count;
        self.changed.notify_all();
    }
}

impl Fault for SlowToRemove {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        // Creating a segment first unlinks its path, which does not exist. Ignore that.
        let is_segment = path.extension().is_some_and(|kind| kind == "log") && path.exists();
        if op == DiskOp::Unlink && is_segment {
            self.notify.lock().unwrap().send(()).unwrap();
            let allowed = self.allowed.lock().unwrap();
            *self.changed.wait_while(allowed, |allowed| *allowed == 0).unwrap() -= 1;
        }
        Ok(())
    }
}

#[test]
fn messages_are_accepted_while_many_segments_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, removals) = SlowToRemove::new();
    let mut options = options(dir.path());
    options.fault = disk.clone();
    let mut fixture = StoreFixture::open(options);
    let fill = |fixture: &StoreFixture, segments: usize| {
        // Fifteen of these fill a segment.
        for _ in 0..15 * segments {
            fixture.hold(hold(NOW, &[7; 800])).unwrap();
        }
    };
    fill(&fixture, 30);
    for due in fixture.wait_due(15 * 30) {
        fixture.store.complete(due);
    }
    // The sync of the next hold then releases all segments at once.
    fixture.advance_until("all completions", Duration::from_millis(5), || {
        fixture.store.pending() == 0
    });
    fixture.hold(hold(NOW, b"")).unwrap();
    removals.recv().unwrap();
    let finished = files(dir.path(), ".log").len();
    for _ in 0..10 {
        // One segment is removed and another is recycled.
        disk.allow(1);
        fill(&fixture, 1);
    }
    assert!(files(dir.path(), ".log").len() >= finished - 12, "holds waited for the removals");
    disk.allow(usize::MAX);
    fixture.close();
    assert!(files(dir.path(), ".log").len() < 20);
}

/// Counts the segments that are newly allocated instead of recycled.
#[derive(Default)]
struct AllocationCounter(AtomicU64);

impl Fault for AllocationCounter {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let is_segment = path.extension().is_some_and(|kind| kind == "log");
        self.0.fetch_add(u64::from(op == DiskOp::Allocate && is_segment), Ordering::Relaxed);
        Ok(())
    }
}

#[test]
fn steady_load_recycles_segments() {
    for (pause, max) in [(Duration::ZERO, 10), (Duration::from_secs(8), 3)] {
        let allocations = allocations_for_40_segments(pause);
        assert!(allocations <= max, "{allocations} allocations at one message per {pause:?}");
    }
}

fn allocations_for_40_segments(pause: Duration) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let allocations = Arc::new(AllocationCounter::default());
    let mut options = options(dir.path());
    options.fault = allocations.clone();
    let mut fixture = StoreFixture::open(options);
    for _ in 0..15 * 40 {
        fixture.hold(hold(NOW, &[7; 800])).unwrap();
        for due in fixture.wait_due(1) {
            fixture.store.complete(due);
        }
        fixture.clock.advance(pause);
    }
    fixture.close();
    allocations.0.load(Ordering::Relaxed)
}
