//! Far messages are copied to slot files and released on time, across restarts and clock steps.

use std::time::Instant;

use super::*;
use crate::store::level::Boundaries;

pub(super) const MINUTE: i64 = 60_000;
pub(super) const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;
/// The maximum delay before the far thread starts a round.
pub(super) const ROUND: Duration = Duration::from_secs(15);
const PATIENCE: Duration = Duration::from_secs(20);

/// Spins until another thread makes `done` true. Does not advance the manual clock.
#[expect(clippy::disallowed_methods, reason = "the timeout needs real time")]
pub(super) fn until(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < PATIENCE, "timed out after {PATIENCE:?} waiting for {what}");
        std::thread::yield_now();
    }
}

fn far_files(dir: &Path, suffix: &str) -> usize {
    let entries = std::fs::read_dir(crate::store::far::dir_of(dir)).unwrap();
    entries
        .filter(|entry| entry.as_ref().unwrap().path().to_str().unwrap().ends_with(suffix))
        .count()
}

impl Rig {
    /// Waits until the writer has passed all acknowledged holds to the wheel or the far levels.
    pub(super) fn await_writer(&self) {
        self.store.shared.queue.move_boundaries(Boundaries::at(self.clock.wall_ms()));
    }

    /// Triggers a round and waits until at most `near` messages remain in memory.
    pub(super) fn file_all_but(&self, near: i64) {
        self.await_writer();
        self.clock.advance(ROUND);
        until("a round", || self.metrics.store_near.get() <= near);
    }
}

#[test]
fn each_level_brings_its_messages_back_to_the_millisecond() {
    for (delay, slot_files) in [(11 * MINUTE, 1), (30 * HOUR, 1), (20 * DAY, 1), (400 * DAY, 1)] {
        let dir = tempfile::tempdir().unwrap();
        let mut rig = Rig::open(options(dir.path()));
        let wanted = hold(NOW + delay, &[3; 5000]);
        let id = rig.hold(wanted.clone()).unwrap();
        rig.file_all_but(0);
        assert_eq!((rig.store.pending(), rig.metrics.store_slot_files.get()), (1, slot_files));
        rig.clock.set_wall(NOW + delay - 1);
        until("the message to be loaded", || rig.metrics.store_near.get() == 1);
        assert_eq!(rig.has_come(), []);
        rig.clock.set_wall(NOW + delay);
        let due = rig.due(1)[0];
        assert_eq!((due.due_ms, due.lsn.0), (NOW + delay, id.0));
        let (_, held) = rig.read(vec![due]).remove(0);
        assert_eq!(held.unwrap(), Held { id, hold: wanted });
        rig.store.complete(due);
        until("the completion", || {
            rig.clock.advance(Duration::from_millis(5));
            rig.store.pending() == 0
        });
        until("removal of the slot file", || {
            rig.clock.advance(ROUND);
            far_files(dir.path(), ".slot") == 0
        });
        rig.close();
        assert_eq!(Rig::open(options(dir.path())).recovery.pending, 0);
    }
}

#[test]
fn what_fell_due_meanwhile_leaves_in_order_whatever_level_it_was_on() {
    for delay in [12 * MINUTE, 30 * HOUR, 20 * DAY] {
        let dir = tempfile::tempdir().unwrap();
        let rig = Rig::open(options(dir.path()));
        let far = rig.hold(hold(NOW + delay, b"first")).unwrap();
        rig.file_all_but(0);
        rig.close();
        let rig = Rig::start(options(dir.path()), ManualClock::new(NOW + delay - MINUTE));
        let near = rig.hold(hold(NOW + delay + 1, b"second")).unwrap();
        rig.close();
        let mut rig = Rig::start(options(dir.path()), ManualClock::new(NOW + delay + DAY));
        let order: Vec<_> = rig.due(2).iter().map(|due| due.lsn.0).collect();
        assert_eq!(order, [far.0, near.0], "{delay}");
        rig.close();
    }
}

#[test]
fn memory_is_for_near_messages_again_once_the_clock_is_set_right() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(options(dir.path()), ManualClock::new(NOW + 3 * DAY));
    let mut came = Vec::new();
    rig.clock.set_wall(NOW);
    let mut held = 0;
    until("a slot file", || {
        rig.hold(hold(NOW + DAY, b"x")).unwrap();
        held += 1;
        rig.clock.advance(ROUND);
        rig.metrics.store_slot_files.get() > 0
    });
    rig.clock.set_wall(NOW + DAY - 1);
    take_due(&mut rig, &mut came);
    rig.clock.set_wall(NOW + DAY);
    until("all messages", || {
        take_due(&mut rig, &mut came);
        came.len() == held
    });
    rig.close();
}

