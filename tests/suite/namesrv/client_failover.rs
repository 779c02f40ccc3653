//! Clients keep their name server while the connection is open. The proxy closes it when another
//! proxy may serve them better, but never with a request in flight.

use std::io::ErrorKind;
use std::time::Duration;

use rocketmq_timer_proxy::config::BrokerPorts;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::shutdown::Stage;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::unreachable::{CLUSTER, ROUTE, route_request};
use super::{TestFacade, long_timeouts};
use crate::support::bytes;
use crate::support::client::RawClient;
use crate::support::peer::{Act, Reply, ScriptedPeer};

/// Expects a reset once the client is idle. Clients up to 5.1.2 fail fast only on a reset.
async fn expect_reset(client: &mut RawClient) {
    let started = Instant::now();
    let err = client.socket.read(&mut [0]).await.unwrap_err();
    assert_eq!(err.kind(), ErrorKind::ConnectionReset);
    // One second of idle time, plus up to one for the client to acknowledge its last response.
    assert!(started.elapsed().as_secs() <= 2, "{:?}", started.elapsed());
}

/// Expects the connection to stay open until the idle timeout, and then to close normally.
async fn expect_stays_open(client: &mut RawClient) {
    let started = Instant::now();
    assert_eq!(client.socket.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(started.elapsed().as_secs(), 120);
}

async fn response_code(client: &mut RawClient, request: Command) -> i32 {
    client.call(request, 1).await.header.code
}

#[tokio::test(start_paused = true)]
async fn lame_duck_disconnects_idle_clients() {
    let namesrv = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let (mut idle, mut busy) = (proxy.client().await, proxy.client().await);
    assert_eq!(
        (
            response_code(&mut idle, route_request("T")).await,
            response_code(&mut busy, route_request("T")).await
        ),
        (0, 0)
    );
    namesrv.script(|_| Act::Never);
    busy.send(Command::request(206, &[], bytes("")), 7).await;
    let request = namesrv.until_requests(206, 1).await.remove(0);
    proxy.stop.enter(Stage::LameDuck);
    expect_reset(&mut idle).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    namesrv.respond(&request, &Reply::body("list"));
    assert_eq!(busy.response(7).await.body, "list");
    expect_reset(&mut busy).await;
}

#[tokio::test(start_paused = true)]
async fn lame_duck_disconnects_busy_client_at_deadline() {
    let namesrv = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    assert_eq!(response_code(&mut client, route_request("T")).await, 0);
    proxy.stop.enter(Stage::LameDuck);
    let started = Instant::now();
    for _ in 0..9 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(response_code(&mut client, route_request("T")).await, 0);
    }
    expect_reset(&mut client).await;
    assert!((5..=6).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn disconnects_client_when_no_route_is_available() {
    let mut namesrv = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    assert_eq!(response_code(&mut client, route_request("T")).await, 0);
    namesrv.stop().await;
    // A cached route is still served, so the client stays connected.
    assert_eq!(response_code(&mut client, route_request("T")).await, 0);
    expect_stays_open(&mut client).await;
    for request in [route_request("new"), Command::request(206, &[], bytes(""))] {
        let mut client = proxy.client().await;
        // Every request gets a response, since the client may have no other proxy.
        assert_eq!(response_code(&mut client, request.clone()).await, 1);
        assert_eq!(response_code(&mut client, request).await, 1);
        expect_reset(&mut client).await;
    }
}

#[tokio::test(start_paused = true)]
async fn disconnects_client_when_no_port_is_free() {
    let namesrv = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let none = BrokerPorts::Range(24_980, 24_981);
    let proxy = TestFacade::with(&[namesrv.address()], none, long_timeouts()).await;
    let mut client = proxy.client().await;
    assert_eq!(response_code(&mut client, route_request("T")).await, 1);
    expect_reset(&mut client).await;
}

/// A restarted name server knows no topics until the brokers register again.
#[tokio::test(start_paused = true)]
async fn restarted_name_server_does_not_erase_routes() {
    const EMPTY_CLUSTER: &str = r#"{"brokerAddrTable":{},"clusterAddrTable":{}}"#;
    let namesrv = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    let cluster = Command::request(106, &[], bytes(""));
    let route = client.call(route_request("T"), 1).await.body;
    let brokers = client.call(cluster.clone(), 1).await.body;
    namesrv.script(|received| {
        Act::Reply(match received.code() {
            106 => Reply::body(EMPTY_CLUSTER),
            _ => Reply::code(17).remark("No topic route info in name server"),
        })
    });
    proxy.cluster.refresh().await;
    assert_eq!(client.call(route_request("T"), 1).await.body, route);
    assert_eq!(client.call(cluster, 1).await.body, brokers);
    expect_stays_open(&mut client).await;
    let mut client = proxy.client().await;
    assert_eq!(response_code(&mut client, route_request("new")).await, 17);
    expect_reset(&mut client).await;
    // Once brokers have registered, its "topic not found" is relayed.
    namesrv.script(|received| {
        Act::Reply(if received.code() == 106 { Reply::body(CLUSTER) } else { Reply::code(17) })
    });
    proxy.cluster.refresh().await;
    let mut client = proxy.client().await;
    assert_eq!(response_code(&mut client, route_request("T")).await, 17);
    expect_stays_open(&mut client).await;
}
