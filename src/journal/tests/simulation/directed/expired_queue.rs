//! The broker deletes all entries while both proxies are down.

use super::{A, B, BROKER, assert_nothing_lost, pair_with, status, stop};
use crate::api::journal::{JournalQueue, Role};
use crate::journal::tests::simulation::world::{LEASE, World};

/// `b` takes the messages over and stops. Then the queue expires, and `a` starts.
fn former_owner_returns_first(messages: u64, end_owner: fn(&mut World, usize)) -> World {
    let mut world = pair_with(messages);
    end_owner(&mut world, A);
    world.run_for(4 * LEASE);
    assert_eq!(status(&world, B).role, Role::Owner);
    stop(&mut world, B);
    world.shared.state.lock().broker(BROKER).keep_last(0);
    world.start_process(A);
    world.run_for(4 * LEASE);
    let problems = status(&world, A).problems.concat();
    assert!(problems.contains("another proxy has owned the queue"), "{problems}");
    world
}

#[track_caller]
fn assert_owns(world: &World, count: u64) {
    let JournalQueue { role, messages, .. } = status(world, A);
    assert_eq!((role, messages), (Role::Owner, count));
}

#[test]
fn a_forced_takeover_ends_the_wait_for_the_successor() {
    let mut world = former_owner_returns_first(2, World::kill);
    world.process(A).enter(|app| app.journal.force_takeover("a")).unwrap();
    world.run_for(4 * LEASE);
    assert_owns(&world, 2);
}

#[test]
fn a_former_owner_waits_for_a_slow_refill_instead_of_setting_its_messages_aside() {
    let mut world = former_owner_returns_first(100, stop);
    world.start_process(B);
    // The refill takes several takeover timeouts.
    world.run_for(20 * LEASE);
    assert_owns(&world, 100);
    assert_eq!(world.process(A).app.store.waiting(|_| true).len(), 100);
    assert_nothing_lost(&world);
}

#[test]
fn a_former_owner_sets_its_messages_aside_if_an_empty_directory_has_started_the_queue_anew() {
    let mut world = pair_with(1);
    world.kill(A);
    world.run_for(4 * LEASE);
    world.process(B).enter(|app| app.cancel(app.store.waiting(|_| true).remove(0)));
    world.run_for(LEASE);
    assert_eq!(world.outcome().cancelled, 1);
    world.replace_directory(B, None);
    world.shared.state.lock().broker(BROKER).keep_last(0);
    let outdated = world.machines[A].directory.lock().clone();
    world.replace_directory(A, None);
    world.start_process(A);
    world.run_for(8 * LEASE);
    assert_owns(&world, 0);

    world.replace_directory(A, Some(outdated));
    world.start_process(A);
    world.run_for(8 * LEASE);
    assert_owns(&world, 0);
    assert!(world.process(A).app.store.waiting(|_| true).is_empty());
    assert_eq!(world.outcome().set_aside, 1);
}
