//! A message that the broker would reject at delivery is rejected at send time.

use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{
    Proxy, START, TestClock, cluster_body, hold_all, is_from_proxy, oneway, until,
};
use crate::support::client::{RawClient, send_v1, send_v2};
use crate::support::peer::{Act, GET_BROKER_CONFIG, Reply, ScriptedPeer};

/// Due in five seconds.
const DELAY: &str = "DELAY\u{1}2";

fn send_with_field(key: &'static str, value: &'static str) -> Command {
    let mut send = send_v1("Orders", 0, DELAY, "x");
    send.header.ext.set(key.into(), value.into());
    send
}

pub(super) fn remark(response: &Command) -> String {
    String::from_utf8(response.header.remark.clone().unwrap().to_vec()).unwrap()
}

#[tokio::test]
async fn rejects_messages_that_any_broker_would_reject() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    let long = format!("{DELAY}\u{2}k\u{1}{}", "v".repeat(32_766));
    let invalid = [
        (send_with_field("queueId", "0.0"), "queueId is not a valid integer"),
        (send_with_field("bornTimestamp", "now"), "bornTimestamp is not a valid integer"),
        (send_v2("Orders", 0, &long, "x"), "the limit is 32767"),
        (send_v2(&"t".repeat(128), 0, DELAY, "x"), "the limit is 127"),
    ];
    for (opaque, (send, expected)) in (0..).zip(invalid.clone()) {
        let response = client.call(send, opaque).await;
        assert_eq!(response.header.code, 13, "{expected}");
        assert!(remark(&response).contains(expected), "{}", remark(&response));
    }
    for (send, _) in invalid {
        client.send(oneway(send), 0).await;
    }
    hold_all(&mut client, vec![send_v2("Orders", 0, DELAY, "x")]).await;
    let metrics = &proxy.metrics;
    assert_eq!(count(&metrics.intercept_refused, "illegal"), 4);
    assert_eq!(count(&metrics.intercept_dropped, "illegal"), 4);
    until("one held message", || metrics.store_accepted.get() == 1).await;
    drop(client);
    proxy.stop().await;
}

/// A broker whose configuration has a small `maxMessageSize`.
async fn small_limit_broker() -> ScriptedPeer {
    ScriptedPeer::start(|seen| {
        Act::Reply(match seen.code() {
            GET_BROKER_CONFIG => {
                Reply::body("maxMessageSize=1000\nregionId=north\ntraceOn=false\n")
            }
            10 | 310 => Reply::stored(0, 0),
            _ => Reply::code(0),
        })
    })
    .await
}

#[tokio::test]
async fn rejects_messages_over_the_brokers_max_size() {
    let (clock, broker) = (TestClock::new(), small_limit_broker().await);
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let send = |len| send_v2("Orders", 0, DELAY, "x".repeat(len));
    let response = client.call(send(1_001), 1).await;
    assert_eq!(response.header.code, 13);
    assert!(
        remark(&response).contains("broker-a: its maxMessageSize is 1000"),
        "{}",
        remark(&response)
    );
    client.send(oneway(send(1_001)), 0).await;
    let response = client.call(send(1_000), 2).await;
    assert!(is_from_proxy(&response));
    // The response carries the broker's region and trace settings.
    let ext = ["MSG_REGION", "TRACE_ON"].map(|key| response.header.ext.get(key).unwrap().clone());
    assert_eq!(ext, ["north", "false"]);
    assert_eq!(count(&proxy.metrics.intercept_dropped, "illegal"), 1);
    let reads = || broker.own_requests_of(GET_BROKER_CONFIG).len();
    let before = reads();
    for _ in 0..10 {
        hold_all(&mut client, vec![send(1_000)]).await;
    }
    assert!(reads() < before + 10, "the config must be cached");
    clock.set(START + 5_000);
    proxy.delivered(11).await;
    drop(client);
    proxy.stop().await;
}

pub(super) const NO_KEY_REMARK: &str =
    "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";

