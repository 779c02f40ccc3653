//! Compaction copies overdue messages out of old segments, so that these can be removed.

use super::far::{DAY, ROUND, until};
use super::*;

/// Fills segments with messages that complete immediately.
fn pass(rig: &mut Rig, count: usize) {
    for _ in 0..count {
        rig.hold(hold(rig.clock.wall_ms(), &[5; 3_000])).unwrap();
        let due = rig.due(1)[0];
        rig.store.complete(due);
    }
}

/// Returns a store with about 30 segments, and an overdue message that keeps the first one alive.
pub(super) fn with_straggler(dir: &Path) -> (Rig, Due) {
    let mut rig = Rig::open(options(dir));
    rig.hold(hold(NOW, b"stays")).unwrap();
    let straggler = rig.due(1)[0];
    pass(&mut rig, 120);
    assert!(rig.metrics.store_segments.get() > 20);
    (rig, straggler)
}

/// Advances time until the old segments are compacted and removed. Returns the number of filler
/// messages held meanwhile, each due a day later.
pub(super) fn let_segments_go(rig: &mut Rig) -> u64 {
    rig.clock.advance(Duration::from_secs(20 * 60));
    let mut later = 0;
    until("segment removal", || {
        rig.clock.advance(ROUND);
        rig.hold(hold(rig.clock.wall_ms() + DAY, b"later")).unwrap();
        later += 1;
        rig.metrics.store_segments.get() < 5
    });
    later
}

fn day_files(dir: &Path) -> usize {
    let found = survey(dir, Depth::Records, &mut |_, _| {}).unwrap();
    assert_eq!(found.damaged, []);
    found.slots.iter().filter(|slot| slot.start_ms <= NOW).count()
}

#[test]
fn a_straggler_is_moved_once_read_from_there_and_ends() {
    let dir = tempfile::tempdir().unwrap();
    let (mut rig, straggler) = with_straggler(dir.path());
    let later = let_segments_go(&mut rig);
    let (due, held) = rig.read(vec![straggler]).remove(0);
    assert_eq!((due, held.unwrap().hold.body), (straggler, Bytes::from_static(b"stays")));
    rig.clock.advance(Duration::from_secs(40 * 60));
    pass(&mut rig, 1);
    assert_eq!(rig.metrics.store_moved.get(), 1);
    rig.file_all_but(1);
    let files = rig.metrics.store_slot_files.get();
    rig.store.complete(straggler);
    until("removal of the slot file", || {
        rig.clock.advance(ROUND);
        pass(&mut rig, 1);
        rig.metrics.store_slot_files.get() < files
    });
    rig.close();
    assert_eq!(day_files(dir.path()), 0);
    assert_eq!(Rig::start(options(dir.path()), ManualClock::new(NOW)).recovery.pending, later);
}

#[test]
fn a_moved_straggler_comes_once_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (mut rig, straggler) = with_straggler(dir.path());
    let_segments_go(&mut rig);
    assert_eq!(rig.metrics.store_moved.get(), 1);
    let now_ms = rig.clock.wall_ms();
    rig.close();
    assert_eq!(day_files(dir.path()), 1);
    for _ in 0..2 {
        let mut rig = Rig::start(options(dir.path()), ManualClock::new(now_ms));
        let due = rig.due(1);
        assert_eq!((due.len(), due[0].lsn, due[0].due_ms), (1, straggler.lsn, NOW));
        assert_eq!(rig.read(due)[0].1.as_ref().unwrap().hold.body, "stays");
        rig.clock.advance(Duration::from_secs(60));
        rig.close();
    }
}

#[test]
fn what_ends_while_it_is_moved_stays_ended() {
    let dir = tempfile::tempdir().unwrap();
    let (mut rig, straggler) = with_straggler(dir.path());
    rig.clock.advance(Duration::from_secs(20 * 60));
    // Races with the compaction.
    rig.store.complete(straggler);
    let later = let_segments_go(&mut rig);
    let now_ms = rig.clock.wall_ms();
    rig.close();
    let rig = Rig::start(options(dir.path()), ManualClock::new(now_ms));
    assert_eq!(rig.recovery.pending, later);
    rig.close();
}

#[test]
fn segments_that_are_mostly_alive_are_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    for _ in 0..60 {
        rig.hold(hold(NOW, &[5; 3_000])).unwrap();
    }
    assert!(rig.metrics.store_segments.get() > 10);
    let stay = rig.due(60);
    let before = rig.metrics.store_checkpoints.get();
    for _ in 0..4 {
        rig.clock.advance(Duration::from_secs(10 * 60));
        rig.hold(hold(rig.clock.wall_ms() + DAY, b"later")).unwrap();
    }
    until("rounds", || {
        rig.clock.advance(ROUND);
        rig.metrics.store_checkpoints.get() > before + 3
    });
    assert_eq!((rig.metrics.store_moved.get(), stay.len()), (0, 60));
    rig.close();
}
