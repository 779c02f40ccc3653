//! Lanes with messages spilled to disk: later messages wait for the spilled ones.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::{Clock, ManualClock};
use rocketmq_timer_proxy::store::{Due, LaneKey, Lsn, Notice, Shed};
use tokio::sync::oneshot;

use super::harness::{Rig, pace};
use super::{past, send};
use crate::support::peer::ScriptedPeer;
use crate::support::soon;

fn lane(rig: &Rig, due: &Due) -> LaneKey {
    use rocketmq_timer_proxy::dispatch::source::Source;
    (*rig.shelf.lane(due.lane).unwrap()).clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_given_back_comes_before_what_is_behind_it() {
    let broker = ScriptedPeer::broker().await;
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    // The clock was set back after the messages became due, so none is in flight.
    let clock = ManualClock::new(past());
    let rig = Rig::start_with(&brokers, &name_server, Arc::new(clock.clone()), pace());
    let due_ms = clock.wall_ms() + 5;
    let due: Vec<_> = (0..10).map(|n| rig.shelf.hold(&send(1, n), "a", due_ms)).collect();
    rig.fall_due(due.clone());
    let lane = lane(&rig, &due[0]);
    let (back, given) = oneshot::channel();
    let shed = Shed::new(3, Lsn(8), |dues| back.send(dues).unwrap());
    rig.due.send(Notice::Shed(shed)).unwrap();
    let given = soon("the spilled messages", given).await.unwrap();
    assert_eq!(given, due[3..8], "keeps the first three and those not yet in slot files");
    clock.advance(Duration::from_millis(5));
    rig.shelf.until_completed(3).await;
    rig.due.send(Notice::Stop(lane.clone(), Some((due_ms, Lsn(5))))).unwrap();
    rig.fall_due(due[3..5].to_vec());
    rig.shelf.until_completed(5).await;
    assert_eq!(rig.metrics.dispatch_overdue.get(), 2);
    rig.fall_due(due[5..8].to_vec());
    rig.due.send(Notice::Stop(lane, None)).unwrap();
    rig.shelf.until_completed(10).await;
    let mut completed = rig.shelf.completed();
    completed[..3].sort_unstable();
    completed[3..5].sort_unstable();
    completed[5..].sort_unstable();
    assert_eq!(completed, due);
    rig.assert_idle(10);
}
