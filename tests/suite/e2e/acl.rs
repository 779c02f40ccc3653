//! Nobody gets through the proxy what the broker's ACL would deny on a direct connection.

use std::sync::Arc;

use bytes::Bytes;
use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::remoting::command::Command;
use test_support::accounts::{Account, Sender, acl_file};
use test_support::wire::Packet;

use super::harness::{Proxy, TestClock, cluster_body, hold_all, oneway};
use super::validation::{NO_KEY_REMARK, acl_broker, remark};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, GET_BROKER_CONFIG, Reply, ScriptedPeer, ack_sends};

/// A client with this address counts as one on another host.
const REMOTE: [u8; 4] = [127, 0, 0, 9];
const LATER: &str = "TIMER_DELAY_SEC\u{1}600\u{2}";
const HEARTBEAT: &str = r#"{"clientID":"c","consumerDataSet":[{"groupName":"readers",
    "subscriptionDataSet":[{"topic":"Orders"}]}],"producerDataSet":[]}"#;

/// With `rules`, the proxy has `--acl file`. Also returns its name server.
async fn start(broker: &ScriptedPeer, rules: Option<&str>) -> (Proxy, ScriptedPeer) {
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let conf = rules.map(|rules| {
        std::fs::write(dir.path().join("plain_acl.yml"), rules).unwrap();
        dir.path().to_path_buf()
    });
    let configure = |settings: &mut Settings| settings.acl.rules = conf;
    let mut proxy =
        Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), configure).await;
    proxy.ready().await;
    (proxy, namesrv)
}

async fn remote_client(proxy: &Proxy) -> RawClient {
    RawClient::connect_from(REMOTE, proxy.port_of("broker-a", 0)).await
}

fn signed(sender: Sender, mut request: Command) -> Command {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let mut packet = Packet::new(request.header.code, &[]).with_body(request.body.clone());
    packet.ext = request.header.ext.iter().map(|(name, value)| (text(name), text(value))).collect();
    let fields = sender.sign(packet).ext.into_iter();
    request.header.ext = fields.map(|(name, value)| (name.into(), value.into())).collect();
    request
}

fn plain_send(body_bytes: usize) -> Command {
    send_v2("Orders", 0, "", "x".repeat(body_bytes))
}

fn pull() -> Command {
    Command::request(11, &[("topic", "Orders"), ("consumerGroup", "readers")], Bytes::new())
}

#[tokio::test]
async fn the_default_mode_rejects_delayed_sends_once_the_broker_has_acl() {
    let broker = ScriptedPeer::broker().await;
    let (proxy, _namesrv) = start(&broker, None).await;
    let delayed = || signed(Sender::Publisher, send_v2("Orders", 0, LATER, "x"));
    hold_all(&mut proxy.client().await, vec![delayed()]).await;

    broker.script(|seen| match seen.ext("Signature").is_empty() {
        true => Act::Reply(Reply::code(1).remark(NO_KEY_REMARK)),
        false => ack_sends(seen),
    });
    let asked = broker.own_requests_of(GET_BROKER_CONFIG).len();
    broker.close_all();
    broker.until_own_requests(GET_BROKER_CONFIG, asked + 1).await;
    let mut client = proxy.client().await;
    let response = client.call(delayed(), 1).await;
    assert_eq!(response.header.code, 13, "{response:?}");
    assert!(remark(&response).contains("--acl file, --acl-dir"), "{response:?}");
    assert_eq!(client.call(signed(Sender::Publisher, plain_send(1)), 2).await.header.code, 0);
    proxy.pending(1).await;

    client.send(oneway(delayed()), 3).await;
    proxy.pending(2).await;
}

#[tokio::test]
async fn without_rules_a_whitelisted_proxy_serves_only_its_own_host() {
    let broker = acl_broker(true).await;
    let (proxy, _namesrv) = start(&broker, None).await;
    let requests = [pull(), plain_send(1), plain_send(200_000), send_v2("Orders", 0, LATER, "x")];
    let mut remote = remote_client(&proxy).await;
    for request in requests.clone() {
        let response = remote.call(signed(Sender::Publisher, request), 1).await;
        assert_eq!(response.header.code, 13, "{response:?}");
        assert!(remark(&response).contains("globalWhiteRemoteAddresses"), "{response:?}");
    }
    assert_eq!(broker.requests().len(), 0);
    assert_eq!(proxy.metrics.upstream_white_listed.get(), 1);
    let mut local = proxy.client().await;
    for request in requests {
        assert_eq!(local.call(request, 1).await.header.code, 0);
    }
}

