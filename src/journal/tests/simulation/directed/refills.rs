//! Events during a refill, which takes about ten seconds here.

use std::time::Duration;

use super::roster::change_overrides;
use super::{A, B, BROKER, pair_with, status};
use crate::api::journal::Role;
use crate::journal::tests::simulation::ledger::index_of;
use crate::journal::tests::simulation::world::{BROKERS, LEASE, World};
use crate::overrides::Override;

/// `b` is down, and has lost its directory.
pub(super) fn start_refill_of_emptied_queue() -> World {
    let mut world = pair_with(200);
    world.replace_directory(B, None);
    let now = world.now();
    world.shared.state.lock().broker(BROKER).restart(now);
    world.shared.state.lock().broker(BROKER).lose_last(u64::MAX);
    world.run_for(3 * LEASE);
    world.process(A).enter(|app| app.journal.force_takeover("a")).unwrap();
    world.run_for(3 * LEASE);
    world
}

#[test]
fn a_standby_drops_what_only_an_interrupted_refill_had() {
    let mut world = start_refill_of_emptied_queue();
    world.start_process(B);
    world.run_for(2 * LEASE);
    assert!((1..200).contains(&status(&world, B).copies));

    world.shared.state.lock().cut_until[A] = Duration::MAX / 2;
    let now_ms = world.shared.wall_ms();
    let redirect = Override::ForcedRedirect(BROKERS[1].to_owned());
    change_overrides(&mut world, move |all| all.set(BROKER, redirect, now_ms));
    world.run_for(15 * LEASE);
    assert_eq!(status(&world, A).role, Role::Forced);
    world.process(A).enter(|app| {
        for found in app.store.waiting(|hold| index_of(hold) == 0) {
            app.cancel(found);
        }
    });
    world.run_for(LEASE);
    assert_eq!(world.process(A).app.store.waiting(|_| true).len(), 199);

    let now_ms = world.shared.wall_ms();
    change_overrides(&mut world, move |all| all.remove_redirect(BROKER, now_ms));
    world.shared.state.lock().cut_until[A] = Duration::ZERO;
    world.run_for(30 * LEASE);
    assert_eq!(status(&world, B).copies, 199);
}

#[test]
fn an_owner_that_was_cut_off_keeps_nothing_of_a_queue_that_was_started_anew() {
    const THIRD: usize = 2;
    let mut world = pair_with(3);
    world.allows_set_aside = true;
    world.shared.state.lock().cut_until[A] = Duration::MAX / 2;
    world.run_for(4 * LEASE);
    assert_eq!(status(&world, B).role, Role::Owner);
    world.process(B).enter(|app| {
        for found in app.store.waiting(|hold| index_of(hold) == 0) {
            app.cancel(found);
        }
    });
    world.run_for(LEASE);

    world.replace_directory(B, None);
    let now = world.now();
    world.shared.state.lock().broker(BROKER).restart(now);
    world.shared.state.lock().broker(BROKER).lose_last(u64::MAX);
    world.machines[THIRD].name = "a".to_owned();
    world.start_process(THIRD);
    world.run_for(6 * LEASE);
    assert_eq!(status(&world, THIRD).role, Role::Owner);

    world.shared.state.lock().cut_until[A] = Duration::ZERO;
    world.run_for(15 * LEASE);
    assert_eq!(world.process(A).app.store.waiting(|_| true).len(), 0);
    assert_eq!(world.outcome().set_aside, 3);
}
