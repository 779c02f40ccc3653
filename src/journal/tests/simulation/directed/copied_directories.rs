//! Two directories have the same name: a copy, or a backup that is restored.

use super::{
    A, B, BROKER, assert_nothing_lost, await_owner, await_problem, await_status, cancel,
    end_of_queue, lose_entries_from, send, status, stop, stored_messages,
};
use crate::api::journal::{Replication, Role};
use crate::journal::tests::simulation::files::Directory;
use crate::journal::tests::simulation::world::{LEASE, Shared, World};

/// `a` has no standby.
fn single_proxy() -> World {
    World::start(Shared { names: &["a"], ..Shared::new(1, Replication::Sync) })
}

fn copy_directory(world: &World) -> Directory {
    world.machines[A].directory.lock().clone()
}

/// Copies the directory while `a` is stopped.
fn back_up(world: &mut World) -> Directory {
    stop(world, A);
    let copy = copy_directory(world);
    world.start_process(A);
    await_owner(world, A);
    copy
}

fn start_second_proxy(world: &mut World, copy: Directory) {
    world.machines[B].name = "a".to_owned();
    world.replace_directory(B, Some(copy));
    world.start_process(B);
}

#[test]
fn a_second_proxy_with_the_same_name_and_a_copied_directory_yields() {
    let mut world = single_proxy();
    let [cancelled, kept] = [(); 2].map(|()| send(&mut world, A));
    let copy = back_up(&mut world);
    cancel(&mut world, A, cancelled);
    start_second_proxy(&mut world, copy);
    await_problem(&mut world, B, "another running proxy is also named a");
    let unjournaled = send(&mut world, B);
    assert_eq!(world.outcome().acknowledged, 2);
    assert_eq!([A, B].map(|it| stored_messages(&world, it)), [[kept], [unjournaled]]);
    assert_eq!(status(&world, A).role, Role::Owner);
    assert_nothing_lost(&world);
}

#[test]
fn a_copy_of_a_running_directory_says_why_it_waits() {
    let mut world = single_proxy();
    send(&mut world, A);
    let copy = copy_directory(&world);
    start_second_proxy(&mut world, copy);
    await_problem(&mut world, B, "is a copy of one that a running proxy uses");
    world.run_for(4 * LEASE);
    assert_eq!([A, B].map(|it| status(&world, it).role), [Role::Owner, Role::Waiting]);
    assert_nothing_lost(&world);
}

#[test]
fn a_restored_backup_repeats_nothing_and_misses_nothing() {
    let mut world = single_proxy();
    world.process(A).enter(|app| app.send(BROKER, 9_000, 10));
    let [cancelled, kept] = [(); 2].map(|()| send(&mut world, A));
    let backup = back_up(&mut world);
    assert_eq!(backup.messages.len(), 3);
    cancel(&mut world, A, cancelled);
    let later = send(&mut world, A);
    await_status(&mut world, A, |it| it.messages == 2);
    world.run_for(4 * LEASE);

    world.replace_directory(A, Some(backup));
    world.start_process(A);
    await_owner(&mut world, A);
    assert_eq!(stored_messages(&world, A), [kept, later]);
    // It may get the same position in the log as an earlier message.
    let last = send(&mut world, A);
    world.replace_directory(A, None);
    world.start_process(A);
    await_owner(&mut world, A);
    assert_eq!(stored_messages(&world, A), [kept, later, last]);
    assert_eq!(world.outcome().deliveries, 1);
    assert_nothing_lost(&world);
}

#[test]
fn a_copy_that_takes_over_does_not_delete_the_unjournaled_messages_of_the_original() {
    let mut world = single_proxy();
    send(&mut world, A);
    stop(&mut world, A);
    let after_release = end_of_queue(&world);
    let copy = copy_directory(&world);
    world.start_process(A);
    await_owner(&mut world, A);
    world.shared.state.lock().broker(BROKER).busy_appends = u32::MAX;
    let unjournaled = send(&mut world, A);
    world.kill(A);
    world.shared.state.lock().broker(BROKER).busy_appends = 0;

    // Without the original's later heartbeats, the copy resumes and reuses its log positions.
    lose_entries_from(&world, after_release);
    start_second_proxy(&mut world, copy);
    await_owner(&mut world, B);
    send(&mut world, B);
    send(&mut world, B);
    world.kill(B);
    world.start_process(A);
    await_owner(&mut world, A);
    assert!(world.shared.ledger.lock().messages[unjournaled].is_set_aside);
}
