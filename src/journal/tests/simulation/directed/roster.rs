//! Queues that leave the roster while their broker is unreachable.

use std::sync::Arc;
use std::time::Duration;

use super::{A, B, BROKER, pair_with};
use crate::journal::tests::simulation::world::{LEASE, World};
use crate::overrides::{Listing, Overrides};

pub(super) fn change_overrides(
    world: &mut World,
    change: impl FnOnce(&mut Overrides) + Send + 'static,
) {
    change_overrides_at(world, A, change);
}

pub(super) fn change_overrides_at(
    world: &mut World,
    machine: usize,
    change: impl FnOnce(&mut Overrides) + Send + 'static,
) {
    world.process(machine).enter(|app| {
        let overrides = Arc::clone(&app.journal.context.parts.overrides);
        tokio::spawn(async move { overrides.change(change).await.unwrap() });
    });
    world.run_for(LEASE / 2);
}

#[test]
fn an_owner_without_a_lease_does_not_list_its_queue_over_a_drop() {
    for was_listed in [true, false] {
        let mut world = pair_with(2);
        world.shared.state.lock().cut_until[A] = Duration::MAX / 2;
        world.run_for(3 * LEASE / 2);
        let dropped_ms = world.shared.wall_ms();
        if !was_listed {
            change_overrides(&mut world, |all| *all = Overrides::default());
        }
        let mut of_peer = Overrides::default();
        of_peer.set_listing("a", BROKER, Listing::Owned("b"), dropped_ms);
        of_peer.set_listing("a", BROKER, Listing::Dropped, dropped_ms);
        change_overrides(&mut world, move |all| all.merge(&of_peer));
        let overrides = world.process(A).app.journal.context.parts.overrides.snapshot();
        assert_eq!(overrides.listing("a", BROKER), Some(Listing::Dropped), "{was_listed}");
    }
}

#[test]
fn a_drop_sets_the_copies_of_an_interrupted_load_aside() {
    let mut world = pair_with(20);
    world.allows_set_aside = true;
    world.kill(B);
    world.machines[B].directory.lock().tables.clear();
    world.start_process(B);
    world.run_for(LEASE);
    world.kill(A);
    let claim = ("a".to_owned(), BROKER.to_owned());
    while !world.machines[B].directory.lock().states.contains_key(&claim) {
        assert!(world.now() < 60 * LEASE, "b has not claimed the queue");
        world.tick();
    }
    world.kill(B);
    {
        let mut directory = world.machines[B].directory.lock();
        directory.messages.clear();
        directory.states.get_mut(&claim).unwrap().is_loaded = false;
        directory.overrides.set_listing("a", BROKER, Listing::Dropped, world.shared.wall_ms());
    }
    world.shared.state.lock().cut_until[B] = Duration::MAX / 2;
    world.start_process(B);
    world.run_for(20 * LEASE);
    assert_eq!(world.outcome().set_aside, 20);
}
