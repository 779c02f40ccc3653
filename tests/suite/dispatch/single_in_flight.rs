//! Each queue has one request in flight, so that the broker stores its messages in order.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;

use super::harness::{Harness, lane_config};
use super::{bodies, past, send};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, ack_sends};

async fn start_harness(broker: &ScriptedPeer, batches_after: Option<Duration>) -> Harness {
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let config = LaneConfig { batches_after, ..lane_config() };
    let brokers = [("a", broker.address())];
    Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), config)
}

/// A broker that responds to sends only when the test tells it to.
async fn slow_broker() -> ScriptedPeer {
    ScriptedPeer::start(|seen| if seen.bodies().is_empty() { ack_sends(seen) } else { Act::Never })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_messages_wait_for_the_response_and_are_batched() {
    for batches_after in [Some(Duration::ZERO), None] {
        let broker = slow_broker().await;
        let harness = start_harness(&broker, batches_after).await;
        let due_ms = past();
        let hold = |queue, number| harness.store.hold(&send(queue, number), "a", due_ms);
        harness.make_due(vec![hold(0, 0)]);
        harness.make_due((1..=5).map(|number| hold(0, number)).collect());
        // Another queue is not blocked, so its message shows that the first queue is waiting.
        harness.make_due(vec![hold(1, 9)]);
        let has_bodies =
            |count| move |log: &crate::support::peer::PeerLog| bodies(&log.requests).len() == count;
        let log = broker.until("one message per queue", has_bodies(2)).await;
        assert_eq!(bodies(&log.requests), ["0", "9"]);
        broker.respond(&log.requests[0], &Reply::stored(0, 0));
        if batches_after.is_some() {
            let log = broker.until("the remaining messages", has_bodies(7)).await;
            assert_eq!(bodies(&log.requests[2..]), ["1", "2", "3", "4", "5"]);
            assert_eq!(log.requests.len(), 3, "in one request");
        } else {
            let log = broker.until("the next message", has_bodies(3)).await;
            assert_eq!(bodies(&log.requests[2..]), ["1"]);
        }
    }
}

/// With a hung slave, a broker takes 5 s per request, so a long queue would block all its clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_flight_limit_stays_low_until_broker_responds() {
    let broker = slow_broker().await;
    let harness = start_harness(&broker, None).await;
    let due_ms = past() - 5_000;
    let hold = |number| harness.store.hold(&send(number % 4, number as usize), "a", due_ms);
    harness.make_due((0..400).map(hold).collect());
    let has_bodies =
        |count| move |log: &crate::support::peer::PeerLog| bodies(&log.requests).len() == count;
    let log = broker.until("the initial requests", has_bodies(16)).await;
    broker.respond(&log.requests[0], &Reply::stored(0, 0));
    broker.until("the limit to grow by one", has_bodies(18)).await;
    assert_eq!(harness.metrics.dispatch_in_flight.get(), 17);
}

/// Incompatible messages go in consecutive batches, and a rejected message is skipped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_several_producers_are_stored_in_order() {
    let broker = ScriptedPeer::start(|seen| match seen.bodies().iter().any(|b| b == "bad") {
        true => Act::Reply(Reply::code(13).remark("the message is illegal")),
        // Simulates several broker threads, one of them slower.
        false if seen.ext("a") == "slow" => {
            Act::Later(Duration::from_millis(2), Reply::stored(0, 0))
        }
        false => ack_sends(seen),
    })
    .await;
    let harness = start_harness(&broker, Some(Duration::ZERO)).await;
    let due_ms = past() - 5_000;
    let due: Vec<_> = (0..300)
        .map(|number| {
            let body = if number == 150 { "bad".to_owned() } else { number.to_string() };
            let mut send = send_v2("Orders", 0, "DELAY\u{1}3", body);
            let group = if number % 7 < 3 { "slow" } else { "fast" };
            send.header.ext.set("a".into(), group.into());
            // The slow producer compresses its bodies.
            send.header.ext.set("f".into(), u8::from(group == "slow").to_string().into());
            harness.store.hold(&send, "a", due_ms)
        })
        .collect();
    harness.make_due(due);
    harness.store.until_completed(299).await;
    let stored = harness.store.completed().into_iter().map(|due| due.lsn).collect::<Vec<_>>();
    // Each request is written only after the previous response.
    assert!(stored.is_sorted(), "{stored:?}");
    let mut sent = bodies(&broker.requests());
    sent.retain(|body| body != "bad");
    sent.dedup();
    assert!(sent.len() < 299 + 64, "only the rejected batch is resent");
}
