//! Static topics of 5.x, whose logical queues move between brokers.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;
use rocketmq_timer_proxy::remoting::command::Command;

use super::failover::sharded;
use super::harness::{Harness, lane_config};
use super::{bodies, past, send};
use crate::support::peer::{Act, Reply, ScriptedPeer, ack_sends};
use crate::support::route::Routes;

const HOUR: Duration = Duration::from_secs(3_600);
const NAMES: [&str; 3] = ["a", "b", "c"];

struct StaticCluster {
    brokers: Vec<ScriptedPeer>,
    name_server: ScriptedPeer,
}

impl StaticCluster {
    async fn new() -> Self {
        let mut brokers = Vec::new();
        for _ in NAMES {
            brokers.push(ScriptedPeer::broker().await);
        }
        Self { brokers, name_server: ScriptedPeer::broker().await }
    }

    /// Gives all eight logical queues to one broker.
    fn remap(&self, leader: &'static str) {
        for (name, broker) in NAMES.into_iter().zip(&self.brokers) {
            broker.clear_requests();
            broker.script(move |seen| match seen.code() {
                310 | 320 if name != leader => Act::Reply(Reply::code(501)),
                _ => ack_sends(seen),
            });
        }
        let routes = Routes::new(&NAMES.map(|name| (name, 0, "127.0.0.1:1")));
        let body = routes.static_route_body(&[leader; 8]);
        self.name_server.script(move |_| Act::Reply(Reply::body(body.clone())));
    }

    /// A rejected message would wait for an hour.
    fn harness(&self) -> Harness {
        let addresses = self.brokers.iter().map(ScriptedPeer::address);
        let brokers = Vec::from_iter(NAMES.into_iter().zip(addresses));
        let config = LaneConfig { slow: (HOUR, HOUR), ..lane_config() };
        Harness::start_with(&brokers, &self.name_server, Arc::new(SystemClock::new()), config)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_follow_their_logical_queue_in_order() {
    for send in [send as fn(i32, usize) -> Command, sharded] {
        let cluster = StaticCluster::new().await;
        let harness = cluster.harness();
        for (round, leader) in [1, 2, 0].into_iter().enumerate() {
            cluster.remap(NAMES[leader]);
            let numbers = 20 * round..20 * (round + 1);
            let due = numbers.clone().map(|n| harness.store.hold(&send(6, n), "a", past()));
            harness.make_due(due.collect());
            harness.store.until_completed(numbers.end).await;
            let received = cluster.brokers[leader].requests_of(310);
            assert_eq!(bodies(&received), Vec::from_iter(numbers.map(|n| n.to_string())));
            assert!(received.iter().all(|seen| seen.ext("e") == "6"));
        }
        harness.assert_idle(60).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_arrive_after_their_former_leader_is_removed() {
    let mut cluster = StaticCluster::new().await;
    cluster.remap("c");
    let harness = cluster.harness();
    cluster.brokers[0].stop().await;
    harness.make_due(vec![harness.store.hold(&send(6, 0), "a", past())]);
    harness.store.until_completed(1).await;
    assert_eq!(cluster.brokers[2].requests_of(310)[0].ext("e"), "6");
}
