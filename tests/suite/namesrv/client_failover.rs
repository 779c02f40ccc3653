//! Clients keep their name server while the connection is open. The proxy closes it when another
//! proxy may serve them better, but never with a request in flight.

use std::io::ErrorKind;
use std::time::Duration;

use rocketmq_timer_proxy::config::BrokerPorts;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::shutdown::Stage;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::unreachable::{CLUSTER, ROUTE, ask};
use super::{Proxy, patient};
use crate::support::bytes;
use crate::support::client::RawClient;
use crate::support::peer::{Act, Reply, ScriptedPeer};

/// Expects a reset once the client is idle. Clients up to 5.1.2 fail fast only on a reset.
async fn sent_away(client: &mut RawClient) {
    let begun = Instant::now();
    let end = client.socket.read(&mut [0]).await.unwrap_err();
    assert_eq!(end.kind(), ErrorKind::ConnectionReset);
    // One second of idle time, plus up to one for the client to acknowledge its last response.
    assert!(begun.elapsed().as_secs() <= 2, "{:?}", begun.elapsed());
}

/// Expects the connection to stay open until the idle timeout, and then to close normally.
async fn welcome(client: &mut RawClient) {
    let begun = Instant::now();
    assert_eq!(client.socket.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(begun.elapsed().as_secs(), 120);
}

async fn code(client: &mut RawClient, request: Command) -> i32 {
    client.call(request, 1).await.header.code
}

#[tokio::test(start_paused = true)]
async fn a_lame_duck_lets_its_clients_go_when_they_pause() {
    let names = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let proxy = Proxy::start(&[names.address()]).await;
    let (mut idle, mut busy) = (proxy.client().await, proxy.client().await);
    assert_eq!((code(&mut idle, ask("T")).await, code(&mut busy, ask("T")).await), (0, 0));
    names.script(|_| Act::Never);
    busy.send(Command::request(206, &[], bytes("")), 7).await;
    let question = names.until_requests(206, 1).await.remove(0);
    proxy.stop.enter(Stage::LameDuck);
    sent_away(&mut idle).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    names.answer(&question, &Reply::body("list"));
    assert_eq!(busy.answer(7).await.body, "list");
    sent_away(&mut busy).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_pauses_has_to_go_all_the_same() {
    let names = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let proxy = Proxy::start(&[names.address()]).await;
    let mut client = proxy.client().await;
    assert_eq!(code(&mut client, ask("T")).await, 0);
    proxy.stop.enter(Stage::LameDuck);
    let begun = Instant::now();
    for _ in 0..9 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(code(&mut client, ask("T")).await, 0);
    }
    sent_away(&mut client).await;
    assert!((5..=6).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn who_cannot_be_told_anything_may_ask_another_proxy() {
    let mut names = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let proxy = Proxy::start(&[names.address()]).await;
    let mut client = proxy.client().await;
    assert_eq!(code(&mut client, ask("T")).await, 0);
    names.stop().await;
    // A cached route is still served, so the client stays connected.
    assert_eq!(code(&mut client, ask("T")).await, 0);
    welcome(&mut client).await;
    for question in [ask("new"), Command::request(206, &[], bytes(""))] {
        let mut client = proxy.client().await;
        // Every request gets a response, since the client may have no other proxy.
        assert_eq!(code(&mut client, question.clone()).await, 1);
        assert_eq!(code(&mut client, question).await, 1);
        sent_away(&mut client).await;
    }
}

#[tokio::test(start_paused = true)]
async fn who_cannot_be_given_a_port_may_ask_another_proxy() {
    let names = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let none = BrokerPorts::Range(24_980, 24_981);
    let proxy = Proxy::with(&[names.address()], none, patient()).await;
    let mut client = proxy.client().await;
    assert_eq!(code(&mut client, ask("T")).await, 1);
    sent_away(&mut client).await;
}

/// A restarted name server knows no topics until the brokers register again.
#[tokio::test(start_paused = true)]
async fn a_name_server_that_was_just_restarted_unsays_nothing() {
    const NOBODY: &str = r#"{"brokerAddrTable":{},"clusterAddrTable":{}}"#;
    let names = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let proxy = Proxy::start(&[names.address()]).await;
    let mut client = proxy.client().await;
    let cluster = Command::request(106, &[], bytes(""));
    let route = client.call(ask("T"), 1).await.body;
    let brokers = client.call(cluster.clone(), 1).await.body;
    names.script(|seen| {
        Act::Reply(match seen.code() {
            106 => Reply::body(NOBODY),
            _ => Reply::code(17).remark("No topic route info in name server"),
        })
    });
    proxy.cluster.refresh().await;
    assert_eq!(client.call(ask("T"), 1).await.body, route);
    assert_eq!(client.call(cluster, 1).await.body, brokers);
    welcome(&mut client).await;
    let mut client = proxy.client().await;
    assert_eq!(code(&mut client, ask("new")).await, 17);
    sent_away(&mut client).await;
    // Once brokers have registered, its "topic not found" is relayed.
    names.script(|seen| {
        Act::Reply(if seen.code() == 106 { Reply::body(CLUSTER) } else { Reply::code(17) })
    });
    proxy.cluster.refresh().await;
    let mut client = proxy.client().await;
    assert_eq!(code(&mut client, ask("T")).await, 17);
    welcome(&mut client).await;
}