/// A broker with ACL enabled. It rejects unsigned requests unless the proxy is `whitelisted`.
pub(super) async fn acl_broker(whitelisted: bool) -> ScriptedPeer {
    ScriptedPeer::start(move |seen| {
        Act::Reply(match seen.code() {
            _ if !whitelisted && seen.ext("Signature").is_empty() => {
                Reply::code(1).remark(NO_KEY_REMARK)
            }
            GET_BROKER_CONFIG => Reply::body("aclEnable=true\nmaxMessageSize=4194304\n"),
            10 | 310 => Reply::stored(0, 0),
            _ => Reply::code(0),
        })
    })
    .await
}

#[tokio::test]
async fn rejects_messages_whose_signature_would_fail_at_delivery() {
    let signed = |properties: &str| {
        let mut send = send_v2("Orders", 0, properties, "x");
        send.header.ext.set("Signature".into(), "s".into());
        send
    };
    let (at, relative) = (START + 5_000, "TIMER_DELAY_MS\u{1}5000\u{2}");
    let absolute = format!("__STARTDELIVERTIME\u{1}{at}\u{2}");
    for whitelisted in [false, true] {
        let (clock, broker) = (TestClock::new(), acl_broker(whitelisted).await);
        let (proxy, _namesrv) = start_with_acl_probe(&broker, &clock).await;
        let mut client = proxy.client().await;
        let level = format!("{relative}{DELAY}");
        for (send, code, expected) in [
            (signed(&level), 13, "DELAY changes the message"),
            (signed(DELAY), 13, "DELAY changes the message"),
            (send_v2("Orders", 0, &absolute, "x"), 1, NO_KEY_REMARK),
        ] {
            let response = client.call(send, 1).await;
            if whitelisted {
                assert!(is_from_proxy(&response), "{response:?}");
                continue;
            }
            assert_eq!(response.header.code, code);
            assert!(remark(&response).contains(expected), "{}", remark(&response));
        }
        hold_all(&mut client, vec![signed(&absolute), signed(relative)]).await;
        let rejected = if whitelisted { 0 } else { 3 };
        assert_eq!(count(&proxy.metrics.intercept_refused, "signature"), rejected);
        clock.set(at);
        proxy.delivered(5 - rejected as usize).await;
        let sent = broker.requests_of(310);
        let is_as_signed = sent.iter().any(|seen| seen.ext("i") == relative);
        assert_eq!(is_as_signed, !whitelisted, "kept only if ACL applies: {sent:?}");
        drop(client);
        proxy.stop().await;
    }
}

/// Starts a proxy with `--acl probe`. Also returns its name server.
pub(super) async fn start_with_acl_probe(
    broker: &ScriptedPeer,
    clock: &TestClock,
) -> (Proxy, ScriptedPeer) {
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let mut proxy = Proxy::with_settings(dir, vec![namesrv.address()], clock.clone(), |settings| {
        settings.acl.probes = true;
    })
    .await;
    proxy.ready().await;
    (proxy, namesrv)
}

/// The broker authenticates only the key `good`.
#[tokio::test]
async fn probes_the_broker_once_per_valid_sender() {
    const BAD_SIGNATURE: &str =
        "org.apache.rocketmq.acl.common.AclException: Check signature failed";
    let broker = ScriptedPeer::start(move |seen| {
        Act::Reply(match (seen.code(), &*seen.ext("AccessKey")) {
            (10 | 310, "good") => Reply::stored(0, 0),
            (_, "good") if seen.ext("Signature") == "s" => Reply::code(0),
            (_, "") => Reply::code(1).remark(NO_KEY_REMARK),
            _ => Reply::code(1).remark(BAD_SIGNATURE),
        })
    })
    .await;
    let clock = TestClock::new();
    let (proxy, _namesrv) = start_with_acl_probe(&broker, &clock).await;
    let properties = format!("__STARTDELIVERTIME\u{1}{}\u{2}", START + 5_000);
    let signed = |key: &'static str, body: String| {
        let mut send = send_v2("Orders", 0, &properties, body);
        send.header.ext.set("AccessKey".into(), key.into());
        send.header.ext.set("Signature".into(), "s".into());
        send
    };
    let mut client = proxy.client().await;
    for _ in 0..2 {
        let response = client.call(signed("bad", "x".to_owned()), 1).await;
        assert_eq!((response.header.code, remark(&response)), (1, BAD_SIGNATURE.to_owned()));
    }
    let good = (0..20).map(|number| signed("good", number.to_string())).collect::<Vec<_>>();
    hold_all(&mut client, good).await;
    let probes = broker.own_requests_of(28);
    let probes_for = |key| probes.iter().filter(|seen| seen.ext("AccessKey") == key).count();
    // Each probe is paired with a wrong signature, which the broker must reject.
    assert_eq!((probes_for("good"), probes_for("bad")), (2, 4));
    clock.set(START + 5_000);
    proxy.delivered(20).await;
    drop(client);
    proxy.stop().await;
}

