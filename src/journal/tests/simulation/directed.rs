//! Routine events, simulated one at a time.

mod copied_directories;
mod expired_queue;
mod first_backfill;
mod full_disk;
mod handback;
mod long_stop;
mod lost_entries;
mod readiness;
mod refills;
mod roster;
mod series;
mod slave_outage;
mod untrusted_entries;

use std::time::Duration;

use futures_util::FutureExt;

use super::ledger::{Outcome, index_of};
use super::world::{BROKERS, LEASE, Shared, TICK, World};
use crate::api::journal::{JournalQueue, Replication, Role};
use crate::journal::tests::hold;
use crate::peers::Extent;
use crate::store::{Completion, End, HistoryFilter, HistoryQuery, LookupHashes, Replicator};

const A: usize = 0;
const B: usize = 1;
const BROKER: &str = BROKERS[0];
const TOPIC: &str = "RTP_JOURNAL_a";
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

fn stop(world: &mut World, machine: usize) {
    world.machines[machine].process.as_mut().unwrap().begin_shutdown();
    world.run_for(4 * LEASE);
    assert!(world.machines[machine].process.is_none());
}

/// What a machine reports about the journal of `a`.
fn status(world: &World, machine: usize) -> JournalQueue {
    world.process(machine).enter(|app| app.journal.describe()).remove(0)
}

fn is_starting(world: &World, machine: usize) -> bool {
    world.process(machine).enter(|app| app.journal.is_starting())
}

/// Runs until what a machine reports about the journal of `a` meets the condition.
#[track_caller]
fn await_status(
    world: &mut World,
    machine: usize,
    condition: impl Fn(&JournalQueue) -> bool,
) -> JournalQueue {
    let deadline = world.now() + 90 * LEASE;
    loop {
        world.run_for(5 * TICK);
        let queue = status(world, machine);
        assert_eq!(world.outcome().violation, None);
        if condition(&queue) {
            return queue;
        }
        assert!(world.now() < deadline, "{queue:?}");
    }
}

#[track_caller]
fn await_owner(world: &mut World, machine: usize) -> JournalQueue {
    await_status(world, machine, |it| it.role == Role::Owner)
}

#[track_caller]
fn await_problem(world: &mut World, machine: usize, text: &str) -> JournalQueue {
    await_status(world, machine, |it| it.problems.concat().contains(text))
}

/// Sends a message for later, and returns its index after the response.
fn send(world: &mut World, machine: usize) -> usize {
    let index = world.process(machine).enter(|app| app.send(BROKER, HOUR_MS, 100));
    world.run_for(LEASE);
    index
}

fn cancel(world: &mut World, machine: usize, index: usize) {
    let cancelled = world.outcome().cancelled;
    world.process(machine).enter(|app| {
        app.cancel(app.store.waiting(|hold| index_of(hold) == index).remove(0));
    });
    while world.outcome().cancelled == cancelled {
        assert!(world.now() < 600 * LEASE, "the cancel is not confirmed");
        world.tick();
    }
}

/// The indexes of the messages in a machine's store.
fn stored_messages(world: &World, machine: usize) -> Vec<usize> {
    let directory = world.machines[machine].directory.lock();
    let mut all: Vec<_> = directory.messages.values().map(|it| index_of(&it.held.hold)).collect();
    all.sort_unstable();
    all
}

fn force_takeover(world: &World, machine: usize) {
    world.process(machine).enter(|app| app.journal.force_takeover("a")).unwrap();
}

fn end_of_queue(world: &World) -> u64 {
    world.shared.state.lock().broker(BROKER).end_of(TOPIC)
}

fn lose_entries_from(world: &World, offset: u64) {
    world.shared.state.lock().broker(BROKER).lose_from(TOPIC, offset);
}

fn freeze_until(world: &mut World, machine: usize, until: Duration) {
    world.machines[machine].process.as_mut().unwrap().frozen_until = until;
}

#[track_caller]
fn assert_nothing_lost(world: &World) {
    let Outcome { violation, set_aside, .. } = world.outcome();
    assert_eq!((violation, set_aside), (None, 0));
}

