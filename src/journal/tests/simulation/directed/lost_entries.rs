//! An asynchronous broker loses its last entries.

use std::time::Duration;

use super::{
    A, B, BROKER, HOUR_MS, assert_nothing_lost, await_owner, await_problem, await_status, cancel,
    end_of_queue, force_takeover, freeze_until, lose_entries_from, pair_with, send, status,
    stored_messages,
};
use crate::api::journal::{Replication, Role};
use crate::journal::tests::simulation::world::{LEASE, Shared, World};

const LOST: &str = "the broker has lost entries";

/// `b` has the copies of two messages. Then `a` is lost, and with it the second one's entry.
fn standby_with_lost_entry() -> World {
    let mut world = pair_with(1);
    world.allows_set_aside = true;
    let offset = end_of_queue(&world);
    send(&mut world, A);
    assert_eq!(status(&world, B).copies, 2);
    world.replace_directory(A, None);
    lose_entries_from(&world, offset);
    world
}

#[test]
fn a_running_owner_writes_again_what_the_broker_has_lost_or_deleted() {
    let mut world = pair_with(1);
    let offset = end_of_queue(&world);
    let kept = send(&mut world, A);
    cancel(&mut world, A, 0);
    lose_entries_from(&world, offset);
    world.run_for(2 * LEASE);
    world.settle();
    let later = send(&mut world, A);
    world.shared.state.lock().broker(BROKER).keep_last(1);
    world.run_for(6 * LEASE);

    world.replace_directory(B, None);
    world.replace_directory(A, None);
    world.start_process(A);
    assert!(!await_owner(&mut world, A).incomplete);
    assert_eq!(stored_messages(&world, A), [kept, later]);
    assert_nothing_lost(&world);
}

#[test]
fn a_standby_that_missed_the_lost_entries_does_not_take_over_from_a_running_owner() {
    let mut world = pair_with(2);
    freeze_until(&mut world, B, Duration::MAX / 2);
    world.run_for(LEASE);
    let offset = end_of_queue(&world);
    cancel(&mut world, A, 0);
    lose_entries_from(&world, offset);
    let now = world.now();
    freeze_until(&mut world, B, now);

    await_status(&mut world, B, |it| it.role == Role::Standby && it.copies == 1);
    world.run_for(4 * LEASE);
    assert_eq!(world.process(B).app.journal.queues.get("a", BROKER).state().mode_changes, 0);
    world.kill(A);
    await_owner(&mut world, B);
    assert_eq!(stored_messages(&world, B), [1]);
    assert_nothing_lost(&world);
}

#[test]
fn a_standby_that_saw_the_broker_lose_changes_needs_an_operator() {
    let mut world = standby_with_lost_entry();
    await_problem(&mut world, B, LOST);
    world.run_for(4 * LEASE);
    assert_eq!((status(&world, B).role, status(&world, B).copies), (Role::Standby, 1));

    force_takeover(&world, B);
    assert!(await_owner(&mut world, B).incomplete);
    assert!(world.shared.ledger.lock().messages[1].is_set_aside);
}

#[test]
fn a_standby_saves_the_last_copies_when_the_broker_and_the_owner_lose_theirs() {
    let mut world = pair_with(1);
    world.allows_set_aside = true;
    world.replace_directory(A, None);
    lose_entries_from(&world, 0);
    await_problem(&mut world, B, LOST);
    world.start_process(A);
    await_problem(&mut world, B, "messages may be missing");
    world.run_for(LEASE);
    assert!(world.shared.ledger.lock().messages[0].is_set_aside);
}

#[test]
fn a_lost_disk_during_a_refill_keeps_the_old_entries_and_needs_an_operator() {
    let shared = Shared { names: &["a"], rate: 500, ..Shared::new(1, Replication::None) };
    let mut world = World::start(shared);
    world.allows_set_aside = true;
    for _ in 0..20 {
        world.process(A).enter(|app| app.send(BROKER, HOUR_MS, 1_000));
    }
    world.run_for(LEASE);
    let offset = end_of_queue(&world);
    send(&mut world, A);
    lose_entries_from(&world, offset);
    await_status(&mut world, A, |it| it.role == Role::Owner && it.backfilling);

    world.replace_directory(A, None);
    world.start_process(A);
    world.run_for(8 * LEASE);
    let queue = await_problem(&mut world, A, LOST);
    assert!(queue.role == Role::Standby && queue.copies >= 20, "{queue:?}");
    force_takeover(&world, A);
    await_status(&mut world, A, |it| it.messages >= 20 && it.unprotected == 0);
}
