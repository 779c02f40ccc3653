//! Routine events, simulated one at a time.

use std::time::Duration;

use super::ledger::Outcome;
use super::world::{BROKERS, LEASE, Shared, TICK, World};
use crate::api::journal::{JournalQueue, Replication, Role};

const A: usize = 0;
const B: usize = 1;
const BROKER: &str = BROKERS[0];
const HOUR_MS: i64 = 3_600_000;

/// A healthy pair, of which `a` has this many messages of 1,000 bytes.
fn pair_with(messages: u64) -> World {
    let mut world = World::start(Shared::new(1, Replication::None));
    for _ in 0..messages {
        world.process(A).enter(|app| app.send(BROKER, HOUR_MS, 1_000));
        world.tick();
    }
    world.run_for(LEASE);
    assert_eq!(world.outcome().acknowledged, messages);
    world
}

/// What a machine reports about the journal of `a`.
fn status(world: &World, machine: usize) -> JournalQueue {
    world.process(machine).enter(|app| app.journal.describe()).remove(0)
}

#[track_caller]
fn assert_nothing_lost(world: &World) {
    let Outcome { violation, set_aside, .. } = world.outcome();
    assert_eq!((violation, set_aside), (None, 0));
}

#[test]
fn compaction_continues_after_a_busy_response() {
    let mut world = pair_with(60);
    let before = status(&world, A).compacted;
    let written_before = world.shared.state.lock().broker(BROKER).written_bytes;
    world.process(A).app.journal.compact("a").unwrap();
    // The pass takes about four seconds.
    for _ in 0..8 {
        world.run_for(LEASE);
        let until = world.now() + LEASE / 4;
        world.shared.state.lock().broker(BROKER).busy_until = until;
    }
    assert_ne!(status(&world, A).compacted, before);
    let written = world.shared.state.lock().broker(BROKER).written_bytes - written_before;
    assert!(written < 150_000, "{written} bytes were written for 60,000");
    assert_nothing_lost(&world);
}

#[test]
fn an_owner_keeps_its_queue_while_the_returning_proxy_cannot_read_all_of_it() {
    let mut world = pair_with(60);
    world.kill(A);
    world.run_for(3 * LEASE);
    assert_eq!(status(&world, B).role, Role::Owner);

    // No compaction pass is fast enough for this broker.
    let run_with_full_broker = |world: &mut World, duration: Duration| {
        for _ in 0..duration.as_millis() / TICK.as_millis() / 5 {
            world.shared.state.lock().broker(BROKER).keep_last(25);
            world.run_for(5 * TICK);
            assert_eq!(status(world, B).role, Role::Owner);
        }
    };
    run_with_full_broker(&mut world, 6 * LEASE);
    world.start_process(A);
    run_with_full_broker(&mut world, 6 * LEASE);

    world.settle();
    assert_eq!(world.process(A).app.store.waiting(|_| true).len(), 60);
    assert_nothing_lost(&world);
}

#[test]
fn a_full_standby_drops_its_copies_once_the_owner_has_replaced_them() {
    let mut world = pair_with(10);
    world.shared.state.lock().full_until[B] = Duration::MAX;
    world.run_for(LEASE);
    assert_eq!(status(&world, B).copies, 10);

    world.process(A).app.journal.compact("a").unwrap();
    world.run_for(2 * LEASE);
    assert_eq!(status(&world, B).copies, 0);

    world.shared.state.lock().full_until[B] = Duration::ZERO;
    world.settle();
    assert_eq!(status(&world, B).copies, 10);
    assert_nothing_lost(&world);
}
