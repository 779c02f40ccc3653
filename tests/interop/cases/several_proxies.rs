//! Clients with two proxies in their name server list. A client uses one proxy for as long as the
//! connection stays open, so a proxy that cannot serve it must make it switch to the other.

use std::time::Duration;

use serde_json::json;

use crate::child_guard::{await_start, free_ports};
use crate::cluster::from_env;
use crate::driver::{Producer, Send};
use crate::harness::{self, GRACE};
use crate::process::Settings;
use crate::proxy::ProxyProcess;

#[test]
fn two_proxies_are_restarted_one_after_the_other_and_no_send_fails() {
    let stage = harness::take();
    let topic = stage.topic("LameDuck", 4);
    let duck = || ProxyProcess::start_with(&stage.cluster.namesrv, &["--lame-duck", "8s"]);
    let (mut first, mut second) = (duck(), duck());
    // Make the client connect to the first proxy.
    second.kill();
    let list = format!("{};{}", first.namesrv, second.namesrv);
    let producer = Producer::with(&stage.driver, &list, &json!({"routePollMs": 2000}));
    producer.must_send(&Send::new(&topic, "x"));
    assert_ne!(first.metric("session_open"), 0);
    second.restart();

    let load = producer.load(2, &Send::new(&topic, "x").asking("TIMER_DELAY_MS", "500"));
    let has_client = |proxy: &ProxyProcess| {
        let has = || (proxy.metric("session_open") > 0).then_some(());
        await_start(GRACE, || "a client to connect".to_owned(), has);
    };
    first.restart_in_order();
    has_client(&second);
    second.restart_in_order();
    has_client(&first);

    let loaded = load.stop();
    assert_eq!(loaded.failed, 0, "{loaded:?}");
    // Each proxy delivers its held messages after its restart.
    let all = || (stage.stored(&topic, 4) > loaded.sent).then_some(());
    await_start(GRACE, || format!("{} messages", loaded.sent), all);
    assert_eq!(stage.stored(&topic, 4), 1 + loaded.sent, "{loaded:?}");
}

/// The previous release has no `--lame-duck`, so attempts may fail while it stops. No message may
/// be lost, and only a client retry may cause a duplicate.
#[test]
fn two_proxies_of_the_last_release_are_upgraded_under_load() {
    let stage = harness::take();
    let topic = stage.topic("Upgrade", 4);
    let released = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED");
    let start = || {
        let released = |settings| Settings { binary: released.clone(), ..settings };
        ProxyProcess::start_as(&stage.cluster.namesrv, released)
    };
    let (mut first, mut second) = (start(), start());
    let list = format!("{};{}", first.namesrv, second.namesrv);
    let producer = Producer::with(&stage.driver, &list, &json!({"routePollMs": 2000}));
    let load = producer.load(2, &Send::new(&topic, "x").asking("TIMER_DELAY_MS", "1000"));
    let goes_on = || {
        let before = stage.stored(&topic, 4);
        let more = || (stage.stored(&topic, 4) > before + 500).then_some(());
        await_start(GRACE, || "500 more messages".to_owned(), more);
    };
    goes_on();
    for proxy in [&mut first, &mut second] {
        proxy.replace(env!("CARGO_BIN_EXE_rocketmq-timer-proxy").as_ref(), &[]);
        goes_on();
    }
    let loaded = load.stop();
    let all = || (stage.stored(&topic, 4) >= loaded.sent).then_some(());
    await_start(GRACE, || format!("{} messages", loaded.sent), all);
    let stored = stage.stored(&topic, 4);
    assert!((loaded.sent..=loaded.sent + loaded.failed).contains(&stored), "{stored}: {loaded:?}");
}

#[test]
fn who_finds_a_proxy_without_name_servers_goes_to_the_next_one() {
    let stage = harness::take();
    let topic = stage.topic("Deaf", 1);
    let deaf = ProxyProcess::start(&format!("127.0.0.1:{}", free_ports(1)));
    let mut second = stage.proxy();
    second.kill();
    let list = format!("{};{}", deaf.namesrv, second.namesrv);
    let producer = stage.producer(&list);
    let send = Send::new(&topic, "x");
    let failed = producer.send(&send);
    // Clients throw this when a topic has no route. Closing the connection during the request would
    // cause an IllegalStateException instead, which few applications catch.
    assert_eq!(failed.exception.as_deref(), Some("MQClientException"), "{failed:?}");

    second.restart();

    let within = Duration::from_secs(10);
    let sent = || producer.send(&send).ok.then_some(());
    await_start(within, || "a successful send".to_owned(), sent);
    for _ in 0..20 {
        producer.must_send(&send);
    }
}
