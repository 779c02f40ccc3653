//! A client that uses binary headers, on a broker whose other clients use JSON headers.

use crate::cluster::route;
use crate::driver::{Client, Consumer, Producer, Send};
use crate::fault::FaultRelay;
use crate::frame_recorder;
use crate::harness::{self, RECEIVE_TIMEOUT, assert_relayed, find};
use crate::proxy::start_proxy;

use super::delay_properties::{KINDS, assert_complete, check_arrivals, send_in_every_mode};
use super::relative_delay::broker_address;

/// The advertised address, at which the frame recorder listens.
const RECORDER_HOST: &str = "127.0.0.2";

#[test]
fn every_delay_property_works_with_binary_headers() {
    let harness = harness::lock();
    let java = harness.driver(Client::JAVA_4_9_7_BINARY);
    let topic = harness.topic("Binary", 4);
    let proxy = start_proxy(&harness.cluster.namesrv, &["--advertise", RECORDER_HOST]);
    let recorder_address =
        broker_address(&route(&proxy.namesrv, &topic).expect("a route"), RECORDER_HOST);
    let relay =
        FaultRelay::spawn_at(recorder_address, format!("127.0.0.1:{}", recorder_address.port()));
    let recording = frame_recorder::install(&relay);
    // One consumer uses JSON headers and the other binary headers.
    let direct_consumer = harness.direct_consumer(&topic);
    let consumer = Consumer::start(&java, &proxy.namesrv, &topic);
    let producer = Producer::start(&java, &proxy.namesrv);

    let expected = send_in_every_mode(&proxy, &producer, &topic, &KINDS);

    check_arrivals(&expected, &[&direct_consumer, &consumer]);
    let all_sends = u64::try_from(expected.len()).expect("in range");
    assert_eq!(recording.clients.json(), Vec::<String>::new(), "the client sent JSON headers");
    assert!(
        recording.clients.binary() >= all_sends,
        "{} binary headers",
        recording.clients.binary()
    );
    // A broker always responds to a suspended pull in JSON, but send responses must be binary.
    let responses = all_sends - all_sends / 4;
    let in_json = recording.servers.json();
    assert!(in_json.iter().all(|header| !header.contains("msgId")), "{in_json:?}");
    assert!(
        recording.servers.binary() >= responses,
        "{} binary responses",
        recording.servers.binary()
    );
    assert_eq!(harness.stored_count(&topic, 4), i64::try_from(expected.len()).expect("in range"));

    let plain = producer.must_send(&Send::new(&topic, "plain"));
    assert_relayed(&plain, &harness.cluster);
    assert_complete(&plain);
    for receiver in [&direct_consumer, &consumer] {
        let messages = receiver.messages(expected.len() + 1, RECEIVE_TIMEOUT);
        assert_eq!(find(&messages, "plain").offset_msg_id, plain.result().offset_msg_id);
    }
}
