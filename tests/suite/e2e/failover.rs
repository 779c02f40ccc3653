//! Failover to another broker, which never applies to ordered topics.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::config::failover::FailoverAfter;

use super::harness::{Proxy, START, TestClock, body_of, hold_all, namesrv_for, until};
use crate::support::client::send_v2;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::ScriptedPeer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fails_over_from_a_dead_broker_except_for_ordered_topics() {
    let (a, b) = (ScriptedPeer::broker().await, ScriptedPeer::broker().await);
    let to_a = FaultRelay::start(a.address()).await;
    let brokers = [("broker-a", 0, &*to_a.address()), ("broker-b", 0, &*b.address())];
    let namesrv = namesrv_for(&brokers).await;
    let clock = TestClock::new();
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let servers = vec![namesrv.address()];
    let mut proxy = Proxy::with_settings(dir, servers, clock.clone(), |settings| {
        settings.failover_after = FailoverAfter::all(Duration::from_millis(100));
        settings.policy.ordered_topics = "pay-*".parse().unwrap();
    })
    .await;
    proxy.ready().await;
    let due = START + 60_000;
    let properties = format!("TIMER_DELIVER_MS\u{1}{due}");
    let sends = ["pay-1", "audit", "pay-2"].map(|topic| send_v2(topic, 6, &properties, topic));
    hold_all(&mut proxy.client().await, sends.to_vec()).await;
    to_a.set(Fault::Refuse).await;
    clock.set(due);
    let failed_over = b.until_requests(310, 1).await;
    assert_eq!(
        (body_of(&failed_over[0]).as_str(), failed_over[0].ext("e").as_str()),
        ("audit", "2")
    );
    let metrics = &proxy.metrics;
    until("one message to complete", || metrics.dispatch_overdue.get() == 2).await;
    assert_eq!(metrics.dispatch_failed_over.get(), 1);
    to_a.set(Fault::Pass).await;
    proxy.delivered(3).await;
    let mut at_a: Vec<_> = a.requests_of(310).iter().map(body_of).collect();
    at_a.sort_unstable();
    assert_eq!(at_a, ["pay-1", "pay-2"]);
    assert_eq!(b.requests_of(310).len(), 1);
    proxy.stop().await;
}