/// Holds messages on every level, optionally waits for slot files, and returns the due times.
fn hold_on_all_levels(rig: &Rig, filed: bool) -> Vec<EpochMs> {
    let delays = [500, 7 * MINUTE, 12 * MINUTE, 3 * HOUR, 30 * HOUR, 20 * DAY, 400 * DAY];
    let dues: Vec<_> = delays.map(|delay| rig.clock.wall_ms() + delay).into();
    for due_ms in &dues {
        rig.hold(hold(*due_ms, b"x")).unwrap();
    }
    if filed {
        rig.await_writer();
        rig.clock.advance(ROUND);
        until("files", || rig.metrics.store_slot_files.get() > 0);
    }
    dues
}

/// Completes the released messages and asserts that none is early.
fn take_due(rig: &mut Rig, came: &mut Vec<EpochMs>) {
    for due in rig.has_come() {
        assert!(due.due_ms <= rig.clock.wall_ms(), "{due:?} is early");
        came.push(due.due_ms);
        rig.store.complete(due);
    }
}

#[test]
fn whatever_the_clock_does_none_is_early_lost_or_twice() {
    const YEARS: i64 = 5 * 365 * DAY;
    for (start, steps) in [
        (NOW, &[-HOUR][..]),
        (NOW, &[YEARS]),
        (NOW, &[YEARS, -YEARS]),
        (NOW, &[-HOUR, 30 * HOUR, -20 * DAY]),
        (0, &[NOW]),
        (NOW + 10 * YEARS, &[-10 * YEARS]),
    ] {
        for filed in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let mut rig = Rig::start(options(dir.path()), ManualClock::new(start));
            let mut dues = hold_on_all_levels(&rig, filed);
            let mut came = Vec::new();
            for step in steps {
                take_due(&mut rig, &mut came);
                rig.clock.set_wall(rig.clock.wall_ms() + step);
                dues.extend(hold_on_all_levels(&rig, false));
            }
            dues.sort_unstable();
            for (i, due_ms) in dues.iter().enumerate() {
                rig.clock.set_wall(rig.clock.wall_ms().max(*due_ms));
                until("the due messages", || {
                    take_due(&mut rig, &mut came);
                    came.len() > i
                });
            }
            came.sort_unstable();
            assert_eq!(came, dues, "{start} {steps:?} {filed}");
            rig.close();
            let rig = Rig::start(options(dir.path()), ManualClock::new(start));
            assert_eq!(rig.recovery.pending, 0, "{start} {steps:?} {filed}");
            rig.close();
        }
    }
}

/// Covers due times around each boundary and several slots ahead, with restarts in between.
#[test]
fn at_the_edges_of_the_levels_each_comes_once_at_its_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    let at = Boundaries::at(NOW);
    let edges = [at.near, NOW + 24 * HOUR, NOW + 25 * HOUR, at.days, at.days + DAY];
    let turns =
        [10 * MINUTE, HOUR, DAY].map(|width| [1, 2, 10].map(|turns| at.near + turns * width));
    let mut dues: Vec<_> = edges.into_iter().chain(turns.into_iter().flatten()).collect();
    // Also test the start of the hour that contains each of these times.
    dues.extend(dues.clone().iter().map(|due_ms| due_ms - due_ms.rem_euclid(HOUR)));
    dues = dues.iter().flat_map(|due_ms| [due_ms - 1, *due_ms, due_ms + 1]).collect();
    dues.retain(|due_ms| *due_ms > NOW);
    dues.sort_unstable();
    dues.dedup();
    for due_ms in dues.iter().rev() {
        rig.hold(hold(*due_ms, b"x")).unwrap();
    }
    let mut came = Vec::new();
    for (i, due_ms) in dues.iter().enumerate() {
        if i % 20 == 10 {
            let now_ms = rig.clock.wall_ms();
            rig.close();
            rig = Rig::start(options(dir.path()), ManualClock::new(now_ms));
        }
        rig.clock.set_wall(*due_ms);
        until("the due messages", || {
            take_due(&mut rig, &mut came);
            came.len() > i
        });
        assert_eq!(came.last(), Some(due_ms));
    }
    rig.close();
    assert_eq!(came, dues);
}
