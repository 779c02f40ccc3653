//! Both proxies are stopped for longer than the brokers' retention, and start on intact disks.

use std::time::Duration;

use super::{A, B, BROKER, HOUR_MS, assert_nothing_lost, status, stop};
use crate::api::journal::Replication;
use crate::journal::host::Deferral;
use crate::journal::tests::simulation::world::{LEASE, Shared, World};

const MESSAGES: usize = 100;

/// `b` takes the messages of `a` over, delivers one and cancels one, and stops before it has loaded
/// the others. The broker keeps this many entries.
fn stopped_pair(kept_entries: usize) -> World {
    let deferral = Deferral { lookahead: LEASE, limit: Duration::from_hours(1) };
    let mut world = World::start(Shared { deferral, ..Shared::new(1, Replication::Sync) });
    for _ in 0..MESSAGES {
        world.process(A).enter(|app| app.send(BROKER, HOUR_MS, 1_000));
        world.process(B).enter(|app| app.send(BROKER, HOUR_MS, 10));
        world.tick();
    }
    world.process(A).enter(|app| app.send(BROKER, 3_000, 10));
    world.run_for(LEASE);
    stop(&mut world, A);
    assert!(super::look_up(&mut world, 100));
    world.process(B).enter(|app| {
        let loaded = app.store.waiting(|hold| hold.lane.broker != BROKER);
        assert!((1..MESSAGES).contains(&loaded.len()));
        app.cancel(loaded[0].clone());
    });
    world.run_for(LEASE);
    stop(&mut world, B);
    assert_eq!((world.outcome().deliveries, world.outcome().cancelled), (1, 1));
    world.shared.state.lock().broker(BROKER).keep_last(kept_entries);
    world
}

#[test]
fn the_pair_recovers_unaided_in_any_order() {
    for kept_entries in [0, 1] {
        for (first, second, pause) in [(A, B, 0), (A, B, 8), (B, A, 1), (B, A, 20)] {
            println!("{kept_entries} entries, {first} starts {pause} leases earlier");
            let mut world = stopped_pair(kept_entries);
            world.start_process(first);
            world.run_for(pause * LEASE);
            world.start_process(second);
            // Not `settle`, which forces takeovers.
            world.run_for(30 * LEASE);
            assert_eq!(world.problem(), None);
            assert!(!status(&world, A).incomplete && !status(&world, B).incomplete);
            assert_eq!(world.process(A).app.store.waiting(|_| true).len(), MESSAGES - 1);
            assert_eq!(world.process(B).app.store.waiting(|_| true).len(), MESSAGES);
            assert_eq!(status(&world, B).copies, MESSAGES as u64 - 1);
            assert_nothing_lost(&world);
        }
    }
}
