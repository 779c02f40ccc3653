//! A client on another host gets the broker's own verdict, although the proxy is whitelisted.

use std::net::TcpStream;

use test_support::wire::{Packet, request, response};

use super::site::{
    Account, GROUP, OPERATOR, SECRET, Site, TOPIC, broker_port, exchange, must_call,
    new_unique_key, send, sign,
};
use crate::child_guard::poll_until;
use crate::harness::RECEIVE_TIMEOUT;
use crate::process::ProxyProcess;
use crate::proxy::start_proxy;

const UPDATE_CONFIG: i32 = 25;
const DELETE_TOPIC: i32 = 215;
const KEYS: [&str; 4] = ["publisher", "subscriber", "outsider", OPERATOR];
const HEARTBEAT: &str = r#"{"clientID":"c","producerDataSet":[],"consumerDataSet":[{
    "groupName":"readers","consumeType":"CONSUME_PASSIVELY","messageModel":"CLUSTERING",
    "subscriptionDataSet":[{"topic":"Orders","subString":"*"}]}]}"#;

fn accounts() -> [Account; 3] {
    [
        ("publisher", vec![("Topic:Orders", "Pub")]),
        ("outsider", vec![("Topic:Orders", "Sub")]),
        ("subscriber", vec![("Topic:Orders", "Sub"), ("Group:readers", "Sub")]),
    ]
}

/// Both the broker and the proxy take a client at 127.0.0.9 for one on another host.
fn call_from_afar(address: &str, request: &Packet) -> Packet {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let stream: TcpStream = runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.9:0".parse().unwrap()).unwrap();
        socket.connect(address.parse().unwrap()).await.unwrap().into_std().unwrap()
    });
    stream.set_nonblocking(false).unwrap();
    exchange(stream, request)
}

fn requests() -> Vec<Packet> {
    let queue = [("consumerGroup", GROUP), ("topic", TOPIC), ("queueId", "0")];
    let pull = [
        ("queueOffset", "0"),
        ("maxMsgNums", "1"),
        ("sysFlag", "4"),
        ("subscription", "*"),
        ("subVersion", "0"),
        ("commitOffset", "0"),
        ("suspendTimeoutMillis", "0"),
    ];
    vec![
        send(TOPIC, &new_unique_key(), &[]),
        send(TOPIC, &new_unique_key(), &[("TIMER_DELAY_SEC", "3600")]),
        send("%RETRY%readers", &new_unique_key(), &[]),
        Packet::new(request::PULL, &[&queue[..], &pull].concat()),
        Packet::new(request::HEARTBEAT, &[]).with_body(HEARTBEAT),
        Packet::new(request::CONSUMER_LIST, &queue),
        Packet::new(request::MAX_OFFSET, &queue),
        Packet::new(DELETE_TOPIC, &[("topic", "Unused")]),
    ]
}

#[test]
fn a_whitelist_admits_no_client_that_the_broker_would_deny() {
    // The second one continues the last account.
    for whitelist in
        ["globalWhiteRemoteAddresses: [127.0.0.1]\n", "    whiteRemoteAddress: 127.0.0.1\n"]
    {
        let site = Site::start("4.9.7", &accounts(), whitelist);
        let with_rules = ProxyProcess::start(site.settings(OPERATOR));
        let without_rules = start_proxy(&site.cluster.namesrv, &[]);
        let ports = [site.cluster.broker(), broker_port(&with_rules), broker_port(&without_rules)];
        let is_denied = |it: &Packet| it.remark.contains("AclException");
        for request in requests() {
            let signed = KEYS.iter().flat_map(|key| {
                [SECRET, "wrong-secret"].map(|secret| sign(request.clone(), key, secret))
            });
            for request in signed.chain([request.clone()]) {
                let [direct, checked, unchecked] =
                    ports.each_ref().map(|port| call_from_afar(port, &request));
                assert_eq!(is_denied(&checked), is_denied(&direct), "{request:?}: {checked:?}");
                let is_refused = is_denied(&unchecked) || unchecked.code == response::ILLEGAL;
                assert!(is_refused || !is_denied(&direct), "{request:?}: {unchecked:?}");
            }
        }
    }
}

#[test]
fn acl_that_is_enabled_at_run_time_counts_from_the_restart() {
    let mut site = Site::start_with("4.9.7", &accounts(), "", "aclEnable=false");
    let update = Packet::new(UPDATE_CONFIG, &[]).with_body("aclEnable=true\n");
    must_call(&site.cluster.broker(), OPERATOR, update);
    let proxy = start_proxy(&site.cluster.namesrv, &[]);
    let port = broker_port(&proxy);
    let delayed = || send(TOPIC, &new_unique_key(), &[("TIMER_DELAY_SEC", "3600")]);
    for request in [send(TOPIC, &new_unique_key(), &[]), delayed()] {
        assert_eq!(call_from_afar(&port, &request).code, response::OK);
    }

    site.cluster.stop_broker(0);
    site.cluster.brokers[0].settings += "aclEnable=true\n";
    site.cluster.start_brokers(&[0]);
    let is_open = || TcpStream::connect(&port).ok().map(drop);
    poll_until(RECEIVE_TIMEOUT, || proxy.log(), is_open);
    let rejected = call_from_afar(&port, &sign(delayed(), "publisher", "wrong-secret"));
    assert!(rejected.remark.contains("--acl file"), "{rejected:?}");
}
