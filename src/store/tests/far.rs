//! Far messages are copied to slot files and released on time, across restarts and clock steps.

use std::time::Instant;

use super::*;
use crate::store::level::Boundaries;

pub(super) const MINUTE: i64 = 60_000;
pub(super) const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;
/// The maximum delay before the far thread starts a cycle.
pub(super) const CYCLE_INTERVAL: Duration = Duration::from_secs(15);
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Polls until another thread makes `done` true. Does not advance the manual clock.
#[expect(clippy::disallowed_methods, reason = "the timeout needs real time")]
pub(super) fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(
            started.elapsed() < WAIT_TIMEOUT,
            "timed out after {WAIT_TIMEOUT:?} waiting for {what}"
        );
        // Spinning would starve the store's low-priority threads on a busy machine.
        std::thread::park_timeout(POLL_INTERVAL);
    }
}

fn far_files(dir: &Path, suffix: &str) -> usize {
    let entries = std::fs::read_dir(dir.join("far")).unwrap();
    entries
        .filter(|entry| entry.as_ref().unwrap().path().to_str().unwrap().ends_with(suffix))
        .count()
}

impl StoreFixture {
    /// Waits until the writer has passed all acknowledged holds to the wheel or the far levels.
    pub(super) fn await_writer(&self) {
        self.store.shared.queue.move_boundaries(Boundaries::at(self.clock.wall_ms()));
    }

    pub(super) fn is_far_thread_idle(&self) -> bool {
        self.clock.is_asleep("store-far")
    }

    /// Waits until the far thread has run all jobs that are due.
    pub(super) fn await_far_thread(&self) {
        wait_until("the far thread", || self.is_far_thread_idle());
    }

    /// Advances the clock in steps until `done` is true. The clock waits for the far thread, so that
    /// a slow machine does not make messages due.
    pub(super) fn advance_until(&self, what: &str, step: Duration, mut done: impl FnMut() -> bool) {
        wait_until(what, || {
            if self.is_far_thread_idle() {
                self.clock.advance(step);
            }
            done()
        });
    }

    /// Triggers a cycle and waits until at most `max_near` messages remain in memory.
    pub(super) fn flush_to_slots(&self, max_near: i64) {
        self.await_writer();
        self.clock.advance(CYCLE_INTERVAL);
        wait_until("a cycle", || self.metrics.store_near.get() <= max_near);
        self.await_far_thread();
    }
}

#[test]
fn updates_for_many_slots_wait_longer_while_they_keep_arriving() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let hold_and_wait = |days: std::ops::Range<i64>, seconds| {
        fixture.await_far_thread();
        for day in days {
            fixture.hold(hold(NOW + day * DAY, b"x")).unwrap();
        }
        fixture.await_writer();
        fixture.clock.advance(Duration::from_secs(seconds));
        fixture.await_far_thread();
        far_files(dir.path(), ".slot")
    };
    assert_eq!([(); 4].map(|()| hold_and_wait(10..90, 10)), [0, 0, 0, 80]);
    assert_eq!(hold_and_wait(90..170, 15), 160);
    fixture.close();
}

#[test]
fn every_level_releases_at_the_exact_due_time() {
    for (delay, slot_files) in [(11 * MINUTE, 1), (30 * HOUR, 1), (20 * DAY, 1), (400 * DAY, 1)] {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = StoreFixture::open(options(dir.path()));
        let expected = hold(NOW + delay, &[3; 5000]);
        let id = fixture.hold(expected.clone()).unwrap();
        fixture.flush_to_slots(0);
        assert_eq!(
            (fixture.store.pending(), fixture.metrics.store_slot_files.get()),
            (1, slot_files)
        );
        fixture.clock.set_wall(NOW + delay - 1);
        wait_until("the message to be loaded", || fixture.metrics.store_near.get() == 1);
        assert_eq!(fixture.poll_due(), []);
        fixture.clock.set_wall(NOW + delay);
        let due = fixture.wait_due(1)[0];
        assert_eq!((due.due_ms, due.lsn.0), (NOW + delay, id.0));
        let (_, held) = fixture.read(vec![due]).remove(0);
        assert_eq!(held.unwrap(), Held { id, hold: expected });
        fixture.store.complete(due);
        fixture.advance_until("the completion", Duration::from_millis(5), || {
            fixture.store.pending() == 0
        });
        fixture.advance_until("removal of the slot file", CYCLE_INTERVAL, || {
            far_files(dir.path(), ".slot") == 0
        });
        fixture.close();
        assert_eq!(StoreFixture::open(options(dir.path())).recovery.pending, 0);
    }
}

