//! The disk formula of the capacity guide holds for skewed workloads, with smaller segments.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

use super::far::{CYCLE_INTERVAL, DAY, wait_until};
use super::keys::retry_until_ready;
use super::withdraw::change;
use super::*;

const SEGMENT_BYTES: u64 = 64 << 10;
/// The guide's 512 MiB.
const FIXED_SEGMENTS: u64 = 8;

fn allocated_bytes(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(file) if file.is_dir() => allocated_bytes(&entry.path()),
        // RocksDB reserves megabytes for its manifest, which only the real fixed part covers.
        Ok(file) => (file.blocks() * 512).min(file.len().next_multiple_of(4096)),
        Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}

fn formula(pending: &[Hold]) -> u64 {
    let size = |hold: &Hold| {
        let keys = hold.keys.split(|byte| *byte == b' ').count();
        hold.body.len() + hold.header.len() + hold.keys.len() + 40 * keys + 512
    };
    let slots: BTreeSet<_> = pending.iter().map(|hold| hold.due_ms / DAY).collect();
    let bytes = 2 * pending.iter().map(size).sum::<usize>() + slots.len() * (16 << 10);
    FIXED_SEGMENTS * SEGMENT_BYTES + bytes as u64
}

/// Holds `pending`, calls `traffic` after each message, and waits until the directory fits.
fn check(pending: Vec<Hold>, traffic: impl Fn(&mut StoreFixture, TimerId)) {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        segment_bytes: SEGMENT_BYTES,
        ..Options::new(dir.path().to_owned(), Flush::Async, 1 << 20)
    };
    let mut fixture = StoreFixture::open(options);
    retry_until_ready(|| block_on(fixture.store.current().lookup_key(None, b"none", 1)));
    let limit = allocated_bytes(&dir.path().join("keys")) + formula(&pending);
    for hold in &pending {
        let id = fixture.hold(hold.clone()).unwrap();
        traffic(&mut fixture, id);
    }
    fixture.clock.advance(Duration::from_mins(30));
    wait_until("the directory to fit the formula", || {
        fixture.clock.advance(CYCLE_INTERVAL);
        block_on(fixture.store.sync()).unwrap();
        let is_indexed = block_on(fixture.store.current().lookup_key(None, b"none", 1)).is_ok();
        let is_copied = fixture.metrics.store_slot_files.get() > 0;
        is_indexed && is_copied && allocated_bytes(dir.path()) <= limit
    });
    assert_eq!(fixture.store.pending(), pending.len() as u64);
    fixture.close();
}

fn far(count: i64, change: impl Fn(i64, &mut Hold)) -> Vec<Hold> {
    let message = |number| {
        let mut hold = hold(NOW + 3_000 * DAY, b"x");
        change(number, &mut hold);
        hold
    };
    (0..count).map(message).collect()
}

#[test]
fn one_long_lived_message_per_segment() {
    check(far(30, |_, _| {}), |fixture, _| {
        fixture.hold(hold(NOW, &[7; 60 << 10])).unwrap();
        let due = fixture.wait_due(1)[0];
        fixture.store.complete(due);
    });
}

#[test]
fn large_properties_and_many_keys_with_tiny_bodies() {
    let with_keys = |number: i64, hold: &mut Hold| {
        let keys: Vec<_> = (0..1_000).map(|key| format!("{:x}", number * 1_000 + key)).collect();
        hold.keys = keys.join(" ").into();
        hold.header = hold.keys.clone();
    };
    check(far(50, with_keys), |_, _| {});
    check(far(50, |_, hold| hold.header = vec![b'p'; 30_000].into()), |_, _| {});
}

#[test]
fn one_message_per_slot_over_years() {
    check(far(300, |number, hold| hold.due_ms -= number * 9 * DAY), |_, _| {});
}

#[test]
fn one_message_per_topic() {
    check(far(1_000, |number, hold| hold.lane.topic = format!("{number:0127}").into()), |_, _| {});
}

#[test]
fn repeated_reschedules() {
    check(far(10, |_, hold| hold.body = vec![7; 20_000].into()), |fixture, id| {
        for step in 1..=10 {
            let due_ms = NOW + 3_000 * DAY + step;
            change(fixture, &mut Vec::new(), move |store| block_on(store.reschedule(id, due_ms)));
        }
    });
}
