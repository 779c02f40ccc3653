//! Simulates a crash before every disk operation while messages pass through all levels and through
//! compaction.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::crash_images::{LATEST, Ledger, Witness, Wreck, Wrecks, Wrong, verdict};
use super::far::{DAY, HOUR, MINUTE, ROUND, until};
use super::*;
use crate::store::level::Boundaries;

/// Holds one message for each delay.
pub(super) fn hold_all(rig: &Rig, ledger: &Mutex<Ledger>, delays: &[i64], body: &[u8]) {
    for delay in delays {
        let completed = ledger.lock().unwrap().completed.clone();
        let due_ms = rig.clock.wall_ms() + delay;
        let id = rig.hold(hold(due_ms, body)).unwrap();
        let mut ledger = ledger.lock().unwrap();
        ledger.accepted.insert(id.0);
        ledger.dues.insert(id.0, due_ms);
        // These completions precede the hold in the timerlog, so its sync made them durable.
        ledger.ended.extend(completed);
    }
}

/// Holds two batches of messages on all levels and completes all but the last message in due order.
/// Each completion is followed by a new hold that stays pending.
fn pass_through(rig: &mut Rig, ledger: &Mutex<Ledger>) {
    let delays = [
        500,
        12 * MINUTE,
        12 * MINUTE + 3,
        50 * MINUTE,
        30 * HOUR,
        30 * HOUR + 1,
        9 * DAY + HOUR,
        20 * DAY,
        20 * DAY + 5 * HOUR,
        20 * DAY + 5 * HOUR + 11 * MINUTE,
        400 * DAY,
    ];
    let mut dues = BTreeSet::new();
    for lot in 1..=2 {
        dues.extend(delays.map(|delay| rig.clock.wall_ms() + delay));
        hold_all(rig, ledger, &delays, &[7; 700]);
        rig.file_all_but(lot);
    }
    dues.pop_last().unwrap();
    let left = dues.len() as u64 + 1;
    while let Some(due_ms) = dues.pop_first() {
        rig.clock.set_wall(due_ms);
        for due in rig.due(1) {
            assert_eq!(due.due_ms, due_ms);
            complete(rig, ledger, due);
        }
        hold_all(rig, ledger, &[LATEST - (due_ms - NOW)], &[8; 700]);
    }
    assert_eq!(rig.store.pending(), left);
}

/// Completes a due message and records that in the ledger.
pub(super) fn complete(rig: &Rig, ledger: &Mutex<Ledger>, due: Due) {
    // The LSN is the message's id, unless it was rescheduled.
    let known = ledger.lock().unwrap().accepted.contains(&due.lsn.0);
    let id = if known { due.lsn.0 } else { rig.read(vec![due])[0].1.as_ref().unwrap().id.0 };
    ledger.lock().unwrap().completed.insert(id);
    rig.store.complete(due);
}

/// Leaves two messages overdue until they are compacted. One completes before both checkpoints
/// include the compaction, the other after.
fn move_stragglers(rig: &mut Rig, ledger: &Mutex<Ledger>) {
    let mut stragglers = Vec::new();
    for _ in 0..2 {
        hold_all(rig, ledger, &[0], b"stays");
        stragglers.extend(rig.due(1));
        for _ in 0..16 {
            hold_all(rig, ledger, &[0], &[9; 3_000]);
            let due = rig.due(1)[0];
            complete(rig, ledger, due);
        }
    }
    assert!(rig.metrics.store_segments.get() > 5);
    rig.clock.advance(Duration::from_secs(20 * 60));
    until("the compaction", || rig.metrics.store_moved.get() == 2);
    for straggler in stragglers {
        complete(rig, ledger, straggler);
        for _ in 0..2 {
            hold_all(rig, ledger, &[LATEST - (rig.clock.wall_ms() - NOW)], b"later");
            let before = rig.metrics.store_checkpoints.get();
            rig.store.shared.queue.move_boundaries(Boundaries::at(rig.clock.wall_ms()));
            rig.clock.advance(ROUND);
            until("a checkpoint", || rig.metrics.store_checkpoints.get() > before);
        }
    }
    assert!(rig.metrics.store_segments.get() < 5);
}

/// Holds messages on all levels while the disk is alternately writable and full.
fn meet_a_full_disk(rig: &mut Rig, ledger: &Mutex<Ledger>) {
    for hour in 0..4 {
        rig.clock.set_wall(NOW + hour * HOUR);
        for _ in 0..2 {
            hold_all(rig, ledger, &[1, 7 * MINUTE, 25 * MINUTE, 3 * HOUR, 30 * DAY], &[7; 900]);
            let before = rig.metrics.store_checkpoints.get();
            rig.await_writer();
            rig.clock.advance(ROUND);
            until("a checkpoint", || rig.metrics.store_checkpoints.get() > before);
            for due in rig.has_come() {
                complete(rig, ledger, due);
            }
        }
    }
}

/// Runs a workload and returns its crash images.
fn wrecks(pass: fn(&mut Rig, &Mutex<Ledger>), set_up: impl FnOnce(Witness) -> Witness) -> Wrecks {
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::new(NOW);
    let witness = Arc::new(set_up(Witness::new(dir.path(), &clock, Ledger::default())));
    let mut options = options(dir.path());
    options.fault = witness.clone();
    let mut rig = Rig::start(options, clock);
    pass(&mut rig, &witness.ledger);
    rig.close();
    let wrecks = witness.wrecks();
    assert!(wrecks.killed.len() > 150, "{} operations", wrecks.killed.len());
    wrecks
}

fn assert_sound(wrecks: &[Wreck], kind: &str) {
    for wreck in wrecks {
        assert_eq!(verdict(wreck), Wrong::default(), "{kind} {}", wreck.name());
    }
}

#[test]
fn no_crash_at_any_operation_loses_a_message() {
    for pass in [pass_through, move_stragglers] {
        let Wrecks { killed, powerless } = wrecks(pass, |witness| witness);
        assert_sound(&killed, "killed");
        assert_sound(&powerless, "power loss");
    }
}

#[test]
fn no_crash_on_a_disk_that_is_often_full_loses_a_message() {
    let Wrecks { killed, powerless } = wrecks(meet_a_full_disk, Witness::often_full);
    assert_sound(&killed, "killed");
    assert_sound(&powerless, "power loss");
}

/// Proves that the crash tests can detect a missing sync.
#[test]
fn a_disk_that_forgets_a_kind_of_sync_loses_messages() {
    for forgotten in [".log", ".slot", "far"] {
        let found = wrecks(pass_through, |witness| witness.forgetting(forgotten));
        let lossy = |wreck: &Wreck| !verdict(wreck).lost.is_empty();
        assert!(found.powerless.iter().rev().any(lossy), "{forgotten}: nothing lost");
    }
}
