//! Starts the proxy while its name server and broker are down. It must keep its held messages and
//! resume work as soon as they are back.

use std::net::SocketAddr;
use std::sync::Arc;

use rocketmq_timer_proxy::clock::Clock;

use crate::harness::{
    Harness, broker_endpoint, broker_script, get, poll_until, query_cluster_info, settings,
    unique_loopback_ip,
};
use crate::ledger::{Ledger, SendOutcome};
use crate::load::classify_response;
use crate::message_generator::DelayKind;
use crate::support::client::RawClient;
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::process::ProxyProcess;
use crate::support::report::Violation;
use crate::support::route::Routes;

async fn unused_address() -> SocketAddr {
    let mut peer = ScriptedPeer::start_at((unique_loopback_ip(), 0).into(), |_| Act::Close).await;
    peer.stop().await;
    peer.socket_address()
}

async fn name_server_at(address: SocketAddr, broker: SocketAddr) -> ScriptedPeer {
    let routes = Routes::single(&broker.to_string());
    let (route, cluster) = (routes.route_body(), routes.cluster_body());
    ScriptedPeer::start_at(address, move |seen| {
        Act::Reply(match seen.code() {
            105 => Reply::body(route.clone()),
            106 => Reply::body(cluster.clone()),
            _ => Reply::code(0),
        })
    })
    .await
}

async fn failed_ready_checks(proxy: &ProxyProcess) -> Vec<String> {
    let (_, body) = get(&proxy.admin, "/ready").await;
    serde_json::from_value(body["missing"].clone()).unwrap()
}

/// Sends messages one by one until one is held.
async fn hold_one(client: &mut RawClient, ledger: &Ledger) {
    loop {
        let plan = ledger.next(1);
        let response = client.call(plan.request(), plan.number as i32).await;
        let response = classify_response(&response);
        ledger.record_response(plan.number, response);
        if response == SendOutcome::Held && plan.kind != DelayKind::Plain {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn first_start_with_cluster_down_serves_once_it_is_up() {
    let dir = tempfile::tempdir().unwrap();
    let (namesrv_address, broker_address) = (unused_address().await, unused_address().await);
    let proxy = ProxyProcess::start(settings(namesrv_address.to_string(), dir.path()));
    assert_eq!(get(&proxy.admin, "/live").await.0, 200);
    assert_eq!(failed_ready_checks(&proxy).await, ["nameServer"]);
    let response = query_cluster_info(&proxy.namesrv).await;
    assert_ne!(response.header.code, 0, "no cluster info is cached yet");

    // The proxy keeps polling the name server without any client request.
    let namesrv = name_server_at(namesrv_address, broker_address).await;
    namesrv.until_requests(106, 1).await;
    poll_until("the broker to be missed", async || failed_ready_checks(&proxy).await == ["broker"])
        .await;
    let endpoint = broker_endpoint(&proxy.namesrv).await;
    assert_eq!(endpoint.ip(), proxy.namesrv.parse::<SocketAddr>().unwrap().ip());
    // While the broker is down, its endpoint accepts no clients either.
    RawClient::expect_refused(endpoint).await;

    let ledger = Arc::new(Ledger::new(3));
    let broker = ScriptedPeer::start_at(broker_address, broker_script(&ledger)).await;
    let mut client = RawClient::connect_when_open(endpoint).await;
    hold_one(&mut client, &ledger).await;
    poll_until("readiness", async || failed_ready_checks(&proxy).await.is_empty()).await;
    broker.until("the held message", |_| ledger.verdict().count(Violation::Lost) == 0).await;
    ledger.verdict().assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
async fn held_messages_wait_for_a_cluster_that_is_down() {
    let mut harness = Harness::start(4, &[]).await;
    let endpoint = broker_endpoint(&harness.proxy.namesrv).await;
    let mut client = RawClient::connect(endpoint).await;
    for _ in 0..20 {
        hold_one(&mut client, &harness.ledger).await;
    }
    harness.kill();
    harness.name_server.stop().await;
    harness.broker.stop().await;
    let pending = harness.ledger.verdict();
    assert!(pending.count(Violation::Lost) > 0, "some messages must still be pending: {pending}");

    harness.proxy.start_again();
    poll_until("both to be missed", async || {
        failed_ready_checks(&harness.proxy).await == ["nameServer", "broker"]
    })
    .await;
    // A known broker keeps its port, which accepts no clients while the broker is down.
    RawClient::expect_refused(endpoint).await;
    let due_ms = harness.ledger.clock.wall_ms() + 50;
    poll_until("a message to become overdue", async || {
        harness.ledger.clock.wall_ms() > due_ms
            && harness.stats().await["overdue"].as_u64() > Some(0)
    })
    .await;

    let at = harness.broker.socket_address();
    harness.broker = ScriptedPeer::start_at(at, broker_script(&harness.ledger)).await;
    harness.await_all_delivered().await;
    harness.ledger.verdict().assert_clean();
    // The name server is still down.
    poll_until("readiness", async || get(&harness.proxy.admin, "/ready").await.0 == 200).await;
}
