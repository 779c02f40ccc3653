//! Clients with two proxies in their name server list. A client uses one proxy for as long as the
//! connection stays open, so a proxy that cannot serve it must make it switch to the other.

use std::path::Path;

use serde_json::json;
use test_support::releases;

use crate::child_guard::poll_until;
use crate::driver::{Producer, Send};
use crate::harness::{self, RECEIVE_TIMEOUT};
use crate::ports::ReservedPorts;
use crate::process::{ProxyProcess, Settings};
use crate::proxy::{proxy_settings, start_proxy, upgrade};

#[test]
fn rolling_restart_of_two_proxies_fails_no_send() {
    restart_in_turn(Path::new(crate::BINARY));
}

#[test]
fn rolling_upgrade_of_two_proxies_fails_no_send() {
    restart_in_turn(&releases::last_binary());
}

/// Replaces two proxies that run `binary` with this build, under load.
fn restart_in_turn(binary: &Path) {
    const FLAGS: &[&str] = &["--lame-duck", "8s"];
    let harness = harness::lock();
    let topic = harness.topic("LameDuck", 4);
    let start = || {
        let settings = proxy_settings(&harness.cluster.namesrv).flags(FLAGS);
        ProxyProcess::start(Settings { binary: binary.into(), ..settings })
    };
    let (mut first, mut second) = (start(), start());
    // Make the client connect to the first proxy.
    second.kill();
    let list = format!("{};{}", first.namesrv, second.namesrv);
    let producer = Producer::start_with(&harness.driver, &list, &json!({"routePollMs": 2000}));
    producer.must_send(&Send::new(&topic, "x"));
    assert_ne!(first.metric("session_open"), 0);
    second.restart();

    let load = producer.start_load(2, &Send::new(&topic, "x").with_delay("TIMER_DELAY_MS", "500"));
    let await_client = |proxy: &ProxyProcess| {
        let is_connected = || (proxy.metric("session_open") > 0).then_some(());
        poll_until(RECEIVE_TIMEOUT, || "a client to connect".to_owned(), is_connected);
    };
    upgrade(&mut first, FLAGS);
    await_client(&second);
    upgrade(&mut second, FLAGS);
    await_client(&first);

    let stats = load.stop();
    assert_eq!(stats.failed, 0, "{stats:?}");
    // Each proxy delivers its held messages after its restart.
    let all = || (harness.stored_count(&topic, 4) > stats.sent).then_some(());
    poll_until(RECEIVE_TIMEOUT, || format!("{} messages", stats.sent), all);
    assert_eq!(harness.stored_count(&topic, 4), 1 + stats.sent, "{stats:?}");
}

#[test]
fn client_leaves_a_proxy_that_has_no_name_server() {
    let harness = harness::lock();
    let topic = harness.topic("Deaf", 1);
    let unused = ReservedPorts::new(1);
    let isolated = start_proxy(&unused.address(), &[]);
    let mut second = harness.proxy();
    second.kill();
    let list = format!("{};{}", isolated.namesrv, second.namesrv);
    let producer = harness.producer(&list);
    let send = Send::new(&topic, "x");
    let failed = producer.send(&send);
    // Clients throw this when a topic has no route. Closing the connection during the request would
    // cause an IllegalStateException instead, which few applications catch.
    assert_eq!(failed.exception.as_deref(), Some("MQClientException"), "{failed:?}");

    second.restart();

    let sent = || producer.send(&send).ok.then_some(());
    poll_until(RECEIVE_TIMEOUT, || "a successful send".to_owned(), sent);
    for _ in 0..20 {
        producer.must_send(&send);
    }
}
