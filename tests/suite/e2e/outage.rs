//! Name server and broker outages.

use std::sync::Arc;

use rocketmq_timer_proxy::config::{BrokerPorts, Settings};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;

use super::harness::{
    Proxy, RecordingBroker, TestClock, body_of, cluster_body, hold_all, namesrv_for, until,
};
use crate::support::bytes;
use crate::support::client::send_v2;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::ScriptedPeer;
use crate::support::ports::ReservedPorts;
use crate::support::route::Routes;

fn route_request(topic: &str) -> Command {
    Command::request(105, &[("topic", topic)], bytes(""))
}

#[tokio::test]
async fn a_restart_without_name_servers_serves_routes_relays_and_holds() {
    let clock = TestClock::new();
    let recorder = RecordingBroker::start(&clock).await;
    let broker = recorder.peer.address();
    let cluster = cluster_body(&[("broker-a", 0, &broker)], "");
    let mut namesrv =
        ScriptedPeer::name_server(&Routes::single(&broker).route_body(), &cluster).await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let name_servers = vec![namesrv.address()];
    // Any socket can get an ephemeral port during the restart.
    let ports = ReservedPorts::new(4);
    let start = async || {
        let use_ports = |settings: &mut Settings| {
            settings.broker_ports = BrokerPorts::Range(ports.first, ports.first + 3)
        };
        let mut proxy =
            Proxy::with_settings(Arc::clone(&dir), name_servers.clone(), clock.clone(), use_ports)
                .await;
        proxy.ready().await;
        proxy
    };
    let proxy = start().await;
    let before = proxy.namesrv_client().await.call(route_request("T"), 1).await.body;
    namesrv.stop().await;
    proxy.stop().await;

    let proxy = start().await;
    let response = proxy.namesrv_client().await.call(route_request("T"), 1).await;
    assert_eq!(response.body, before, "the route changed across the restart");
    let advertised = broker_addresses(&before).unwrap().into_values().next().unwrap();
    assert_eq!(advertised, proxy.port_of("broker-a", 0).to_string());
    assert_eq!(proxy.metrics.namesrv_last_known.get(), 2);
    // Relaying and delivery both work.
    let mut client = proxy.client().await;
    let body = format!("{}:plain", clock.now());
    client.call(send_v2("T", 1, "", body.clone()), 1).await;
    assert_eq!(body_of(&recorder.peer.requests_of(310)[0]), body);
    let due = clock.now() + 5_000;
    let delayed = send_v2("T", 1, &format!("TIMER_DELIVER_MS\u{1}{due}\u{2}"), format!("{due}:d"));
    hold_all(&mut client, vec![delayed]).await;
    clock.set(due);
    proxy.delivered(1).await;
    assert_eq!(recorder.bodies().len(), 2);
    // A load balancer keeps the proxy.
    let (status, ready) = proxy.get("/ready").await;
    assert_eq!((status, ready.contains("No name server responds")), (200, true), "{ready}");
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polls_for_a_new_master_every_second() {
    let clock = TestClock::new();
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    let namesrv = namesrv_for(&[("broker-a", 0, &relay.address())]).await;
    let mut proxy = Proxy::start(namesrv.address(), clock.clone()).await;
    proxy.ready().await;
    let send = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}1", "x");
    hold_all(&mut proxy.client().await, vec![send]).await;
    relay.set(Fault::Refuse).await;
    clock.advance(1_000);
    until("a failed attempt", || proxy.retries("connect") > 0).await;
    let polls = || namesrv.requests_of(106).len();
    let before = polls();
    // At the normal five-second interval, this wait would time out.
    until("seven more polls", || polls() >= before + 7).await;
    proxy.stop().await;
}
