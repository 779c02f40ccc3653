//! A delivered message keeps its delay level, as with the broker's own timer, unless that would
//! delay it again.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;
use rocketmq_timer_proxy::remoting::batch::Entries;
use rocketmq_timer_proxy::remoting::properties::Properties;

use super::harness::{Harness, lane_config};
use super::{past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{
    Act, GET_BROKER_CONFIG, ReceivedRequest, Reply, ScriptedPeer, ack_sends,
};
use crate::support::with_timeout;

async fn start_harness(broker: &ScriptedPeer) -> Harness {
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let config = LaneConfig { batches_after: Some(Duration::ZERO), ..lane_config() };
    let brokers = [("a", broker.address())];
    Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), config)
}

/// Delivers `count` messages with a delay level, one at a time.
async fn deliver(harness: &Harness, count: usize) {
    for number in 0..count {
        harness.make_due(vec![harness.store.hold(&send(0, number), "a", past())]);
        with_timeout("a delivery", harness.store.until_completed(number + 1)).await;
    }
}

/// The delay level of each message in a request, or 0 if it has none.
fn levels(seen: &ReceivedRequest) -> Vec<i32> {
    let level = |properties: Properties<'_>| {
        let level = properties.get("DELAY").map(|level| String::from_utf8_lossy(level).parse());
        level.map_or(0, Result::unwrap)
    };
    match seen.code() {
        320 => Entries::new(&seen.request.body).map(|e| level(e.unwrap().properties)).collect(),
        _ => vec![level(Properties::new(seen.ext("i").as_bytes()))],
    }
}

/// Includes the first message on a connection, when the broker's version is not yet known.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_message_keeps_its_level() {
    let broker = ScriptedPeer::broker().await;
    let harness = start_harness(&broker).await;
    deliver(&harness, 3).await;
    let sends = broker.requests_of(320);
    assert_eq!(sends.iter().map(levels).collect::<Vec<_>>(), [[3]; 3]);
    assert!(sends.iter().all(|seen| seen.ext("heldUntilDueByTimerProxy") == "true"));
    assert_eq!(broker.requests().len(), 3);
    assert_eq!(broker.own_requests_of(GET_BROKER_CONFIG).len(), 1, "read once per connection");
    harness.assert_idle(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_rejection_is_remembered() {
    let broker = ScriptedPeer::start(|seen| match seen.code() {
        320 => Act::Reply(Reply::code(13).remark("the message is illegal")),
        _ => ack_sends(seen),
    })
    .await;
    let harness = start_harness(&broker).await;
    deliver(&harness, 20).await;
    assert_eq!(broker.requests_of(320).len(), 1);
    let plain = broker.requests_of(310);
    assert_eq!(plain.iter().flat_map(levels).collect::<Vec<_>>(), [0; 20]);
    harness.assert_idle(20).await;
}

/// 4.8.0 loses batches with DLedger, and a 5.x broker has timers of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_brokers_that_are_known_to_store_batches_get_them() {
    for (version, config, gets_batches) in [
        (373, "enableDLegerCommitLog=false", true),
        (373, "enableDLegerCommitLog=true", false),
        (373, "", false),
        (393, "enableDLegerCommitLog=true", true),
        (408, "enableDLegerCommitLog=false", false),
        (413, "enableDLegerCommitLog=false", false),
    ] {
        let broker = ScriptedPeer::start(move |seen| {
            let reply = match seen.code() {
                GET_BROKER_CONFIG => Reply::body(config),
                _ => Reply::stored(0, 0),
            };
            let mut response = reply.to(&seen.request);
            response.header.version = version;
            Act::Raw(response.encode())
        })
        .await;
        let harness = start_harness(&broker).await;
        deliver(&harness, 3).await;
        let sent: Vec<_> = broker.requests().iter().map(|it| (it.code(), levels(it))).collect();
        let expected = if gets_batches { (320, vec![3]) } else { (310, vec![0]) };
        assert_eq!(sent, vec![expected; 3], "{version} {config}");
    }
}

fn named(name: &'static str) -> impl Fn(&ReceivedRequest) -> Act {
    move |seen| match seen.code() {
        GET_BROKER_CONFIG => Act::Reply(Reply::body(format!("brokerName={name}"))),
        _ => ack_sends(seen),
    }
}

/// The name servers still list the address for the broker that had it before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_broker_at_the_same_address_gets_nothing() {
    let broker = ScriptedPeer::start(named("b")).await;
    let harness = start_harness(&broker).await;
    harness.make_due(vec![harness.store.hold(&send(0, 0), "a", past())]);
    with_timeout("retries", until(|| harness.retries("no_master") > 2)).await;
    assert!(broker.requests().is_empty());
    broker.script(named("a"));
    broker.close_all();
    harness.store.until_completed(1).await;
}

/// `mqadmin updateBrokerConfig` closes no connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_that_is_renamed_at_run_time_gets_its_messages() {
    let broker = ScriptedPeer::start(named("b")).await;
    let harness = start_harness(&broker).await;
    harness.make_due(vec![harness.store.hold(&send(0, 0), "a", past())]);
    with_timeout("a retry", until(|| harness.retries("no_master") > 0)).await;
    broker.script(named("a"));
    harness.store.until_completed(1).await;
}

/// The topic is created later. Batching did not cause the rejection, so it stays enabled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_keeps_its_level_after_topic_rejection() {
    let broker = ScriptedPeer::start(|seen| match seen.code() {
        GET_BROKER_CONFIG => ack_sends(seen),
        _ => Act::Reply(Reply::code(17).remark("topic[New] not exist, apply first please!")),
    })
    .await;
    let harness = start_harness(&broker).await;
    harness.make_due(vec![harness.store.hold(&send_v2("New", 0, "DELAY\u{1}5", "x"), "a", past())]);
    with_timeout("rejections", until(|| harness.retries("refused") > 1)).await;
    broker.script(ack_sends);
    harness.store.until_completed(1).await;
    assert!(broker.requests_of(310).is_empty());
    assert_eq!(levels(broker.requests().last().unwrap()), [5]);
    harness.assert_idle(1).await;
}