#[test]
fn a_cancel_in_a_removed_file_does_not_count_against_an_overlapping_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let hour_ms = (NOW / HOUR + 30) * HOUR;
    let in_hour_file = fixture.hold(hold(hour_ms + 55 * MINUTE, b"cancelled")).unwrap();
    fixture.flush_to_slots(0);
    fixture.clock.set_wall(hour_ms - HOUR);
    fixture.hold(hold(hour_ms + 55 * MINUTE, b"in a file of ten minutes")).unwrap();
    fixture.flush_to_slots(0);
    withdraw::cancel(&mut fixture, &mut Vec::new(), in_hour_file);
    fixture.clock.set_wall(hour_ms);
    wait_until("removal of the hour's file", || {
        fixture.flush_to_slots(0);
        far_files(dir.path(), ".slot") == 1
    });
    let clock = ManualClock::new(fixture.clock.wall_ms());
    fixture.close();
    let fixture = StoreFixture::start(options(dir.path()), clock);
    assert_eq!(fixture.recovery.pending, 1);
    fixture.close();
}

#[test]
fn overdue_messages_of_all_levels_are_released_in_order() {
    for delay in [12 * MINUTE, 30 * HOUR, 20 * DAY] {
        let dir = tempfile::tempdir().unwrap();
        let fixture = StoreFixture::open(options(dir.path()));
        let far = fixture.hold(hold(NOW + delay, b"first")).unwrap();
        fixture.flush_to_slots(0);
        fixture.close();
        let fixture =
            StoreFixture::start(options(dir.path()), ManualClock::new(NOW + delay - MINUTE));
        let near = fixture.hold(hold(NOW + delay + 1, b"second")).unwrap();
        fixture.close();
        let mut fixture =
            StoreFixture::start(options(dir.path()), ManualClock::new(NOW + delay + DAY));
        let order: Vec<_> = fixture.wait_due(2).iter().map(|due| due.lsn.0).collect();
        assert_eq!(order, [far.0, near.0], "{delay}");
        fixture.close();
    }
}

#[test]
fn uses_slot_files_again_after_the_clock_is_corrected() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW + 3 * DAY));
    let mut released = Vec::new();
    fixture.clock.set_wall(NOW);
    let mut held = 0;
    wait_until("a slot file", || {
        fixture.hold(hold(NOW + DAY, b"x")).unwrap();
        held += 1;
        fixture.clock.advance(CYCLE_INTERVAL);
        fixture.metrics.store_slot_files.get() > 0
    });
    fixture.clock.set_wall(NOW + DAY - 1);
    complete_due(&mut fixture, &mut released);
    fixture.clock.set_wall(NOW + DAY);
    wait_until("all messages", || {
        complete_due(&mut fixture, &mut released);
        released.len() == held
    });
    fixture.close();
}

/// Holds messages on every level, optionally waits for slot files, and returns the due times.
fn hold_on_all_levels(fixture: &StoreFixture, in_slots: bool) -> Vec<EpochMs> {
    let delays = [500, 7 * MINUTE, 12 * MINUTE, 3 * HOUR, 30 * HOUR, 20 * DAY, 400 * DAY];
    let dues: Vec<_> = delays.map(|delay| fixture.clock.wall_ms() + delay).into();
    for due_ms in &dues {
        fixture.hold(hold(*due_ms, b"x")).unwrap();
    }
    if in_slots {
        fixture.await_writer();
        fixture.clock.advance(CYCLE_INTERVAL);
        wait_until("files", || fixture.metrics.store_slot_files.get() > 0);
    }
    dues
}

