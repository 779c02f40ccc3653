//! Entries that are foreign, replayed or from a newer release.

use std::time::Duration;

use super::{
    A, B, BROKER, TOPIC, assert_nothing_lost, await_owner, await_problem, await_status, cancel,
    force_takeover, pair_with, send, stored_messages,
};
use crate::api::journal::{Replication, Role};
use crate::journal::tests::simulation::world::{BROKERS, LEASE, Shared, World};

const SKIPPED: &str = "foreign, forged or unreadable entries were skipped";

#[test]
fn replayed_and_forged_entries_have_no_effect() {
    let mut world = pair_with(2);
    cancel(&mut world, A, 0);
    world.shared.state.lock().broker(BROKER).replay_entries(TOPIC);
    await_problem(&mut world, B, SKIPPED);
    let later = send(&mut world, A);
    world.kill(A);
    assert!(!await_owner(&mut world, B).incomplete);
    assert_eq!(stored_messages(&world, B), [1, later]);
    assert_nothing_lost(&world);
}

#[test]
fn a_compaction_clears_the_warning_of_skipped_entries() {
    let mut world = pair_with(1);
    world.shared.state.lock().broker(BROKER).append_foreign(TOPIC);
    for machine in [A, B] {
        await_problem(&mut world, machine, SKIPPED);
    }
    world.process(A).app.journal.compact("a").unwrap();
    for machine in [A, B] {
        await_status(&mut world, machine, |it| it.problems.is_empty());
    }
}

#[test]
fn a_forced_takeover_spares_a_queue_whose_broker_is_down() {
    let mut world = World::start(Shared { names: &["a"], ..Shared::new(1, Replication::Sync) });
    world.add_broker(BROKERS[1]);
    world.settle();
    world.replace_directory(A, None);
    for broker in BROKERS {
        world.shared.state.lock().broker(broker).append_newer_version(TOPIC);
    }
    world.start_process(A);
    await_problem(&mut world, A, "newer release");
    world.shared.state.lock().link_cut_until.insert((A, BROKERS[1].to_owned()), Duration::MAX / 2);
    world.run_for(4 * LEASE);

    force_takeover(&world, A);
    await_owner(&mut world, A);
    let repeated = world.process(A).enter(|app| app.journal.force_takeover("a"));
    assert!(repeated.unwrap_err().to_string().contains("timed out"));
    world.shared.state.lock().link_cut_until.clear();
    world.run_for(8 * LEASE);
    let second = world.process(A).enter(|app| app.journal.describe()).remove(1);
    assert_eq!(second.role, Role::Standby);
    assert!(second.problems.concat().contains("newer release"), "{second:?}");
}
