//! A message that the broker would reject at delivery is rejected at send time.

use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Proxy, START, TestClock, cluster_body, hold_all, is_ours, oneway, until};
use crate::support::client::{RawClient, send_v1, send_v2};
use crate::support::peer::{Act, GET_BROKER_CONFIG, Reply, ScriptedPeer};

/// Due in five seconds.
const DELAY: &str = "DELAY\u{1}2";

fn with(key: &'static str, value: &'static str) -> Command {
    let mut send = send_v1("Orders", 0, DELAY, "x");
    send.header.ext.set(key.into(), value.into());
    send
}

fn remark(answer: &Command) -> String {
    String::from_utf8(answer.header.remark.clone().unwrap().to_vec()).unwrap()
}

#[tokio::test]
async fn what_no_broker_takes() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::before(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    let long = format!("{DELAY}\u{2}k\u{1}{}", "v".repeat(32_766));
    let unfit = [
        (with("queueId", "0.0"), "queueId is no whole number"),
        (with("bornTimestamp", "now"), "bornTimestamp is no whole number"),
        (send_v2("Orders", 0, &long, "x"), "at most 32767 fit"),
        (send_v2(&"t".repeat(128), 0, DELAY, "x"), "at most 127 fit"),
    ];
    for (opaque, (send, words)) in (0..).zip(unfit.clone()) {
        let answer = client.call(send, opaque).await;
        assert_eq!(answer.header.code, 13, "{words}");
        assert!(remark(&answer).contains(words), "{}", remark(&answer));
    }
    for (send, _) in unfit {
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
async fn small_one() -> ScriptedPeer {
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
async fn what_is_too_large_for_this_one() {
    let (clock, broker) = (TestClock::new(), small_one().await);
    let proxy = Proxy::before(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let send = |len| send_v2("Orders", 0, DELAY, "x".repeat(len));
    let answer = client.call(send(1_001), 1).await;
    assert_eq!(answer.header.code, 13);
    assert!(
        remark(&answer).contains("broker-a: its maxMessageSize is 1000"),
        "{}",
        remark(&answer)
    );
    client.send(oneway(send(1_001)), 0).await;
    let answer = client.call(send(1_000), 2).await;
    assert!(is_ours(&answer));
    // The response carries the broker's region and trace settings.
    let ext = ["MSG_REGION", "TRACE_ON"].map(|key| answer.header.ext.get(key).unwrap().clone());
    assert_eq!(ext, ["north", "false"]);
    assert_eq!(count(&proxy.metrics.intercept_dropped, "illegal"), 1);
    assert_eq!(broker.requests_of(GET_BROKER_CONFIG).len(), 1, "the config must be cached");
    clock.set(START + 5_000);
    proxy.delivered(1).await;
    drop(client);
    proxy.stop().await;
}

pub(super) const NO_KEY: &str =
    "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";

/// A broker with ACL enabled. It rejects unsigned requests unless the proxy is `whitelisted`.
pub(super) async fn checking(trusts_all: bool) -> ScriptedPeer {
    ScriptedPeer::start(move |seen| {
        Act::Reply(match seen.code() {
            _ if !trusts_all && seen.ext("Signature").is_empty() => Reply::code(1).remark(NO_KEY),
            GET_BROKER_CONFIG => Reply::body("aclEnable=true\nmaxMessageSize=4194304\n"),
            10 | 310 => Reply::stored(0, 0),
            _ => Reply::code(0),
        })
    })
    .await
}

#[tokio::test]
async fn what_its_signature_would_not_get_past_the_broker() {
    let signed = |properties: &str| {
        let mut send = send_v2("Orders", 0, properties, "x");
        send.header.ext.set("Signature".into(), "s".into());
        send
    };
    let (at, relative) = (START + 5_000, "TIMER_DELAY_MS\u{1}5000\u{2}");
    let absolute = format!("__STARTDELIVERTIME\u{1}{at}\u{2}");
    for trusts_all in [false, true] {
        let (clock, broker) = (TestClock::new(), checking(trusts_all).await);
        let proxy = Proxy::before(&broker.address(), clock.clone()).await;
        let mut client = proxy.client().await;
        let level = format!("{relative}{DELAY}");
        for (send, code, words) in [
            (signed(&level), 13, "DELAY changes the message"),
            (signed(DELAY), 13, "DELAY changes the message"),
            (send_v2("Orders", 0, &absolute, "x"), 1, NO_KEY),
        ] {
            let answer = client.call(send, 1).await;
            if trusts_all {
                assert!(is_ours(&answer), "{answer:?}");
                continue;
            }
            assert_eq!(answer.header.code, code);
            assert!(remark(&answer).contains(words), "{}", remark(&answer));
        }
        hold_all(&mut client, vec![signed(&absolute), signed(relative)]).await;
        let refused = if trusts_all { 0 } else { 3 };
        assert_eq!(count(&proxy.metrics.intercept_refused, "signature"), refused);
        clock.set(at);
        proxy.delivered(5 - refused as usize).await;
        let sent = broker.requests_of(310);
        let is_as_signed = sent.iter().any(|seen| seen.ext("i") == relative);
        assert_eq!(is_as_signed, !trusts_all, "kept only if ACL applies: {sent:?}");
        drop(client);
        proxy.stop().await;
    }
}

/// Starts a proxy with `--acl probe`. Also returns its name server.
async fn probing(broker: &ScriptedPeer, clock: &TestClock) -> (Proxy, ScriptedPeer) {
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let names = ScriptedPeer::name_server("{}", &cluster).await;
    let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let mut proxy = Proxy::start_set(dir, vec![names.address()], clock.clone(), |settings| {
        settings.acl.probes = true;
    })
    .await;
    proxy.ready().await;
    (proxy, names)
}

#[tokio::test]
async fn that_a_broker_trusts_the_proxys_address_is_told_before_the_first_message() {
    for trusts_all in [false, true] {
        let broker = checking(trusts_all).await;
        let (proxy, _names) = probing(&broker, &TestClock::new()).await;
        broker.until_requests(GET_BROKER_CONFIG, 1).await;
        let white_listed = &proxy.metrics.upstream_white_listed;
        until("the whitelist metric", || white_listed.get() == i64::from(trusts_all)).await;
        let (status, ready) = proxy.json("/ready").await;
        assert_eq!((status, ready["warnings"].is_array()), (200, trusts_all), "{ready}");
        // The sender cannot be authenticated in either case.
        let answer = proxy.client().await.call(send_v2("Orders", 0, DELAY, "x"), 1).await;
        let words = if trusts_all { "white list" } else { NO_KEY };
        assert!(answer.header.code != 0 && remark(&answer).contains(words), "{answer:?}");
    }
}

/// The broker authenticates only the key `good`, and accepts `listed` with any signature.
#[tokio::test]
async fn a_broker_is_asked_once_whether_it_knows_a_sender() {
    const NOT_HIS: &str = "org.apache.rocketmq.acl.common.AclException: Check signature failed";
    let broker = ScriptedPeer::start(move |seen| {
        Act::Reply(match (seen.code(), &*seen.ext("AccessKey")) {
            (10 | 310, "good") => Reply::stored(0, 0),
            (_, "good") if seen.ext("Signature") == "s" => Reply::code(0),
            (_, "listed") => Reply::code(0),
            (_, "") => Reply::code(1).remark(NO_KEY),
            _ => Reply::code(1).remark(NOT_HIS),
        })
    })
    .await;
    let clock = TestClock::new();
    let (proxy, _names) = probing(&broker, &clock).await;
    let properties = format!("__STARTDELIVERTIME\u{1}{}\u{2}", START + 5_000);
    let signed = |key: &'static str, body: String| {
        let mut send = send_v2("Orders", 0, &properties, body);
        send.header.ext.set("AccessKey".into(), key.into());
        send.header.ext.set("Signature".into(), "s".into());
        send
    };
    let mut client = proxy.client().await;
    for _ in 0..2 {
        let answer = client.call(signed("bad", "x".to_owned()), 1).await;
        assert_eq!((answer.header.code, remark(&answer)), (1, NOT_HIS.to_owned()));
    }
    let answer = client.call(signed("listed", "x".to_owned()), 1).await;
    assert!(remark(&answer).contains("white list"), "{answer:?}");
    let good = (0..20).map(|number| signed("good", number.to_string())).collect::<Vec<_>>();
    hold_all(&mut client, good).await;
    let asked = broker.requests_of(28);
    let of = |key| asked.iter().filter(|seen| seen.ext("AccessKey") == key).count();
    // Each probe is paired with a wrong signature, which the broker must reject.
    assert_eq!((of("good"), of("bad")), (2, 4));
    clock.set(START + 5_000);
    proxy.delivered(20).await;
    drop(client);
    proxy.stop().await;
}

/// One broker accepts the proxy's access key and the other does not.
#[tokio::test]
async fn what_the_proxy_would_have_to_sign_waits_for_an_account_that_the_broker_knows() {
    let broker = checking(false).await;
    let knows = ScriptedPeer::start(|seen| {
        let is_known = seen.ext("AccessKey") == "shop-orders" || seen.code() == 105;
        Act::Reply(if is_known { Reply::code(0) } else { Reply::code(1).remark(NO_KEY) })
    })
    .await;
    let conf = tempfile::tempdir().unwrap();
    let rules = "globalWhiteRemoteAddresses:\n- 127.0.0.1\n";
    std::fs::write(conf.path().join("plain_acl.yml"), rules).unwrap();
    let secret = conf.path().join("secret");
    std::fs::write(&secret, "12345678").unwrap();
    for (broker, is_known) in [(&broker, true), (&knows, false)] {
        let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
        let names = ScriptedPeer::name_server("{}", &cluster).await;
        let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
        let mut proxy =
            Proxy::start_set(dir, vec![names.address()], TestClock::new(), |settings| {
                settings.acl.rules = Some(conf.path().to_path_buf());
                settings.acl.own = Some(("timer-proxy".to_owned(), secret.clone()));
            })
            .await;
        proxy.ready().await;
        let answer = proxy.client().await.call(send_v2("Orders", 0, DELAY, "x"), 1).await;
        assert_eq!(is_ours(&answer), is_known, "{answer:?}");
        let (_, ready) = proxy.json("/ready").await;
        assert_eq!(ready["warnings"].is_array(), !is_known, "{ready}");
        if !is_known {
            assert!(remark(&answer).contains("--access-key"), "{}", remark(&answer));
        }
        proxy.stop().await;
    }
}

#[tokio::test]
async fn a_place_on_a_white_list_lets_nobody_in_whom_the_rules_keep_out() {
    let (clock, broker) = (TestClock::new(), checking(true).await);
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let names = ScriptedPeer::name_server("{}", &cluster).await;
    let conf = tempfile::tempdir().unwrap();
    let rules = "globalWhiteRemoteAddresses:\n- 127.0.0.9\n";
    std::fs::write(conf.path().join("plain_acl.yml"), rules).unwrap();
    let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let mut proxy = Proxy::start_set(dir, vec![names.address()], clock, |settings| {
        settings.acl.rules = Some(conf.path().to_path_buf());
    })
    .await;
    proxy.ready().await;
    let send = || send_v2("Orders", 0, DELAY, "x");
    let port = proxy.port_of("broker-a", 0);
    let answer = proxy.client().await.call(send(), 1).await;
    assert_eq!((answer.header.code, remark(&answer)), (1, NO_KEY.to_owned()));
    let mut listed = RawClient::connect_from([127, 0, 0, 9], port).await;
    hold_all(&mut listed, vec![send()]).await;
}

/// Brokers clamp the level too. The log and a metric help users who mistook levels for seconds.
#[tokio::test]
async fn a_level_above_the_table_is_the_last_and_is_counted() {
    let (clock, broker) = (TestClock::new(), ScriptedPeer::broker().await);
    let proxy = Proxy::before(&broker.address(), clock.clone()).await;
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
