//! Compaction copies overdue messages out of old segments, so that these can be removed.

use std::fs;
use std::path::PathBuf;

use memchr::memmem;

use super::far::{CYCLE_INTERVAL, DAY, wait_until};
use super::*;

/// Fills segments with messages that complete immediately.
fn hold_and_complete(fixture: &mut StoreFixture, count: usize) {
    for _ in 0..count {
        fixture.hold(hold(fixture.clock.wall_ms(), &[5; 3_000])).unwrap();
        let due = fixture.wait_due(1)[0];
        fixture.store.complete(due);
    }
}

/// Returns a store with about 30 segments, and an overdue message that keeps the first one alive.
pub(super) fn with_straggler(dir: &Path) -> (StoreFixture, Due) {
    let mut fixture = StoreFixture::open(options(dir));
    fixture.hold(hold(NOW, b"stays")).unwrap();
    let straggler = fixture.wait_due(1)[0];
    hold_and_complete(&mut fixture, 120);
    assert!(fixture.metrics.store_segments.get() > 20);
    (fixture, straggler)
}

/// Advances time until the old segments are compacted and removed. Returns the number of filler
/// messages held meanwhile, each due a day later.
pub(super) fn wait_for_compaction(fixture: &mut StoreFixture) -> u64 {
    fixture.clock.advance(Duration::from_secs(20 * 60));
    let mut fillers = 0;
    wait_until("segment removal", || {
        fixture.clock.advance(CYCLE_INTERVAL);
        fixture.hold(hold(fixture.clock.wall_ms() + DAY, b"later")).unwrap();
        fillers += 1;
        fixture.metrics.store_segments.get() < 5
    });
    fillers
}

fn day_files(dir: &Path) -> usize {
    let found = survey(dir, Depth::Records, &mut |_, _| {}).unwrap();
    assert_eq!(found.damaged, []);
    found.slots.iter().filter(|slot| slot.start_ms <= NOW).count()
}

fn slot_file_with(dir: &Path, body: &[u8]) -> PathBuf {
    let entries = fs::read_dir(dir.join("far")).unwrap();
    let has_body = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap_or_default();
        path.extension().is_some_and(|it| it == "slot") && memmem::find(&bytes, body).is_some()
    };
    entries.map(|entry| entry.unwrap().path()).find(has_body).unwrap()
}

#[test]
fn straggler_is_compacted_once_and_stays_readable() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, straggler) = with_straggler(dir.path());
    let fillers = wait_for_compaction(&mut fixture);
    let (due, held) = fixture.read(vec![straggler]).remove(0);
    assert_eq!((due, held.unwrap().hold.body), (straggler, Bytes::from_static(b"stays")));
    fixture.clock.advance(Duration::from_secs(40 * 60));
    hold_and_complete(&mut fixture, 1);
    assert_eq!(fixture.metrics.store_moved.get(), 1);
    fixture.flush_to_slots(1);
    // The number of slot files also changes when the fillers' day is split into hours.
    let file = slot_file_with(dir.path(), b"stays");
    fixture.store.complete(straggler);
    wait_until("removal of the slot file", || {
        fixture.clock.advance(CYCLE_INTERVAL);
        hold_and_complete(&mut fixture, 1);
        !file.exists()
    });
    fixture.close();
    assert_eq!(day_files(dir.path()), 0);
    assert_eq!(
        StoreFixture::start(options(dir.path()), ManualClock::new(NOW)).recovery.pending,
        fillers
    );
}

#[test]
fn compacted_message_is_released_once_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, straggler) = with_straggler(dir.path());
    wait_for_compaction(&mut fixture);
    assert_eq!(fixture.metrics.store_moved.get(), 1);
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    assert_eq!(day_files(dir.path()), 1);
    for _ in 0..2 {
        let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
        let due = fixture.wait_due(1);
        assert_eq!((due.len(), due[0].lsn, due[0].due_ms), (1, straggler.lsn, NOW));
        assert_eq!(fixture.read(due)[0].1.as_ref().unwrap().hold.body, "stays");
        fixture.clock.advance(Duration::from_secs(60));
        fixture.close();
    }
}

#[test]
fn completion_during_compaction_is_not_lost() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, straggler) = with_straggler(dir.path());
    fixture.clock.advance(Duration::from_secs(20 * 60));
    // Races with the compaction.
    fixture.store.complete(straggler);
    let fillers = wait_for_compaction(&mut fixture);
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
    assert_eq!(fixture.recovery.pending, fillers);
    fixture.close();
}

#[test]
fn mostly_live_segments_are_not_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    for _ in 0..60 {
        fixture.hold(hold(NOW, &[5; 3_000])).unwrap();
    }
    assert!(fixture.metrics.store_segments.get() > 10);
    let pending = fixture.wait_due(60);
    let before = fixture.metrics.store_checkpoints.get();
    for _ in 0..4 {
        fixture.clock.advance(Duration::from_secs(10 * 60));
        fixture.hold(hold(fixture.clock.wall_ms() + DAY, b"later")).unwrap();
    }
    fixture.advance_until("cycles", CYCLE_INTERVAL, || {
        fixture.metrics.store_checkpoints.get() > before + 3
    });
    assert_eq!((fixture.metrics.store_moved.get(), pending.len()), (0, 60));
    fixture.close();
}

#[test]
fn compaction_does_not_revive_a_message_that_was_cancelled_before_its_copy() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, _) = with_straggler(dir.path());
    let [_, id, _] = [(); 3].map(|()| fixture.hold(hold(NOW + DAY, b"x")).unwrap());
    withdraw::cancel(&mut fixture, &mut Vec::new(), id);
    hold_and_complete(&mut fixture, 10);
    fixture.await_writer();
    fixture.clock.advance(Duration::from_secs(20 * 60));
    wait_until("the compaction", || fixture.metrics.store_moved.get() > 0);
    assert_eq!(withdraw::cancel(&mut fixture, &mut Vec::new(), id), Changed::TooLate);
    fixture.close();
}
