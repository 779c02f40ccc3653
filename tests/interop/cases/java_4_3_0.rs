//! The Java client 4.3.0. By default it sends through the VIP channel (broker port minus 2), and
//! creates topics from a default topic that newer brokers do not have.

use serde_json::json;

use crate::child_guard::poll_until;
use crate::cluster::route;
use crate::driver::{Client, Consumer, Producer, Send};
use crate::harness::{self, RECEIVE_TIMEOUT, assert_relayed, find};
use crate::sockets::connections_to;

use super::delay_properties::{assert_complete, check_arrivals, send_in_every_mode};

const KINDS: [(&str, i64); 3] =
    [("setDelayTimeLevel", 1000), ("__STARTDELIVERTIME", 1500), ("TIMER_DELAY_MS", 1234)];

#[test]
fn delays_work_over_vip_channel_with_auto_created_topic() {
    let harness = harness::lock();
    let java = harness.driver(Client::JAVA_4_3_0);
    let topic = format!("CreatedBy430-{}", std::process::id());
    let proxy = harness.proxy();
    let port = harness.cluster.broker_port();
    let producer =
        Producer::start_with(&java, &proxy.namesrv, &json!({"createTopicKey": "TBW102"}));

    let plain = producer.must_send(&Send::new(&topic, "plain"));

    assert_relayed(&plain, &harness.cluster);
    assert_complete(&plain);
    assert_eq!(connections_to(&proxy, port - 2).len(), 1, "the VIP channel was not used");
    poll_until(
        RECEIVE_TIMEOUT,
        || format!("a route for {topic}"),
        || route(&proxy.namesrv, &topic),
    );
    let direct_consumer = harness.direct_consumer(&topic);
    let consumer = Consumer::start(&java, &proxy.namesrv, &topic);

    let expected = send_in_every_mode(&proxy, &producer, &topic, &KINDS);

    for receiver in [&direct_consumer, &consumer] {
        let messages = receiver.messages(1 + expected.len(), RECEIVE_TIMEOUT);
        let message = find(&messages, "plain");
        assert_eq!(message.offset_msg_id, plain.result().offset_msg_id);
        assert_eq!(message.queue_offset, plain.result().queue_offset);
    }
    check_arrivals(&expected, &[&direct_consumer, &consumer]);
    assert_eq!(
        harness.stored_count(&topic, 4),
        1 + i64::try_from(expected.len()).expect("in range")
    );
}
