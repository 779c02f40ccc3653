//! A rolling update must not go on to a proxy that has the only copy of a message.

use std::time::Duration;

use super::refills::start_refill_of_emptied_queue;
use super::{
    A, B, BROKER, HOUR_MS, assert_nothing_lost, await_problem, await_status, freeze_until,
    is_starting, pair_with, status,
};
use crate::api::journal::{JournalQueue, Replication, Role};
use crate::journal::tests::simulation::world::{LEASE, Shared, World};

#[test]
fn an_unfinished_refill_of_an_emptied_queue_is_not_taken_for_complete() {
    let mut world = start_refill_of_emptied_queue();
    world.start_process(B);
    world.run_for(4 * LEASE);
    assert_eq!(status(&world, A).role, Role::Owner);
    assert!((1..200).contains(&status(&world, B).copies));
    assert!(is_starting(&world, B));

    world.kill(A);
    world.run_for(4 * LEASE);
    let JournalQueue { role, problems, .. } = status(&world, B);
    assert_eq!(role, Role::Standby);
    assert!(problems[0].contains("the broker has lost entries"), "{problems:?}");

    world.start_process(A);
    world.settle();
    assert_eq!(status(&world, B).copies, 200);
    assert_nothing_lost(&world);
}

fn pair_with_slow_compaction() -> World {
    let mut world = World::start(Shared { rate: 500, ..Shared::new(1, Replication::Sync) });
    for machine in [A, B] {
        for _ in 0..100 {
            world.process(machine).enter(|app| app.send(BROKER, HOUR_MS, 1_000));
            world.tick();
        }
    }
    world.run_for(LEASE);
    world
}

/// Replaces `b` after the broker has deleted entries of `a`.
fn pair_with_new_standby() -> World {
    let mut world = pair_with_slow_compaction();
    world.shared.state.lock().broker(BROKER).expire_before("RTP_JOURNAL_a", 50);
    world.replace_directory(B, None);
    world.start_process(B);
    assert_keeps_starting(&mut world, 8 * LEASE);
    assert_eq!(world.process(B).app.store.waiting(|_| true).len(), 100);
    world
}

#[track_caller]
fn assert_keeps_starting(world: &mut World, duration: Duration) {
    let end = world.now() + duration;
    while world.now() < end && !world.has_failed() {
        world.tick();
        assert!(is_starting(world, B), "b is ready at {:?}", world.now());
    }
}

#[test]
fn a_new_standby_keeps_waiting_if_its_own_entries_expire_too() {
    let mut world = pair_with_new_standby();
    world.shared.state.lock().broker(BROKER).keep_last(10);
    assert_keeps_starting(&mut world, 12 * LEASE);
    assert_nothing_lost(&world);
}

#[test]
fn a_new_standby_waits_for_a_silent_owner_until_the_takeover_is_forced() {
    let mut world = pair_with_new_standby();
    world.kill(A);
    assert_keeps_starting(&mut world, 8 * LEASE);
    let JournalQueue { problems, .. } = status(&world, B);
    assert!(problems[0].contains("--force-takeover a"), "{problems:?}");

    world.process(B).enter(|app| app.journal.force_takeover("a")).unwrap();
    world.run_for(3 * LEASE);
    assert!(!is_starting(&world, B));
}

#[test]
fn overruling_the_wait_for_a_running_owner_forces_no_later_takeover() {
    let mut refilling = start_refill_of_emptied_queue();
    refilling.start_process(B);
    refilling.run_for(4 * LEASE);
    let overrule = |mut world: World| {
        world.process(B).enter(|app| app.journal.force_takeover("a")).unwrap();
        assert!(!is_starting(&world, B));
        assert!(world.process(B).enter(|app| app.journal.force_takeover("a")).is_err());
        world.kill(A);
        world.run_for(4 * LEASE);
        assert_eq!(status(&world, B).role, Role::Standby);
    };
    overrule(refilling);
    overrule(pair_with_new_standby());
}

#[test]
fn a_new_standby_waits_for_a_listed_queue_that_starts_at_offset_0_again() {
    let mut world = pair_with(10);
    let roster = world.process(A).app.journal.context.parts.overrides.current();
    world.kill(A);
    world.replace_directory(B, None);
    // A peer would tell it.
    world.machines[B].directory.lock().overrides = roster;
    world.shared.state.lock().broker(BROKER).lose_last(u64::MAX);
    world.start_process(B);
    assert_keeps_starting(&mut world, 8 * LEASE);
    assert_eq!(world.process(B).enter(|app| app.journal.describe())[1].role, Role::Owner);
    let problems = status(&world, B).problems.concat();
    assert!(problems.contains("Keep the owner's data directory"), "{problems}");
}

#[test]
fn a_new_standby_keeps_waiting_after_a_restart() {
    let mut world = pair_with_new_standby();
    world.shared.state.lock().broker(BROKER).keep_last(10);
    world.kill(B);
    world.start_process(B);
    assert_keeps_starting(&mut world, 8 * LEASE);
    assert_nothing_lost(&world);
}

#[test]
fn a_queue_without_entries_keeps_a_new_standby_waiting_until_that_is_overruled() {
    let mut world = pair_with(10);
    world.kill(A);
    world.replace_directory(B, None);
    world.shared.state.lock().broker(BROKER).keep_last(0);
    world.start_process(B);
    assert_keeps_starting(&mut world, 8 * LEASE);
    let JournalQueue { problems, .. } = status(&world, B);
    assert!(problems[0].contains("is not ready until then"), "{problems:?}");

    world.process(B).enter(|app| app.journal.force_takeover("a")).unwrap();
    world.run_for(LEASE);
    assert!(!is_starting(&world, B));
}

#[test]
fn two_proxies_that_restart_with_expired_entries_do_not_wait_for_each_other() {
    let mut world = pair_with_slow_compaction();
    assert!(!is_starting(&world, A) && !is_starting(&world, B));
    world.tick();
    world.shared.state.lock().broker(BROKER).keep_last(10);
    for machine in [A, B] {
        world.kill(machine);
        world.machines[machine].directory.lock().tables.clear();
        world.start_process(machine);
    }
    world.run_for(6 * LEASE);
    assert!(!is_starting(&world, A) && !is_starting(&world, B));
    assert_nothing_lost(&world);
}

#[test]
fn a_new_standby_waits_for_a_frozen_owner_whose_broker_has_lost_its_store() {
    let mut world = pair_with(1);
    world.replace_directory(B, None);
    freeze_until(&mut world, A, Duration::MAX / 2);
    world.shared.state.lock().broker(BROKER).lose_last(u64::MAX);
    world.start_process(B);
    world.survey(B, A);
    await_problem(&mut world, B, "does not respond");
    assert_keeps_starting(&mut world, 4 * LEASE);

    let now = world.now();
    freeze_until(&mut world, A, now);
    world.run_for(LEASE);
    world.survey(B, A);
    assert!(is_starting(&world, B));
    world.settle();
    await_status(&mut world, B, |it| it.copies == 1);
    assert!(!is_starting(&world, B));
    assert_nothing_lost(&world);
}
