//! Measures all bytes written per message from acceptance to completion: the record, its copies,
//! indexes, completions and checkpoints.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use super::far::{CYCLE_INTERVAL, DAY, MINUTE, wait_until};
use super::*;
use crate::disk::DiskOp;
use crate::store::log::segment_allocator::ZERO_FILL_STEP_BYTES;

/// The messages accepted between two far cycles at 1,000 per second.
const COUNT: usize = 15_000;

/// Sums the bytes written, by directory and file type.
#[derive(Default)]
struct WriteCounter(Mutex<BTreeMap<String, u64>>);

impl Fault for WriteCounter {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn writes(&self, path: &Path, bytes: u64) {
        let (dir, file) = (path.parent().unwrap(), path.file_name().unwrap().to_str().unwrap());
        let dir = dir.file_name().unwrap().to_str().unwrap();
        let kind = file.trim_start_matches(|c: char| c.is_ascii_digit());
        // Only a growing log fills segments with zeros.
        if kind == ".log" && bytes == ZERO_FILL_STEP_BYTES {
            return;
        }
        *self.0.lock().unwrap().entry(format!("{dir} {kind}")).or_default() += bytes;
    }
}

/// Completes the released messages and returns their number.
fn complete_due(fixture: &mut StoreFixture) -> usize {
    let dues = fixture.poll_due();
    let count = dues.len();
    for due in dues {
        let id = TimerId(due.lsn.0);
        fixture.store.delivered(&Identity::of(&Held { id, hold: hold(0, b"") }));
        fixture.store.complete(due);
    }
    count
}

/// Returns the ratio of bytes written to record bytes, for 1 KiB messages due after `delay`.
fn write_amplification(delay: i64) -> f64 {
    let dir = tempfile::tempdir().unwrap();
    let counter = Arc::new(WriteCounter::default());
    let mut options = Options::new(dir.path().to_path_buf(), Flush::Async, 128 << 20);
    // 1/16 of the default size, so that several segments are sealed and indexed.
    options.segment_bytes = 4 << 20;
    options.history = Duration::from_hours(72);
    options.fault = counter.clone();
    let mut fixture = StoreFixture::open(options);
    let (mut records, mut completed) = (0, 0);
    for _ in 0..COUNT {
        // One message per millisecond, each in its own commit.
        fixture.clock.advance(Duration::from_millis(1));
        let hold = hold(fixture.clock.wall_ms() + delay, &[7; 1_024]);
        records += record::hold_len(&hold).unwrap();
        fixture.hold(hold).unwrap();
        completed += complete_due(&mut fixture);
    }
    let last = fixture.clock.wall_ms() + delay;
    if delay > 8 * DAY {
        fixture.flush_to_slots(0);
        // First the day file is split, then the hour file is sealed.
        for before in [8 * DAY, 5 * MINUTE] {
            let checkpoints = fixture.metrics.store_checkpoints.get();
            fixture.clock.set_wall(NOW + delay - before);
            wait_until("a cycle", || fixture.metrics.store_checkpoints.get() > checkpoints);
        }
    }
    fixture.clock.set_wall(last);
    wait_until("all messages", || {
        completed += complete_due(&mut fixture);
        completed == COUNT
    });
    fixture.advance_until("an empty store", CYCLE_INTERVAL, || {
        fixture.store.pending() == 0 && fixture.metrics.store_slot_files.get() == 0
    });
    fixture.close();
    let written = counter.0.lock().unwrap();
    let share = |bytes: u64| bytes as f64 / records as f64;
    for (kind, bytes) in &*written {
        println!("{kind}: {:.3}", share(*bytes));
    }
    let all = share(written.values().sum());
    println!("all: {all:.3}");
    all
}

#[test]
fn near_messages_are_written_once_and_day_level_three_times() {
    // 300 ms with these segments corresponds to 5 s with the default size.
    let (short, long) = (write_amplification(300), write_amplification(365 * DAY));
    assert!((1.0..1.2).contains(&short), "{short}");
    assert!((3.0..3.35).contains(&long), "{long}");
}
