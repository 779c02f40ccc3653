//! A takeover and a handback move only the messages that change.

use std::collections::BTreeSet;
use std::time::Duration;

use super::super::ledger::index_of;
use super::super::world::{LEASE, Shared, TICK, World};
use super::{A, B, BROKER, HOUR_MS, assert_nothing_lost, look_up, status};
use crate::api::journal::{Replication, Role};
use crate::journal::host::Deferral;
use crate::store::{Found, Replicator, TimerId};

const MESSAGES: usize = 60;
/// The first page is always loaded.
const PAGE_MESSAGES: usize = 4;
const LIMIT: Duration = Duration::from_secs(30);

/// A pair of which `a` has messages that are due in an hour.
fn pair() -> World {
    pair_on(Replication::Sync)
}

fn pair_on(replication: Replication) -> World {
    let deferral = Deferral { lookahead: LEASE, limit: LIMIT };
    let mut world = World::start(Shared { deferral, ..Shared::new(1, replication) });
    for _ in 0..MESSAGES {
        world.process(A).enter(|app| app.send(BROKER, HOUR_MS, 100));
        world.tick();
    }
    world.run_for(LEASE);
    world
}

fn stored(world: &World, machine: usize) -> Vec<Found> {
    world.machines[machine].directory.lock().messages.values().cloned().collect()
}

fn local_ids(world: &World, machine: usize) -> BTreeSet<TimerId> {
    stored(world, machine).iter().map(|it| it.held.id).collect()
}

fn find(world: &World, machine: usize, index: usize) -> Option<Found> {
    stored(world, machine).into_iter().find(|it| index_of(&it.held.hold) == index)
}

fn take_over(world: &mut World) {
    world.kill(A);
    world.run_for(4 * LEASE);
    assert_eq!(status(world, B).role, Role::Owner);
}

fn await_role(world: &mut World, machine: usize, role: Role) {
    let deadline = world.now() + 5 * LEASE;
    while status(world, machine).role != role {
        assert!(world.now() < deadline, "{:?}", status(world, machine));
        world.tick();
    }
}

#[test]
fn only_changed_messages_move_in_a_takeover_and_a_handback() {
    let mut world = pair();
    let before = local_ids(&world, A);
    take_over(&mut world);
    assert_eq!(stored(&world, B).len(), PAGE_MESSAGES);
    assert_eq!(status(&world, B).messages, MESSAGES as u64);

    assert!(look_up(&mut world, 40) && look_up(&mut world, 50));
    let [cancelled, rescheduled] = [40, 50].map(|index| find(&world, B, index).unwrap());
    world.process(B).enter(|app| {
        app.cancel(cancelled);
        app.reschedule(rescheduled, 2 * HOUR_MS);
    });
    world.run_for(LEASE);
    let due_ms = find(&world, B, 50).unwrap().held.hold.due_ms;
    let copies =
        world.process(B).app.journal.queues.get("a", BROKER).state().copies.clone().unwrap();

    world.start_process(A);
    world.settle();
    assert_eq!((&before & &local_ids(&world, A)).len(), MESSAGES - 2);
    assert!(find(&world, A, 40).is_none());
    assert_eq!(find(&world, A, 50).unwrap().held.hold.due_ms, due_ms);
    assert!(stored(&world, B).is_empty());
    assert_eq!(copies.len(), MESSAGES as u64 - 1, "the standby continues the same copies");
    assert_nothing_lost(&world);
}

#[test]
fn a_proxy_keeps_its_stored_messages_if_its_standby_is_silent() {
    let mut world = pair();
    let before = local_ids(&world, A);
    take_over(&mut world);
    assert!(look_up(&mut world, 40));
    let cancelled = find(&world, B, 40).unwrap();
    world.process(B).enter(|app| app.cancel(cancelled));
    world.run_for(LEASE);
    world.kill(B);
    world.run_for(2 * LEASE);

    world.start_process(A);
    world.run_for(LEASE);
    assert_eq!(status(&world, A).role, Role::Waiting);
    await_role(&mut world, A, Role::Owner);
    assert_eq!((&before & &local_ids(&world, A)).len(), MESSAGES - 1);
    assert!(find(&world, A, 40).is_none());
    assert_nothing_lost(&world);
}

#[test]
fn a_copy_is_loaded_before_it_is_due() {
    let mut world = pair();
    for _ in 0..3 * PAGE_MESSAGES {
        world.process(A).enter(|app| app.send(BROKER, 10_000, 100));
    }
    world.run_for(LEASE / 2);
    take_over(&mut world);
    assert_eq!(stored(&world, B).len(), PAGE_MESSAGES);
    world.run_for(Duration::from_millis(5_600));
    assert_eq!(world.outcome().deliveries, 3 * PAGE_MESSAGES as u64);
    assert_nothing_lost(&world);
}

