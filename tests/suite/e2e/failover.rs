//! Failover to another broker, which never applies to ordered topics.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::config::failover::FailoverAfter;

use super::harness::{Proxy, START, TestClock, body_of, hold_all, names_of, until};
use crate::support::client::send_v2;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::ScriptedPeer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_brokers_messages_go_to_another_one_but_for_ordered_topics() {
    let (a, b) = (ScriptedPeer::broker().await, ScriptedPeer::broker().await);
    let to_a = FaultRelay::start(a.address()).await;
    let brokers = [("broker-a", 0, &*to_a.address()), ("broker-b", 0, &*b.address())];
    let names = names_of(&brokers).await;
    let clock = TestClock::new();
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let servers = vec![names.address()];
    let mut proxy = Proxy::start_as(dir, servers, clock.clone(), |config| {
        config.failover_after = FailoverAfter::all(Duration::from_millis(100));
        config.policy.ordered_topics = "pay-*".parse().unwrap();
    })
    .await;
    proxy.ready().await;
    let due = START + 60_000;
    let properties = format!("TIMER_DELIVER_MS\u{1}{due}");
    let sends = ["pay-1", "audit", "pay-2"].map(|topic| send_v2(topic, 6, &properties, topic));
    hold_all(&mut proxy.client().await, sends.to_vec()).await;
    to_a.set(Fault::Refuse).await;
    clock.set(due);
    let taken = b.until_requests(310, 1).await;
    assert_eq!((body_of(&taken[0]).as_str(), taken[0].ext("e").as_str()), ("audit", "2"));
    let metrics = &proxy.metrics;
    until("one message to complete", || metrics.dispatch_overdue.get() == 2).await;
    assert_eq!(metrics.dispatch_failed_over.get(), 1);
    to_a.set(Fault::Pass).await;
    proxy.delivered(3).await;
    let mut here: Vec<_> = a.requests_of(310).iter().map(body_of).collect();
    here.sort_unstable();
    assert_eq!(here, ["pay-1", "pay-2"]);
    assert_eq!(b.requests_of(310).len(), 1);
    proxy.stop().await;
}
