//! Topics whose queue count changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;

use super::failover::route;
use super::harness::{Harness, lane_config};
use super::{past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, without_acl};
use crate::support::with_timeout;

/// The remark quotes the topic name, which must not be mistaken for a busy response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_named_busy_is_not_mistaken_for_overload() {
    let name_server = ScriptedPeer::name_server(&route(&[("a", 4, 6)]), "{}").await;
    let broker = ScriptedPeer::start(without_acl(|seen| {
        Act::Reply(match seen.ext("e").parse().unwrap() {
            queue @ ..4 => Reply::stored(queue, 0),
            queue => Reply::code(1).remark(&format!(
                "request queueId[{queue}] is illegal, TopicConfig [topicName=busy-t, \
                 readQueueNums=4, writeQueueNums=4] Producer: 127.0.0.1:5"
            )),
        })
    }))
    .await;
    let brokers = [("a", broker.address())];
    let harness =
        Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), lane_config());
    harness.make_due(vec![harness.store.hold(&send_v2("busy-t", 7, "", "x"), "a", past())]);
    harness.store.until_completed(1).await;
    assert_eq!(broker.requests().last().unwrap().ext("e"), "3");
    assert_eq!(harness.retries("busy"), 0);
    harness.assert_idle(1).await;
}

/// All messages of a removed queue go to the same remaining queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_queue_is_remapped() {
    let route = r#"{"brokerDatas":[{"brokerAddrs":{0:"127.0.0.1:1"},"brokerName":"a","cluster":"c"}],
        "filterServerTable":{},"queueDatas":[
        {"brokerName":"b","perm":6,"readQueueNums":8,"topicSysFlag":0,"writeQueueNums":8},
        {"brokerName":"a","perm":6,"readQueueNums":4,"topicSysFlag":0,"writeQueueNums":4}]}"#;
    let name_server = ScriptedPeer::name_server(route, "{}").await;
    let broker = ScriptedPeer::start(without_acl(|seen| {
        let queue: i32 = seen.ext("e").parse().unwrap();
        Act::Reply(match queue {
            ..4 => Reply::stored(queue, 0),
            _ => {
                Reply::code(1).remark(&format!("request queueId[{queue}] is illegal, TopicConfig"))
            }
        })
    }))
    .await;
    let brokers = [("a", broker.address())];
    let clock = Arc::new(SystemClock::new());
    let harness = Harness::start_with(&brokers, &name_server, clock, lane_config());
    let due =
        (0..80).map(|n| harness.store.hold(&send(7 - n % 2, 0), "a", past() + i64::from(n) - 80));
    harness.make_due(due.collect());
    harness.store.until_completed(80).await;
    let mut stored = BTreeMap::new();
    for seen in broker.requests() {
        *stored.entry(seen.ext("e")).or_insert(0) += 1;
    }
    assert_eq!((stored["3"], stored["2"]), (40, 40));
    // One initial route lookup and at most one per lane, not one per message.
    let lookups = name_server.requests_of(105);
    assert!(lookups.len() <= 3, "{}", lookups.len());
    assert_eq!(lookups[0].ext("topic"), "Orders");
    assert_eq!(harness.retries("queue"), stored["6"] + stored["7"]);
    harness.assert_idle(80).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lanes_of_a_topic_without_queues_keep_their_backoff() {
    let name_server = ScriptedPeer::name_server(&route(&[("a", 0, 6)]), "{}").await;
    let broker = ScriptedPeer::start(|seen| match seen.ext("b").as_str() {
        "Orders" => Act::Reply(Reply::code(1).remark("request queueId[0] is illegal")),
        _ => Act::Reply(Reply::stored(0, 0)),
    })
    .await;
    let other = ScriptedPeer::broker().await;
    let hour = Duration::from_secs(3_600);
    let config = LaneConfig { pause: (hour, hour), ..lane_config() };
    let brokers = [("a", broker.address()), ("b", other.address())];
    let harness = Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), config);
    for queue in [0, 1] {
        harness.make_due(vec![harness.store.hold(&send(queue, 0), "a", past())]);
        let is_blocked = || harness.metrics.dispatch_unwritable.get() > 0;
        broker.until_requests(310, queue as usize + 1).await;
        with_timeout("a blocked lane", until(is_blocked)).await;
    }
    // Enough round trips for a loop to show.
    for number in 1..=100 {
        harness.make_due(vec![harness.store.hold(&send_v2("Other", 0, "", "x"), "b", past())]);
        harness.store.until_completed(number).await;
    }
    assert!(broker.requests().len() <= 10, "{}", broker.requests().len());
}
