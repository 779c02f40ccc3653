//! Lanes with messages spilled to disk: later messages wait for the spilled ones.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::{Clock, ManualClock};
use rocketmq_timer_proxy::store::{Due, LaneKey, Lsn, Notice, SpillRequest};
use tokio::sync::oneshot;

use super::harness::{Harness, lane_config};
use super::{past, send};
use crate::support::peer::ScriptedPeer;
use crate::support::with_timeout;

fn lane(harness: &Harness, due: &Due) -> LaneKey {
    use rocketmq_timer_proxy::dispatch::source::Source;
    (*harness.store.lane(due.lane).unwrap()).clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spilled_messages_are_delivered_before_later_ones() {
    let broker = ScriptedPeer::broker().await;
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    // The clock was set back after the messages became due, so none is in flight.
    let clock = ManualClock::new(past());
    let harness =
        Harness::start_with(&brokers, &name_server, Arc::new(clock.clone()), lane_config());
    let due_ms = clock.wall_ms() + 5;
    let due: Vec<_> = (0..10).map(|n| harness.store.hold(&send(1, n), "a", due_ms)).collect();
    harness.make_due(due.clone());
    let lane = lane(&harness, &due[0]);
    let (spilled_tx, spilled) = oneshot::channel();
    let shed = SpillRequest::new(3, Lsn(8), |dues| spilled_tx.send(dues).unwrap());
    harness.due.send(Notice::Shed(shed)).unwrap();
    let spilled = with_timeout("the spilled messages", spilled).await.unwrap();
    assert_eq!(spilled, due[3..8], "keeps the first three and those not yet in slot files");
    clock.advance(Duration::from_millis(5));
    harness.store.until_completed(3).await;
    harness.due.send(Notice::Stop(lane.clone(), Some((due_ms, Lsn(5))))).unwrap();
    harness.make_due(due[3..5].to_vec());
    harness.store.until_completed(5).await;
    assert_eq!(harness.metrics.dispatch_overdue.get(), 2);
    harness.make_due(due[5..8].to_vec());
    harness.due.send(Notice::Stop(lane, None)).unwrap();
    harness.store.until_completed(10).await;
    let mut completed = harness.store.completed();
    completed[..3].sort_unstable();
    completed[3..5].sort_unstable();
    completed[5..].sort_unstable();
    assert_eq!(completed, due);
    harness.assert_idle(10).await;
}
