//! Work that lists the store must finish although series keep moving in it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::sleep;

use super::super::workload::Application;
use super::super::world::{LEASE, Shared, TICK, World};
use super::{A, B, BROKER, HOUR_MS, assert_nothing_lost, pair_with, status};
use crate::api::journal::{Replication, Role};
use crate::clock::since_boot;
use crate::journal::tests::hold;
use crate::journal::worker::ChangeApplier;
use crate::store::{KeyChange, KeyRequest};

fn count_stored(world: &World, machine: usize) -> usize {
    world.machines[machine].directory.lock().messages.len()
}

/// Repeats the pass until it succeeds, as the worker does.
async fn apply_missed_cancel(app: Application, index: usize) {
    let queue = app.journal.queues.of_lane(BROKER);
    let request = KeyRequest::new(None, &hold(index as u64).unique_key, None);
    let change = KeyChange { request, new_due_ms: None };
    let stored_end = queue.outbox.lock().stored_end();
    queue.skipped_changes.lock().changes.push((change, since_boot() - TICK, stored_end));
    let applier = ChangeApplier { context: &app.journal.context, queue: &queue };
    while applier.apply_skipped_changes().await.is_err() {}
}

/// Returns false if the cancel has come first.
async fn advance_after(app: Application, delay: Duration) -> bool {
    sleep(delay).await;
    let Some(mut found) = app.store.waiting(|_| true).pop() else { return false };
    assert!(app.store.withdraw(&found));
    let next_ms = found.held.hold.due_ms + HOUR_MS;
    found.held.hold.advance_to(next_ms);
    app.store.advance(found.held).await;
    true
}

#[test]
fn a_missed_cancel_ends_a_series_that_advances_at_any_step_of_the_pass() {
    let mut world = pair_with(0);
    let until = world.now() + 100 * LEASE;
    world.shared.state.lock().cut_until[A] = until;
    world.run_for(4 * LEASE);
    let mut has_advanced = BTreeSet::new();
    for delay in (0..50).map(Duration::from_millis) {
        let series = world.process(A).enter(|app| app.send_series(BROKER, HOUR_MS, HOUR_MS));
        world.run_for(5 * TICK);
        assert_eq!(count_stored(&world, A), 1);
        let advance = world.process(A).enter(|app| {
            tokio::spawn(apply_missed_cancel(app.clone(), series));
            tokio::spawn(advance_after(app.clone(), delay))
        });
        world.run_for(15 * TICK);
        assert_eq!(count_stored(&world, A), 0, "{delay:?}");
        has_advanced.insert(advance.now_or_never().unwrap().unwrap());
    }
    assert_eq!(has_advanced.len(), 2, "the delays must span the pass");
}

#[test]
fn a_compaction_ends_although_series_advance_faster_than_it_writes() {
    const FAST_SERIES: usize = 20;
    // Writing one page takes longer than their period.
    let mut world = World::start(Shared { rate: 200, ..Shared::new(1, Replication::None) });
    for _ in 0..FAST_SERIES {
        world.process(A).enter(|app| app.send_series(BROKER, 500, 2_000));
    }
    // This one advances only before the pass, which must therefore write it.
    world.process(A).enter(|app| app.send_series(BROKER, 500, HOUR_MS));
    world.run_for(LEASE);
    let before = status(&world, A).compacted;
    world.process(A).app.journal.compact("a").unwrap();
    world.run_for(15 * LEASE);
    assert_ne!(status(&world, A).compacted, before);

    // A new standby reads from the new base.
    world.replace_directory(B, None);
    world.start_process(B);
    world.settle();
    world.kill(A);
    world.run_for(4 * LEASE);
    assert_eq!((status(&world, B).role, count_stored(&world, B)), (Role::Owner, FAST_SERIES + 1));
    assert_nothing_lost(&world);
}