#[test]
fn all_copies_are_loaded_when_they_are_needed() {
    let events: [fn(&mut World); 4] = [
        |world| world.run_for(LIMIT),
        |world| world.process(B).app.journal.queues.load_all(),
        |world| world.process(B).app.journal.compact("a").unwrap(),
        |world| world.shared.state.lock().broker(BROKER).keep_last(3),
    ];
    for (number, event) in events.into_iter().enumerate() {
        let mut world = pair();
        take_over(&mut world);
        event(&mut world);
        world.run_for(4 * LEASE);
        assert_eq!(stored(&world, B).len(), MESSAGES, "{number}");
        assert_nothing_lost(&world);
    }
}

#[test]
fn a_cancel_at_the_returning_proxy_applies_after_the_handback() {
    let mut world = pair();
    let before = local_ids(&world, A);
    take_over(&mut world);
    world.start_process(A);
    await_role(&mut world, A, Role::Removing);
    let cancelled = find(&world, A, 30).unwrap();
    world.process(A).enter(|app| app.cancel(cancelled));
    world.settle();
    assert_eq!((&before & &local_ids(&world, A)).len(), MESSAGES - 1);
    assert!(find(&world, A, 30).is_none());
    assert_eq!(status(&world, B).copies, MESSAGES as u64 - 1);
}

#[test]
fn a_crash_at_any_time_during_a_handback_loses_nothing() {
    for ticks in 0..40 {
        let mut world = pair();
        take_over(&mut world);
        assert!(look_up(&mut world, 50));
        let rescheduled = find(&world, B, 50).unwrap();
        world.process(B).enter(|app| app.reschedule(rescheduled, 2 * HOUR_MS));
        world.start_process(A);
        world.run_for(ticks * TICK);
        world.kill(A);
        world.start_process(A);
        world.settle();
        assert_eq!(stored(&world, A).len(), MESSAGES, "{ticks}");
        assert_nothing_lost(&world);
    }
}

#[test]
fn a_reschedule_that_was_not_journaled_is_undone() {
    let mut world = pair();
    let original = find(&world, A, 30).unwrap();
    let due_ms = original.held.hold.due_ms;
    world.shared.state.lock().cut_until[A] = world.now() + 4 * LEASE;
    world.process(A).enter(|app| app.reschedule(original, 2 * HOUR_MS));
    world.run_for(4 * LEASE);
    assert_eq!(status(&world, B).role, Role::Owner);
    world.settle();
    assert_eq!(find(&world, A, 30).unwrap().held.hold.due_ms, due_ms);
    assert_nothing_lost(&world);
}

#[test]
fn a_change_that_is_lost_during_a_deferred_load_blocks_every_takeover() {
    let mut world = pair_on(Replication::None);
    world.allows_set_aside = true;
    take_over(&mut world);
    let cancelled = find(&world, B, 0).unwrap();
    world.process(B).enter(|app| app.cancel(cancelled));
    world.run_for(LEASE / 2);
    let until = world.now() + LEASE;
    world.shared.state.lock().broker(BROKER).restart(until);
    world.shared.state.lock().broker(BROKER).lose_last(5);
    world.run_for(LEASE / 2);
    for _ in 0..2 {
        world.kill(B);
        world.start_process(B);
        world.run_for(5 * LEASE);
    }
    world.start_process(A);
    world.run_for(5 * LEASE);
    for machine in [A, B] {
        let row = status(&world, machine);
        assert_eq!(row.role, Role::Standby);
        assert!(row.problems[0].contains("the broker has lost entries"), "{row:?}");
    }
    assert!(status(&world, B).incomplete);
}

#[test]
fn a_confirmed_reschedule_is_not_undone_by_a_crash_and_the_loss_of_its_entry() {
    const TOPIC: &str = "RTP_JOURNAL_a";
    let end_of_queue = |world: &World| world.shared.state.lock().broker(BROKER).end_of(TOPIC);
    let cases = [(false, false), (false, true), (true, false), (true, true)];
    let outcomes = cases.map(|(loses_claim, reboots)| {
        let mut world = pair_on(Replication::None);
        world.allows_set_aside = true;
        world.kill(A);
        world.run_for(LEASE / 2);
        let before_claim = end_of_queue(&world);
        await_role(&mut world, B, Role::Owner);
        let before_reschedule = end_of_queue(&world);
        let found = find(&world, B, 0).unwrap();
        world.process(B).enter(|app| app.reschedule(found, 2 * HOUR_MS));
        let deadline = world.now() + LEASE;
        while !world.shared.ledger.lock().has_confirmed_reschedule(0) {
            assert!(world.now() < deadline, "the reschedule is not confirmed");
            world.tick();
        }
        world.kill(B);
        let lost_from = if loses_claim { before_claim } else { before_reschedule };
        let now = world.now();
        world.shared.state.lock().broker(BROKER).restart(now);
        world.shared.state.lock().broker(BROKER).lose_from(TOPIC, lost_from);
        world.machines[B].lock += u64::from(reboots);
        world.start_process(B);
        world.run_for(6 * LEASE);
        let row = status(&world, B);
        (row.role, row.incomplete, find(&world, B, 0).is_some())
    });
    assert_eq!(outcomes, [(Role::Standby, true, false); 4]);
}