#[test]
fn a_new_owner_shows_its_backfill_from_the_claim_on() {
    let mut world = pair_with(10);
    world.kill(A);
    while world.process(B).app.journal.claims() < 2 {
        assert!(!status(&world, B).backfilling && !world.has_failed());
        world.tick();
    }
    let queue = status(&world, B);
    assert_eq!(queue.role, Role::Standby, "the claim is its only entry");
    assert!(queue.backfilling);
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

#[test]
fn a_standby_reclaims_space_once_after_each_compaction_pass() {
    let mut world = pair_with(10);
    let reclaims = |world: &World| world.machines[B].directory.lock().reclaims;
    let before = reclaims(&world);
    world.process(A).app.journal.compact("a").unwrap();
    world.run_for(4 * LEASE);
    assert_eq!(reclaims(&world), before + 1);
}

/// Kills `a`, and runs until `b` can search its messages.
fn start_takeover(world: &mut World) {
    world.kill(A);
    let covers_names = |world: &World| {
        world.process(B).enter(|app| app.journal.scope(Extent::Names).finish().owned.contains("a"))
    };
    for _ in 0..500 {
        if covers_names(world) {
            return assert_eq!(status(world, B).role, Role::Loading);
        }
        world.tick();
    }
    panic!("b has not taken over");
}

/// Returns whether `b` reports the lookup as complete.
fn look_up(world: &mut World, index: u64) -> bool {
    let lookup = world.process(B).enter(|app| {
        let snapshot = app.journal.scope(Extent::Names);
        let unique_key = hold(index).unique_key;
        let load = app.journal.queues.load_matches(&|| LookupHashes::new([], [&unique_key[..]]));
        let load = load.expect("the load is running");
        tokio::spawn(load.map(move |()| snapshot.finish().owned.contains("a")))
    });
    while !lookup.is_finished() {
        world.tick();
    }
    lookup.now_or_never().unwrap().unwrap()
}

fn is_stored(world: &World, index: usize) -> bool {
    !world.process(B).app.store.waiting(|hold| index_of(hold) == index).is_empty()
}

#[test]
fn a_lookup_loads_its_message_first_and_only_once() {
    let mut world = pair_with(200);
    start_takeover(&mut world);
    assert!(!is_stored(&world, 199));
    assert!(look_up(&mut world, 199));
    assert!(is_stored(&world, 199) && !is_stored(&world, 198));
    let scope = world.process(B).enter(|app| app.journal.scope(Extent::AllMessages).finish());
    assert!(scope.changing.contains("a"));

    // It is ordered, so it must not be delivered before the others are loaded.
    let app = world.process(B).app.clone();
    let held = app.store.waiting(|hold| index_of(hold) == 199).remove(0).held;
    let permit = app.journal.permits()(&held.hold.lane);
    let queue = app.journal.queues.of_lane(&held.hold.lane.broker);
    let allows_it = |world: &World| {
        world.process(B).enter(|_| {
            queue.outbox.lock().limit_due_times(i64::MAX);
            queue.outbox.lock().deliver_unjournaled_until(Duration::ZERO);
            (permit.allows(held.hold.due_ms - 1), permit.allows(held.hold.due_ms))
        })
    };
    assert_eq!(allows_it(&world), (true, false));

    world.run_for(3 * LEASE);
    assert_eq!(status(&world, B).role, Role::Owner);
    assert_eq!(allows_it(&world), (true, true));
    assert_eq!(app.store.waiting(|_| true).len(), 200);
    assert_nothing_lost(&world);
}

#[test]
fn a_lookup_does_not_wait_for_the_history_of_a_queue() {
    let mut world = pair_with(600);
    let cancelled = world.process(A).app.store.waiting(|hold| index_of(hold) == 7).remove(0);
    world.process(A).enter(|app| app.cancel(cancelled));
    world.run_for(LEASE);
    let delay = 10 * LEASE;
    world.shared.state.lock().history_delay = delay;
    let killed_at = world.now();
    start_takeover(&mut world);
    assert!(look_up(&mut world, 599) && is_stored(&world, 599));

    let query = HistoryQuery::default().or_key(None, &hold(7).unique_key);
    let search = |world: &World| world.process(B).app.journal.queues.find_history(&query);
    let found = world.process(B).enter(|_| search(&world).now_or_never().unwrap());
    assert_eq!(Vec::from_iter(found.iter().map(|it| it.completion())), [Completion::Cancelled]);
    assert!(world.now() < killed_at + 3 * LEASE);

    // A list of the history needs all of it.
    let is_list_complete = |query| {
        world.process(B).enter(|app| {
            let snapshot = app.journal.scope(Extent::Overview);
            app.journal.queues.find_history(&query).now_or_never().unwrap();
            snapshot.finish().owned.contains("a")
        })
    };
    assert!(is_list_complete(HistoryQuery::default()));
    let (end, at_ms) = (End::Cancelled, 0..i64::MAX);
    let filter = HistoryFilter { end, ended_as: None, topics: <_>::default(), at_ms, before: None };
    assert!(!is_list_complete(HistoryQuery::recent(filter)));

    world.run_for(3 * delay);
    assert_eq!(status(&world, B).role, Role::Owner);
    assert!(!world.process(B).app.journal.queues.is_loading_history());
    assert_nothing_lost(&world);
}

#[test]
fn a_lookup_is_incomplete_while_its_message_cannot_be_loaded() {
    let mut world = pair_with(200);
    start_takeover(&mut world);
    world.shared.state.lock().full_until[B] = Duration::MAX;
    assert!(!look_up(&mut world, 199));
    assert!(look_up(&mut world, 200), "no message has this key");

    world.shared.state.lock().full_until[B] = Duration::ZERO;
    world.run_for(3 * LEASE);
    assert_eq!(world.process(B).app.store.waiting(|_| true).len(), 200);
    assert_nothing_lost(&world);
}

#[test]
fn a_restarted_standby_takes_over_although_the_base_has_expired() {
    for is_graceful in [true, false] {
        let mut world = pair_with(20);
        // Until a flush has all copies.
        world.run_for(4 * LEASE);
        if is_graceful {
            world.machines[B].process.as_mut().unwrap().begin_shutdown();
            world.run_for(LEASE / 2);
        }
        world.kill(B);
        world.kill(A);
        world.shared.state.lock().broker(BROKER).keep_last(24);
        world.start_process(B);
        world.run_for(4 * LEASE);
        let JournalQueue { role, messages, incomplete, .. } = status(&world, B);
        assert_eq!((role, messages, incomplete), (Role::Owner, 20, false), "{is_graceful}");
        assert_nothing_lost(&world);
    }
}

#[test]
fn a_directory_without_a_successor_copies_the_queue_before_it_removes_its_messages() {
    let mut world = pair_with(200);
    world.kill(A);
    world.kill(B);
    // As after a crash at the end of a load.
    for state in world.machines[A].directory.lock().states.values_mut() {
        state.is_loaded = false;
    }
    world.start_process(A);
    let deadline = world.now() + 4 * LEASE;
    while world.machines[A].directory.lock().messages.len() == 200 {
        assert!(world.now() < deadline, "the removal has not started");
        world.tick();
    }
    world.shared.state.lock().broker(BROKER).keep_last(1);
    world.run_for(8 * LEASE);
    assert_nothing_lost(&world);
    let JournalQueue { role, messages, incomplete, .. } = status(&world, A);
    assert_eq!((role, messages, incomplete), (Role::Owner, 200, false));
}

#[test]
fn the_takeover_timeout_restarts_if_the_broker_rejects_writes_after_the_first_probe() {
    let mut world = pair_with(1);
    world.kill(A);
    let start = world.now();
    world.shared.state.lock().broker(BROKER).restart(start);
    world.run_for(LEASE * 4 / 5);
    world.shared.state.lock().broker(BROKER).busy_until = start + LEASE * 3 / 2;
    world.run_for(LEASE * 3 / 2);
    assert_eq!(status(&world, B).role, Role::Standby);

    world.run_for(2 * LEASE);
    assert_eq!(status(&world, B).role, Role::Owner);
    assert_nothing_lost(&world);
}

#[test]
fn a_standby_sets_its_copies_aside_after_an_incomplete_takeover_by_another_proxy() {
    for is_restarted in [true, false] {
        let mut world = pair_with(20);
        world.allows_set_aside = true;
        // Until a flush has all copies.
        world.run_for(4 * LEASE);
        world.machines[B].process.as_mut().unwrap().frozen_until = world.now() + 9 * LEASE;
        world.replace_directory(A, None);
        world.shared.state.lock().broker(BROKER).keep_last(4);
        world.start_process(A);
        world.run_for(8 * LEASE);
        let JournalQueue { role, messages, incomplete, .. } = status(&world, A);
        assert_eq!((role, messages, incomplete), (Role::Owner, 0, true));

        if is_restarted {
            world.kill(B);
            world.start_process(B);
        }
        world.run_for(8 * LEASE);
        assert_eq!(
            (world.outcome().set_aside, status(&world, B).copies),
            (20, 0),
            "{is_restarted}"
        );
    }
}

#[test]
fn a_forced_takeover_does_not_apply_to_a_later_loss() {
    let lose_latest_message = |world: &mut World| {
        world.process(A).enter(|app| app.send(BROKER, HOUR_MS, 1_000));
        world.run_for(LEASE / 2);
        world.kill(A);
        let now = world.now();
        world.shared.state.lock().broker(BROKER).restart(now);
        world.shared.state.lock().broker(BROKER).lose_last(6);
    };
    let mut world = pair_with(20);
    lose_latest_message(&mut world);
    world.start_process(A);
    let deadline = world.now() + 8 * LEASE;
    while status(&world, A).role != Role::Owner {
        assert!(world.now() < deadline, "the refill has not started");
        world.tick();
    }
    world.run_for(LEASE / 2);
    world.process(B).enter(|app| app.journal.force_takeover("a")).unwrap();
    world.settle();

    lose_latest_message(&mut world);
    world.run_for(8 * LEASE);
    assert_eq!(status(&world, B).role, Role::Standby);
    assert_nothing_lost(&world);
}

#[test]
fn a_standby_with_complete_copies_takes_over_before_a_proxy_without_them() {
    let mut world = pair_with(20);
    world.replace_directory(A, None);
    let now = world.now();
    world.shared.state.lock().broker(BROKER).keep_last(4);
    world.shared.state.lock().broker(BROKER).restart(now);
    // The takeover timeout of the standby starts later.
    world.machines[B].process.as_mut().unwrap().frozen_until = now + LEASE / 2;
    world.start_process(A);
    world.settle();
    assert_eq!(world.process(A).app.store.waiting(|_| true).len(), 20);
    assert_nothing_lost(&world);
}

#[test]
fn copies_of_expired_entries_outlast_a_start_on_a_full_disk() {
    let mut world = pair_with(20);
    // Until a flush has all copies.
    world.run_for(4 * LEASE);
    world.kill(A);
    world.kill(B);
    world.shared.state.lock().broker(BROKER).keep_last(24);
    world.shared.state.lock().full_until[B] = world.now() + LEASE;
    world.start_process(B);
    world.run_for(6 * LEASE);
    let JournalQueue { role, messages, incomplete, .. } = status(&world, B);
    assert_eq!((role, messages, incomplete), (Role::Owner, 20, false));
}

#[test]
fn a_slow_restart_does_not_take_the_queue_from_the_only_proxy_that_has_its_messages() {
    let mut world = pair_with(20);
    world.replace_directory(A, None);
    world.run_for(4 * LEASE);
    world.kill(B);
    world.shared.state.lock().broker(BROKER).keep_last(1);
    world.start_process(A);
    world.run_for(8 * LEASE);
    let JournalQueue { role, problems, .. } = status(&world, A);
    assert_eq!(role, Role::Standby);
    assert!(problems[0].contains("b has their messages"), "{problems:?}");

    world.start_process(B);
    world.settle();
    assert_eq!(world.process(A).app.store.waiting(|_| true).len(), 20);
    assert_nothing_lost(&world);
}

#[test]
fn an_owner_waits_for_its_key_index_if_the_queue_lacks_its_messages() {
    let mut world = pair_with(20);
    world.run_for(8 * LEASE);
    world.kill(B);
    let states = world.machines[A].directory.lock().states.clone();
    let saved_offset = states[&("a".to_owned(), BROKER.to_owned())].last.offset;
    world.process(A).enter(|app| app.send(BROKER, 0, 10));
    world.run_for(LEASE / 2);
    world.kill(A);
    // So the next process has to apply the tombstone of that message.
    world.machines[A].directory.lock().states = states;
    world.shared.state.lock().broker(BROKER).expire_before("RTP_JOURNAL_a", saved_offset);
    world.shared.state.lock().has_key_index = false;
    world.start_process(A);
    world.run_for(4 * LEASE);
    assert!(status(&world, A).problems[0].contains("waiting for the key index"));

    world.shared.state.lock().has_key_index = true;
    world.run_for(4 * LEASE);
    assert_eq!(world.process(A).app.store.waiting(|_| true).len(), 20);
    assert_nothing_lost(&world);
}

#[test]
fn a_broker_that_rejects_the_takeover_is_reported_without_a_break() {
    let mut world = pair_with(1);
    world.replace_directory(A, None);
    let until = world.now() + 6 * LEASE;
    world.shared.state.lock().broker(BROKER).busy_until = until;
    world.start_process(A);
    world.run_for(2 * LEASE);
    while world.now() < until {
        assert!(!status(&world, A).problems.is_empty());
        world.tick();
    }
    world.settle();
    assert_nothing_lost(&world);
}

#[test]
fn the_copies_of_an_interrupted_load_outlast_a_long_broker_outage() {
    let mut world = pair_with(200);
    // Until a flush has all copies.
    world.run_for(4 * LEASE);
    start_takeover(&mut world);
    world.kill(B);
    let outage = Duration::from_secs(11 * 60);
    let until = world.now() + outage;
    world.shared.state.lock().broker(BROKER).restart(until);
    world.start_process(B);
    world.run_for(outage - LEASE);

    // The copies are now the only trace of the messages that were not loaded.
    world.allows_set_aside = true;
    world.shared.state.lock().broker(BROKER).keep_last(1);
    world.drain();
    assert_eq!(world.outcome().violation, None);
}

#[test]
fn an_owner_announces_a_refill_although_the_broker_rejects_its_first_attempts() {
    let mut world = pair_with(20);
    // So that no standby has read the lost entries.
    world.replace_directory(B, None);
    world.process(A).enter(|app| app.send(BROKER, HOUR_MS, 1_000));
    world.run_for(LEASE / 2);
    let now = world.now();
    let mut state = world.shared.state.lock();
    state.broker(BROKER).restart(now);
    state.broker(BROKER).lose_last(6);
    state.broker(BROKER).busy_appends = 2;
    drop(state);
    // The first check waits a second for the lost entry, and the refill a takeover timeout.
    world.run_for(2 * LEASE);
    assert_eq!(world.shared.state.lock().broker(BROKER).busy_appends, 0);
    assert_eq!(status(&world, A).role, Role::Waiting);

    world.kill(A);
    world.start_process(B);
    world.run_for(6 * LEASE);
    let JournalQueue { role, problems, .. } = status(&world, B);
    assert_eq!(role, Role::Standby);
    assert!(problems[0].contains("the broker has lost entries"), "{problems:?}");
}

#[test]
fn a_foreign_entry_counts_once_however_often_it_is_read() {
    let mut world = pair_with(1);
    world.kill(A);
    // No valid entry follows, so each connection reads it again.
    let until = world.now() + 9 * LEASE;
    world.shared.state.lock().broker(BROKER).busy_until = until;
    world.run_for(LEASE / 2);
    world.shared.state.lock().broker(BROKER).append_foreign("RTP_JOURNAL_a");
    world.run_for(6 * LEASE);
    let problems = status(&world, B).problems;
    assert!(problems.iter().any(|it| it.starts_with("1 foreign")), "{problems:?}");
}
