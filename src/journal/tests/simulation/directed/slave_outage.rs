//! A synchronous master lacks its slave.

use std::time::Duration;

use super::{
    A, B, BROKER, HOUR_MS, assert_nothing_lost, await_owner, await_problem, await_status, cancel,
    end_of_queue, send, status, stop, stored_messages,
};
use crate::api::journal::{Replication, Role};
use crate::journal::tests::simulation::ledger::index_of;
use crate::journal::tests::simulation::world::{LEASE, Shared, TICK, World};
use crate::remoting::code::response::{FLUSH_SLAVE_TIMEOUT, SLAVE_NOT_AVAILABLE};

const STOPPED: i32 = SLAVE_NOT_AVAILABLE;
const FROZEN: i32 = FLUSH_SLAVE_TIMEOUT;

fn pair(replication: Replication) -> World {
    let mut world = World::start(Shared::new(1, replication));
    for _ in 0..2 {
        send(&mut world, A);
    }
    world
}

fn lose_slave(world: &World, code: i32) {
    world.shared.state.lock().broker(BROKER).slave_outage = (code, Duration::MAX);
}

fn restore_slave(world: &World) {
    world.shared.state.lock().broker(BROKER).slave_outage.1 = Duration::ZERO;
}

/// The slave has copied this many entries since its outage.
fn promote_slave(world: &World, copied: u64) {
    restore_slave(world);
    let until = world.now() + LEASE;
    let mut state = world.shared.state.lock();
    let broker = state.broker(BROKER);
    broker.replicate(copied);
    broker.restart(until);
    broker.lose_unreplicated();
}

/// Sends a message, and returns how long its code 0 took.
fn time_send(world: &mut World) -> Duration {
    let (start, before) = (world.now(), world.outcome().acknowledged);
    world.process(A).enter(|app| app.send(BROKER, HOUR_MS, 100));
    while world.outcome().acknowledged == before {
        assert!(world.now() < start + LEASE, "the send has not got code 0");
        world.tick();
    }
    world.now() - start
}

fn due_ms(world: &World, machine: usize, index: usize) -> i64 {
    let store = &world.process(machine).app.store;
    store.waiting(|hold| index_of(hold) == index)[0].held.hold.due_ms
}

/// Cancels message 0, postpones message 1 and sends message 2. Returns the new due time.
fn change_each_way(world: &mut World) -> i64 {
    cancel(world, A, 0);
    world.process(A).enter(|app| {
        app.reschedule(app.store.waiting(|hold| index_of(hold) == 1).remove(0), 2 * HOUR_MS);
    });
    time_send(world);
    world.run_for(LEASE);
    due_ms(world, A, 1)
}

/// Checks the journal alone against [`change_each_way`].
fn assert_recovers_changes(world: &mut World, new_due_ms: i64) {
    world.run_for(2 * LEASE);
    world.settle();
    world.replace_directory(B, None);
    world.replace_directory(A, None);
    world.start_process(A);
    assert!(!await_owner(world, A).incomplete);
    assert_eq!(stored_messages(world, A), [1, 2]);
    assert_eq!(due_ms(world, A, 1), new_due_ms);
    assert_nothing_lost(world);
}

#[test]
fn a_frozen_slave_delays_only_the_first_send_and_is_waited_for_when_it_is_back() {
    let mut world = pair(Replication::Sync);
    lose_slave(&world, FROZEN);
    time_send(&mut world);
    let later = Vec::from_iter((0..100).map(|_| time_send(&mut world)));
    assert!(later.iter().all(|it| *it <= 5 * TICK), "{later:?}");
    assert_eq!(await_problem(&mut world, A, "its slave is down").role, Role::Owner);

    restore_slave(&world);
    await_status(&mut world, A, |it| it.problems.is_empty());
    time_send(&mut world);
    let end = end_of_queue(&world);
    promote_slave(&world, 0);
    assert_eq!(end_of_queue(&world), end, "the slave has the confirmed entry");
}

#[test]
fn a_standby_takes_over_what_was_confirmed_without_a_slave() {
    for code in [STOPPED, FROZEN] {
        let mut world = pair(Replication::Sync);
        lose_slave(&world, code);
        let new_due_ms = change_each_way(&mut world);
        world.replace_directory(A, None);
        await_owner(&mut world, B);
        assert_eq!(stored_messages(&world, B), [1, 2]);
        assert_eq!(due_ms(&world, B, 1), new_due_ms);
        assert_nothing_lost(&world);
    }
}

#[test]
fn the_owner_writes_again_what_a_promoted_slave_lacks() {
    for (code, copied) in [(STOPPED, 0), (FROZEN, 0), (STOPPED, 1), (FROZEN, 2)] {
        let mut world = pair(Replication::Sync);
        lose_slave(&world, code);
        let new_due_ms = change_each_way(&mut world);
        promote_slave(&world, copied);
        assert_recovers_changes(&mut world, new_due_ms);
    }
}

#[test]
fn a_promoted_slave_may_lack_any_number_of_handbacks() {
    // An entry names only the last 16 owners.
    for restarts in [1, 9] {
        let mut world = pair(Replication::Sync);
        lose_slave(&world, STOPPED);
        let new_due_ms = change_each_way(&mut world);
        for _ in 0..restarts {
            stop(&mut world, A);
            world.start_process(A);
            await_owner(&mut world, A);
            await_status(&mut world, B, |it| it.role == Role::Standby);
        }
        promote_slave(&world, 0);
        assert_recovers_changes(&mut world, new_due_ms);
    }
}

#[test]
fn a_standby_does_not_undo_a_cancel_that_is_lost_with_the_master_and_the_owner() {
    let mut world = pair(Replication::Sync);
    lose_slave(&world, STOPPED);
    change_each_way(&mut world);
    world.replace_directory(A, None);
    promote_slave(&world, 0);
    await_problem(&mut world, B, "the broker has lost entries");
    world.run_for(4 * LEASE);
    assert_eq!(status(&world, B).role, Role::Standby);
}

#[test]
fn with_dledger_only_an_acknowledged_entry_confirms_a_send() {
    let mut world = pair(Replication::Dledger);
    lose_slave(&world, FROZEN);
    send(&mut world, A);
    world.run_for(2 * LEASE);
    assert_eq!(world.outcome().acknowledged, 2);
    assert_ne!(status(&world, A).role, Role::Standby);
    restore_slave(&world);
    await_status(&mut world, A, |it| it.role == Role::Owner && it.problems.is_empty());
    assert_nothing_lost(&world);
}
