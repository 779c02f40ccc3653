//! The identity checks must not cost a client that a direct connection would serve.

use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;
use test_support::wire::{Packet, Socket};

use crate::child_guard::poll_until;
use crate::cluster::{BROKER_NAME, Cluster, exchange, port_of, route};
use crate::harness::RECEIVE_TIMEOUT;
use crate::process::ProxyProcess;
use crate::proxy::start_proxy;

/// Whether a request on a new connection through the proxy reaches the broker.
fn is_served(proxy: &ProxyProcess) -> bool {
    let address = poll_until(
        RECEIVE_TIMEOUT,
        || "a route".into(),
        || {
            let route = route(&proxy.namesrv, "TBW102")?;
            route.split('"').find(|it| it.starts_with("127.0.0.1:")).map(str::to_owned)
        },
    );
    exchange(&address, 38, r#"{"consumerGroup":"any"}"#).is_some()
}

fn start_serving_proxy(namesrv: &str) -> ProxyProcess {
    let proxy = start_proxy(namesrv, &[]);
    poll_until(RECEIVE_TIMEOUT, || "the broker".into(), || is_served(&proxy).then_some(()));
    let file = proxy.settings.data_dir.join("brokers.json");
    let is_saved = || std::fs::read_to_string(&file).ok().filter(|it| it.contains("nameServers"));
    poll_until(RECEIVE_TIMEOUT, || "the saved fingerprint".into(), is_saved);
    proxy
}

#[test]
fn a_broker_may_respell_its_name_server_and_have_busy_admin_threads() {
    let mut cluster = Cluster::start("4.9.7");
    let namesrv = cluster.namesrv.clone();
    let mut proxy = start_serving_proxy(&namesrv);
    proxy.stop();
    cluster.brokers[0].kill();
    let is_unlisted = || route(&namesrv, "TBW102").filter(|it| !it.contains(BROKER_NAME));
    poll_until(RECEIVE_TIMEOUT, || "the end of the listing".into(), is_unlisted);
    let respelled = format!("localhost:{}", port_of(&namesrv).unwrap());
    cluster.brokers[0].settings = format!("namesrvAddr={respelled}");
    cluster.brokers[0].store = cluster.scratch();
    cluster.start_brokers(&[0]);
    proxy.restart();
    // A contradicted listing is accepted anyway after 130 s.
    poll_until(Duration::from_mins(1), || proxy.log(), || is_served(&proxy).then_some(()));

    let broker = cluster.broker();
    let _hung = occupy_admin_threads(&broker);
    assert!(is_served(&proxy), "{}", proxy.log());
    proxy.restart_gracefully();
    assert!(is_served(&proxy), "{}", proxy.log());
    assert!(exchange(&broker, 26, "{}").is_none(), "the admin threads are not busy");
}

/// Registers a consumer that never responds. Each request about it takes a thread for 10 s.
fn occupy_admin_threads(broker: &str) -> Socket {
    let hung = Socket::new(TcpStream::connect(broker).unwrap(), 407);
    let consumer = json!({"groupName": "hung", "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING"});
    let heartbeat = json!({"clientID": "hung", "consumerDataSet": [consumer]});
    hung.write(&Packet::new(34, &[]).with_body(heartbeat.to_string()));
    let mut packets = hung.packets();
    packets.find(|it| it.code == 0).expect("a response to the heartbeat");
    for _ in 0..320 {
        hung.write(&Packet::new(307, &[("consumerGroup", "hung"), ("clientId", "hung")]));
    }
    assert_eq!(packets.filter(|it| it.code == 307).take(16).count(), 16);
    hung
}