/// One broker accepts the proxy's access key and the other does not.
#[tokio::test]
async fn signs_holds_only_if_the_broker_accepts_the_proxy_account() {
    let broker = acl_broker(false).await;
    let strict = ScriptedPeer::start(|seen| {
        let is_known = seen.ext("AccessKey") == "shop-orders" || seen.code() == 105;
        Act::Reply(if is_known { Reply::code(0) } else { Reply::code(1).remark(NO_KEY_REMARK) })
    })
    .await;
    let conf = tempfile::tempdir().unwrap();
    let rules = "globalWhiteRemoteAddresses:\n- 127.0.0.1\n";
    std::fs::write(conf.path().join("plain_acl.yml"), rules).unwrap();
    let secret = conf.path().join("secret");
    std::fs::write(&secret, "12345678").unwrap();
    for (broker, is_known) in [(&broker, true), (&strict, false)] {
        let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
        let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
        let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
        let mut proxy =
            Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), |settings| {
                settings.acl.rules = Some(conf.path().to_path_buf());
                settings.acl.own = Some(("timer-proxy".to_owned(), secret.clone()));
            })
            .await;
        proxy.ready().await;
        let response = proxy.client().await.call(send_v2("Orders", 0, DELAY, "x"), 1).await;
        assert_eq!(is_from_proxy(&response), is_known, "{response:?}");
        let (_, ready) = proxy.json("/ready").await;
        assert_eq!(ready["warnings"].is_array(), !is_known, "{ready}");
        if !is_known {
            assert!(remark(&response).contains("--access-key"), "{}", remark(&response));
        }
        proxy.stop().await;
    }
}

#[tokio::test]
async fn whitelisted_proxy_still_enforces_its_acl_rules() {
    let (clock, broker) = (TestClock::new(), acl_broker(true).await);
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let conf = tempfile::tempdir().unwrap();
    let rules = "globalWhiteRemoteAddresses:\n- 127.0.0.9\n";
    std::fs::write(conf.path().join("plain_acl.yml"), rules).unwrap();
    let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let mut proxy = Proxy::with_settings(dir, vec![namesrv.address()], clock, |settings| {
        settings.acl.rules = Some(conf.path().to_path_buf());
    })
    .await;
    proxy.ready().await;
    let send = || send_v2("Orders", 0, DELAY, "x");
    let port = proxy.port_of("broker-a", 0);
    let response = proxy.client().await.call(send(), 1).await;
    assert_eq!((response.header.code, remark(&response)), (1, NO_KEY_REMARK.to_owned()));
    let mut listed = RawClient::connect_from([127, 0, 0, 9], port).await;
    hold_all(&mut listed, vec![send()]).await;
}

/// Brokers clamp the level too. The log and a metric help users who mistook levels for seconds.
#[tokio::test]
async fn level_above_the_table_is_clamped_and_counted() {
    let (clock, broker) = (TestClock::new(), ScriptedPeer::broker().await);
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let levels =
        [18, 19, 600].map(|level| send_v2("Orders", 0, &format!("DELAY\u{1}{level}"), "x"));
    hold_all(&mut client, levels.to_vec()).await;
    assert_eq!(proxy.metrics.intercept_level_above_table.get(), 2);
    clock.set(START + 2 * 3_600_000);
    proxy.delivered(3).await;
    until("all completions", || proxy.metrics.store_pending.get() == 0).await;
    drop(client);
    proxy.stop().await;
}
