//! Control tests of stock RocketMQ 4.9.7 without the proxy. They also show that the assertions in
//! the other tests can detect a difference.

use crate::child_guard::now_ms;
use crate::cluster::route;
use crate::driver::Send;
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, assert_relayed, find};

use super::leftover_properties::level_queue_offsets;

#[test]
fn a_stock_broker_delivers_absolute_times_at_once() {
    let harness = harness::lock();
    let topic = harness.topic("ControlTime", 4);
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&harness.cluster.namesrv);
    let due = now_ms() + 3_600_000;

    let sent = producer.must_send(&Send::new(&topic, "time").property("__STARTDELIVERTIME", due));

    assert_relayed(&sent, &harness.cluster);
    let messages = direct_consumer.messages(1, RECEIVE_TIMEOUT);
    let message = find(&messages, "time");
    assert!(message.store_timestamp < due, "held by a stock broker: {message:?}");
    assert_eq!(message.msg_id, sent.result().msg_id);
    assert_eq!(message.offset_msg_id, sent.result().offset_msg_id);
}

#[test]
fn stock_broker_delays_levels_through_its_schedule_topic() {
    let harness = harness::lock();
    let topic = harness.topic("ControlLevel", 1);
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&harness.cluster.namesrv);
    let before = level_queue_offsets(&harness);

    let sent = producer.must_send(&Send::new(&topic, "level 1").with("delayLevel", 1));

    let messages = direct_consumer.messages(1, RECEIVE_TIMEOUT);
    DueWindow::after(&sent, 1000).check(find(&messages, "level 1"));
    let after = level_queue_offsets(&harness);
    assert_eq!(after[0], before[0] + 1, "level 1 did not pass through SCHEDULE_TOPIC_XXXX");
    assert_eq!(after[1..], before[1..]);
    assert!(messages[0].properties.contains_key("REAL_TOPIC"), "{messages:?}");
}

#[test]
fn the_name_server_routes_to_the_broker_itself() {
    let harness = harness::lock();
    let topic = harness.topic("ControlRoute", 1);

    let body = route(&harness.cluster.namesrv, &topic).expect("a route");

    assert!(body.contains(&harness.cluster.broker()), "{body}");
}