#[test]
fn a_crash_after_a_reschedule_restores_no_message_of_the_same_entry() {
    for ticks in 1..25 {
        let mut world = pair_on(Replication::None);
        for index in 0..ticks {
            let [rescheduled, cancelled] = [index, index + 30].map(|it| find(&world, A, it));
            world.process(A).enter(|app| {
                // So that some entries have several parts.
                app.send(BROKER, HOUR_MS, 1_000);
                app.reschedule(rescheduled.unwrap(), 2 * HOUR_MS);
                app.cancel(cancelled.unwrap());
            });
            world.tick();
        }
        world.kill(A);
        world.start_process(A);
        world.settle();
        assert_eq!(status(&world, B).copies, stored(&world, A).len() as u64, "{ticks}");
        assert_nothing_lost(&world);
    }
}

#[test]
fn a_send_after_a_restart_stays_although_an_earlier_load_has_lost_changes() {
    let mut world = pair_on(Replication::None);
    world.allows_set_aside = true;
    world.kill(A);
    world.kill(B);
    // As after a crash during a load, with entries that the broker has lost.
    for state in world.machines[A].directory.lock().states.values_mut() {
        state.is_loaded = false;
        state.needs_reset = true;
    }
    let until = world.now() + LEASE;
    world.shared.state.lock().broker(BROKER).restart(until);
    world.start_process(A);
    let index = world.process(A).enter(|app| app.send(BROKER, HOUR_MS, 100));
    world.run_for(5 * LEASE);
    assert_eq!(world.outcome().set_aside, MESSAGES as u64);
    assert!(find(&world, A, index).is_some());
}

#[test]
fn a_crash_while_the_own_queue_is_read_again_loses_nothing() {
    let mut interrupted = 0;
    for remaining in (5..MESSAGES).step_by(20) {
        let mut world = pair();
        world.kill(B);
        let cancelled = find(&world, A, 0).unwrap();
        world.process(A).enter(|app| app.cancel(cancelled));
        world.run_for(5 * TICK);
        world.kill(A);
        // So the tombstone cannot be applied, and the store is emptied and loaded again.
        world.shared.state.lock().has_key_index = false;
        world.start_process(A);
        let deadline = world.now() + 5 * LEASE;
        while stored(&world, A).len() > remaining && world.now() < deadline {
            world.tick();
        }
        interrupted += usize::from(status(&world, A).role == Role::Removing);
        world.kill(A);
        world.shared.state.lock().has_key_index = true;
        world.start_process(A);
        world.run_for(5 * LEASE);
        assert_eq!(stored(&world, A).len(), MESSAGES - 1, "{remaining}");
    }
    assert!(interrupted > 0);
}

#[test]
fn an_unjournaled_advance_repeats_one_occurrence_and_needs_no_reload() {
    // With the long period, both proxies advance to the same occurrence.
    for period_ms in [1_000, HOUR_MS] {
        let mut world = pair();
        let before = local_ids(&world, A);
        let due_ms = world.shared.wall_ms() + 1_000;
        let series = world.process(A).enter(|app| app.send_series(BROKER, 1_000, period_ms));
        world.run_for(Duration::from_millis(700));
        // The lease outlasts the due time.
        let until = world.now() + 2 * LEASE;
        world.shared.state.lock().cut_until[A] = until;
        world.run_for(Duration::from_millis(400));
        assert_eq!(find(&world, A, series).unwrap().held.hold.due_ms, due_ms + period_ms);

        take_over(&mut world);
        world.start_process(A);
        world.settle();
        world.run_for(2 * LEASE);
        assert!(before.is_subset(&local_ids(&world, A)), "the queue was reloaded");
        assert_eq!((stored(&world, A).len(), stored(&world, B).len()), (MESSAGES + 1, 0));
        assert!(find(&world, A, series).unwrap().held.hold.due_ms > world.shared.wall_ms());
        let occurrences = world.shared.ledger.lock().messages[series].occurrences.clone();
        assert_eq!(occurrences[..2], [due_ms; 2]);
        assert!(occurrences[1..].is_sorted_by(|one, next| one < next), "{occurrences:?}");
        assert_nothing_lost(&world);
    }
}