/// Completes the released messages and asserts that none is early.
fn complete_due(fixture: &mut StoreFixture, released: &mut Vec<EpochMs>) {
    for due in fixture.poll_due() {
        assert!(due.due_ms <= fixture.clock.wall_ms(), "{due:?} is early");
        released.push(due.due_ms);
        fixture.store.complete(due);
    }
}

const YEARS: i64 = 5 * 365 * DAY;
/// The clock's time at the start, and its steps.
const CLOCK_STEPS: [(EpochMs, &[i64]); 6] = [
    (NOW, &[-HOUR]),
    (NOW, &[YEARS]),
    (NOW, &[YEARS, -YEARS]),
    (NOW, &[-HOUR, 30 * HOUR, -20 * DAY]),
    (0, &[NOW]),
    (NOW + 10 * YEARS, &[-10 * YEARS]),
];

/// Holds messages before and after each step, and asserts that each is released once. `collect`
/// gets all due times and the released ones. It runs before each step, and while the test waits.
fn release_across_clock_steps(collect: fn(&mut StoreFixture, &[EpochMs], &mut Vec<EpochMs>)) {
    for (start, steps) in CLOCK_STEPS {
        for in_slots in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(start));
            let mut dues = hold_on_all_levels(&fixture, in_slots);
            let mut released = Vec::new();
            for step in steps {
                collect(&mut fixture, &dues, &mut released);
                fixture.clock.set_wall(fixture.clock.wall_ms() + step);
                dues.extend(hold_on_all_levels(&fixture, false));
            }
            dues.sort_unstable();
            for (i, due_ms) in dues.iter().enumerate() {
                fixture.clock.set_wall(fixture.clock.wall_ms().max(*due_ms));
                wait_until("the due messages", || {
                    collect(&mut fixture, &dues, &mut released);
                    released.len() > i
                });
            }
            released.sort_unstable();
            assert_eq!(released, dues, "{start} {steps:?} {in_slots}");
            fixture.close();
            let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(start));
            assert_eq!(fixture.recovery.pending, 0, "{start} {steps:?} {in_slots}");
            fixture.close();
        }
    }
}

/// Each step waits for the due messages. Otherwise one that was released on time could be received
/// after the clock has stepped back.
#[test]
fn clock_steps_cause_no_early_lost_or_duplicate_release() {
    release_across_clock_steps(|fixture, dues, released| {
        let now_ms = fixture.clock.wall_ms();
        let due_count = dues.iter().filter(|due_ms| **due_ms <= now_ms).count();
        wait_until("the messages that are due now", || {
            complete_due(fixture, released);
            released.iter().filter(|due_ms| **due_ms <= now_ms).count() >= due_count
        });
    });
}

/// The dispatcher postpones a message that it receives after the clock has stepped back.
#[test]
fn clock_steps_during_a_release_lose_and_repeat_nothing() {
    release_across_clock_steps(|fixture, _, released| {
        for due in fixture.poll_due() {
            released.push(due.due_ms);
            fixture.store.complete(due);
        }
    });
}

/// Covers due times around each boundary and several slots ahead, with restarts in between.
#[test]
fn messages_at_level_boundaries_are_released_once_on_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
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
        fixture.hold(hold(*due_ms, b"x")).unwrap();
    }
    let mut released = Vec::new();
    for (i, due_ms) in dues.iter().enumerate() {
        if i % 20 == 10 {
            let now_ms = fixture.clock.wall_ms();
            fixture.close();
            fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
        }
        fixture.clock.set_wall(*due_ms);
        wait_until("the due messages", || {
            complete_due(&mut fixture, &mut released);
            released.len() > i
        });
        assert_eq!(released.last(), Some(due_ms));
    }
    fixture.close();
    assert_eq!(released, dues);
}
