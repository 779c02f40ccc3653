use futures_util::FutureExt;

use super::*;
use crate::journal::queue::state::tests::{BROKER, OWN, PEER};

#[test]
fn a_transition_leaves_an_earlier_state_unchanged() {
    let queue = Queue::new(BROKER, OWN);
    queue.begin_tenure();
    let earlier = queue.state();
    queue.begin_removal(PEER, TimerId(0));
    let later = queue.state();
    assert_eq!((earlier.role, &earlier.mode), (Role::Waiting, &Mode::Journaled));
    assert_eq!((later.role, &later.mode), (Role::Removing, &Mode::Removing(PEER.into())));
}

#[test]
fn a_mode_that_has_come_and_gone_is_counted_but_a_repetition_is_not() {
    let queue = Queue::new(BROKER, OWN);
    queue.begin_tenure();
    queue.require_lease();
    assert_eq!(queue.state().scope_changes(), 1);
    queue.go_offline(true);
    queue.go_offline(false);
    assert_eq!(queue.state().scope_changes(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_the_transition_or_at_its_deadline() {
    let queue = Queue::new(BROKER, OWN);
    let is_waiting = |state: &QueueState| state.role == Role::Waiting;
    assert!(queue.wait_while(Duration::ZERO, is_waiting).await.is_none());

    let mut wait = Box::pin(queue.wait_while(since_boot() + Duration::from_hours(1), is_waiting));
    queue.mark_read();
    assert!((&mut wait).now_or_never().is_none());
    queue.set_role(Role::Standby);
    assert_eq!(wait.now_or_never().flatten().map(|state| state.role), Some(Role::Standby));
}