#[tokio::test]
async fn a_whitelisted_proxy_applies_the_rules_to_relayed_requests() {
    let broker = acl_broker(true).await;
    let (proxy, _namesrv) = start(&broker, Some(&acl_file())).await;
    let mut client = remote_client(&proxy).await;
    let heartbeat = |body: String| Command::request(34, &[], body.into());
    let respelled = HEARTBEAT.replace("consumerDataSet", "consumer_data_set");
    let delete_topic = || Command::request(215, &[("topic", "Orders")], Bytes::new());
    let offset = || Command::request(30, &[("topic", "Orders")], Bytes::new());
    for (sender, request, denial) in [
        (Sender::Unsigned, pull(), "No accessKey"),
        (Sender::Unsigned, offset(), "No accessKey"),
        (Sender::WrongSecret, plain_send(200_000), "Check signature failed"),
        (Sender::Subscriber, plain_send(1), "topic:Orders; the account Subscriber-key needs PUB"),
        (Sender::Partner, pull(), "topic:Orders; the account Partner-key needs SUB"),
        (Sender::Partner, heartbeat(HEARTBEAT.into()), "needs SUB"),
        (Sender::Partner, heartbeat(respelled), "unreadable heartbeat"),
        (Sender::Publisher, delete_topic(), "Need admin permission"),
    ] {
        let response = client.call(signed(sender, request), 1).await;
        assert!(response.header.code == 1 && remark(&response).contains(denial), "{response:?}");
    }
    assert_eq!(broker.requests().len(), 0);
    let allowed = [
        (Sender::Subscriber, pull()),
        (Sender::Subscriber, heartbeat(HEARTBEAT.into())),
        (Sender::Partner, offset()),
        (Sender::Partner, plain_send(1)),
        (Sender::Partner, plain_send(200_000)),
    ];
    for (sender, request) in allowed.clone() {
        let response = client.call(signed(sender, request), 1).await;
        assert_eq!(response.header.code, 0, "{response:?}");
    }
    assert_eq!(broker.requests().len(), allowed.len());
}

#[tokio::test]
async fn an_account_that_whitelists_the_proxy_still_needs_its_secret() {
    let listed = Account::Publisher.key();
    let rules = acl_file().replace(
        &format!("accessKey: {listed}\n"),
        &format!("accessKey: {listed}\n    whiteRemoteAddress: 127.0.0.1\n"),
    );
    for (rules, codes) in [(None, [13, 13, 0]), (Some(&*rules), [1, 0, 0])] {
        let broker = ScriptedPeer::start(|seen| match seen.ext("AccessKey") {
            key if key == Account::Publisher.key() => ack_sends(seen),
            key if key == Account::Partner.key() && seen.code() == 310 => ack_sends(seen),
            _ => Act::Reply(Reply::code(1).remark(NO_KEY_REMARK)),
        })
        .await;
        let (proxy, _namesrv) = start(&broker, rules).await;
        let mut client = remote_client(&proxy).await;
        let senders = [Sender::WrongSecret, Sender::Publisher, Sender::Partner];
        for (sender, code) in senders.repeat(2).into_iter().zip(codes.repeat(2)) {
            let response = client.call(signed(sender, plain_send(1)), 1).await;
            assert_eq!(response.header.code, code, "{sender:?}: {response:?}");
        }
        let probes = broker.own_requests_of(46);
        assert_eq!(probes.iter().filter(|it| it.ext("AccessKey") == listed).count(), 1);
    }
}

/// Only ACL that is in effect fails to parse the proxy's empty heartbeat.
#[tokio::test]
async fn acl_counts_from_the_brokers_restart_even_if_its_configuration_is_unreadable() {
    let changed = r#"{"counter":1,"timestamp":1}"#;
    for (is_in_effect, is_busy) in [(false, false), (true, false), (false, true), (true, true)] {
        let broker = ScriptedPeer::start(move |seen| match seen.code() {
            GET_BROKER_CONFIG if is_busy => Act::Reply(Reply::code(2)),
            GET_BROKER_CONFIG => {
                Act::Reply(Reply::body("aclEnable=true\n").with("version", changed))
            }
            34 if seen.request.body.is_empty() => {
                Act::Reply(Reply::code(1).remark(if is_in_effect {
                    NO_KEY_REMARK
                } else {
                    "java.lang.NullPointerException"
                }))
            }
            _ => ack_sends(seen),
        })
        .await;
        let (proxy, _namesrv) = start(&broker, None).await;
        let response = remote_client(&proxy).await.call(plain_send(1), 1).await;
        let expected = if is_in_effect { 13 } else { 0 };
        assert_eq!(response.header.code, expected, "busy: {is_busy}, {response:?}");
    }
}
