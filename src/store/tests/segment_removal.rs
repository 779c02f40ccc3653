//! Slow removal of finished segments does not block holds, and finished segments are recycled.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Condvar, Mutex};

use super::far::until;
use super::*;
use crate::disk::DiskOp;

/// Blocks each segment removal until the test allows it.
struct SlowToRemove {
    allowed: Mutex<usize>,
    changed: Condvar,
    /// Notified before each segment removal.
    asked: Mutex<Sender<()>>,
}

impl SlowToRemove {
    fn new() -> (Arc<Self>, Receiver<()>) {
        let (asked, asks) = channel();
        let (allowed, changed) = (Mutex::default(), Condvar::new());
        (Arc::new(Self { allowed, changed, asked: Mutex::new(asked) }), asks)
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
            self.asked.lock().unwrap().send(()).unwrap();
            let allowed = self.allowed.lock().unwrap();
            *self.changed.wait_while(allowed, |allowed| *allowed == 0).unwrap() -= 1;
        }
        Ok(())
    }
}

#[test]
fn messages_are_accepted_while_many_segments_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, asks) = SlowToRemove::new();
    let mut options = options(dir.path());
    options.fault = disk.clone();
    let mut rig = Rig::open(options);
    let fill = |rig: &Rig, segments: usize| {
        // Fifteen of these fill a segment.
        for _ in 0..15 * segments {
            rig.hold(hold(NOW, &[7; 800])).unwrap();
        }
    };
    fill(&rig, 30);
    for due in rig.due(15 * 30) {
        rig.store.complete(due);
    }
    // The sync of the next hold then releases all segments at once.
    until("all completions", || {
        rig.clock.advance(Duration::from_millis(5));
        rig.store.pending() == 0
    });
    rig.hold(hold(NOW, b"")).unwrap();
    asks.recv().unwrap();
    let finished = files(dir.path(), ".log").len();
    for _ in 0..10 {
        // One segment is removed and another is recycled.
        disk.allow(1);
        fill(&rig, 1);
    }
    assert!(files(dir.path(), ".log").len() >= finished - 12, "holds waited for the removals");
    disk.allow(usize::MAX);
    rig.close();
    assert!(files(dir.path(), ".log").len() < 20);
}

/// Counts the segments that are newly allocated instead of recycled.
#[derive(Default)]
struct Made(AtomicU64);

impl Fault for Made {
    fn before(&self, op: DiskOp, _: &Path) -> io::Result<()> {
        self.0.fetch_add(u64::from(op == DiskOp::Allocate), Ordering::Relaxed);
        Ok(())
    }
}

#[test]
fn a_log_that_empties_as_fast_as_it_fills_needs_no_new_files() {
    for (pause, most) in [(Duration::ZERO, 10), (Duration::from_secs(8), 3)] {
        let made = made_for_40_segments(pause);
        assert!(made <= most, "{made} allocations at one message per {pause:?}");
    }
}

fn made_for_40_segments(pause: Duration) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let made = Arc::new(Made::default());
    let mut options = options(dir.path());
    options.fault = made.clone();
    let mut rig = Rig::open(options);
    for _ in 0..15 * 40 {
        rig.hold(hold(NOW, &[7; 800])).unwrap();
        for due in rig.due(1) {
            rig.store.complete(due);
        }
        rig.clock.advance(pause);
    }
    rig.close();
    made.0.load(Ordering::Relaxed)
}
