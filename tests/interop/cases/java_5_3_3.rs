//! The Java client 5.3.3 with a 4.9.7 broker. The broker treats the properties written by the 5.x
//! timer setters as user properties and ignores them.

use crate::child_guard::now_ms;
use crate::driver::{Client, Consumer, Producer, Send};
use crate::harness::{self, RECEIVE_TIMEOUT, assert_relayed, find};

use super::delay_properties::{assert_complete, check_arrivals, send_in_every_mode};

const KINDS: [(&str, i64); 5] = [
    ("setDelayTimeMs", 1234),
    ("setDelayTimeSec", 2000),
    ("setDeliverTimeMs", 1700),
    ("setDelayTimeLevel", 1000),
    ("__STARTDELIVERTIME", 1500),
];

#[test]
fn timer_setters_work_only_through_the_proxy() {
    let harness = harness::lock();
    let java = harness.driver(Client::JAVA_5_3_3);
    let topic = harness.topic("Newer", 4);
    let proxy = harness.proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let consumer = Consumer::start(&java, &proxy.namesrv, &topic);
    let producer = Producer::start(&java, &proxy.namesrv);

    let expected = send_in_every_mode(&proxy, &producer, &topic, &KINDS);
    check_arrivals(&expected, &[&direct_consumer, &consumer]);
    assert_eq!(harness.stored_count(&topic, 4), i64::try_from(expected.len()).expect("in range"));

    let plain = producer.must_send(&Send::new(&topic, "plain"));
    assert_relayed(&plain, &harness.cluster);
    assert_complete(&plain);

    let direct = Producer::start(&java, &harness.cluster.namesrv);
    let due = now_ms() + 3_600_000;
    let setters =
        [("setDelayTimeMs", 3_600_000), ("setDelayTimeSec", 3_600), ("setDeliverTimeMs", due)];
    for (setter, value) in setters {
        let body = format!("direct {setter}");
        let sent =
            direct.must_send(&Send::new(&topic, &body).with_delay(setter, &value.to_string()));
        assert_relayed(&sent, &harness.cluster);
    }
    for receiver in [&direct_consumer, &consumer] {
        let messages = receiver.messages(expected.len() + 1 + setters.len(), RECEIVE_TIMEOUT);
        assert_eq!(find(&messages, "plain").offset_msg_id, plain.result().offset_msg_id);
        for (setter, _) in setters {
            let message = find(&messages, &format!("direct {setter}"));
            assert!(message.store_timestamp < due, "a stock broker held it: {message:?}");
        }
    }
}
