//! The journal is turned on while the proxy cannot reach one of its brokers.

use std::time::Duration;

use super::{A, B, HOUR_MS, assert_nothing_lost, stop};
use crate::api::journal::Replication;
use crate::journal::tests::simulation::world::{BROKERS, LEASE, Shared, World};
use crate::journal::tests::{NOW_MS, hold};
use crate::peers::Extent;
use crate::store::{Hold, LaneKey};

/// `a` has one message from before the journal, and is cut off from the first broker.
fn pair_with_earlier_message(broker: &str) -> World {
    let mut world = World::new(Shared::new(1, Replication::Sync));
    world.add_broker(BROKERS[1]);
    let due_ms = NOW_MS + HOUR_MS;
    let index = world.shared.ledger.lock().add("a", broker, due_ms);
    let template = hold(index as u64);
    let lane = LaneKey { broker: broker.to_owned(), ..template.lane.clone() };
    world.machines[A].directory.lock().add_message(Hold { due_ms, lane, ..template });
    world.shared.state.lock().link_cut_until.insert((A, BROKERS[0].to_owned()), Duration::MAX);
    world.start_process(A);
    world.start_process(B);
    world.run_for(4 * LEASE);
    world
}

fn responds_for_a(world: &World) -> bool {
    let scope = world.process(B).enter(|app| app.journal.scope(Extent::Names).finish());
    scope.owned.contains("a") && !scope.holders.contains("a")
}

#[test]
fn a_standby_needs_the_stopped_proxy_until_it_has_claimed_every_queue_with_messages() {
    let mut world = pair_with_earlier_message(BROKERS[0]);
    for _ in 0..2 {
        stop(&mut world, A);
        assert!(!responds_for_a(&world));
        world.start_process(A);
        world.run_for(4 * LEASE);
    }
    world.shared.state.lock().link_cut_until.clear();
    world.settle();
    stop(&mut world, A);
    assert!(responds_for_a(&world));
    assert_nothing_lost(&world);
}

#[test]
fn an_unclaimed_queue_without_messages_does_not_keep_a_standby_from_responding() {
    let mut world = pair_with_earlier_message(BROKERS[1]);
    stop(&mut world, A);
    assert!(responds_for_a(&world));
}
