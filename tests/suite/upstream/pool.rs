//! The connection pool.

use std::collections::BTreeMap;
use std::time::Duration;

use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::BrokerId;
use rocketmq_timer_proxy::upstream::UpstreamError;
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::pool::{Pool, PoolSettings};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::support::fault::{BlackHole, Fault, FaultRelay};
use crate::support::peer::ScriptedPeer;
use crate::support::{TEST_TIMEOUT, bytes, with_timeout};

fn send_request() -> Command {
    Command::request(310, &[], bytes("hello"))
}

fn fast_settings() -> PoolSettings {
    PoolSettings {
        connect_within: TEST_TIMEOUT,
        keep_alive_after: Some(Duration::from_millis(40)),
        keep_alive_within: TEST_TIMEOUT,
        pauses: (Duration::from_millis(1), Duration::from_millis(5)),
    }
}

/// No keepalives and no background reconnects.
fn passive_settings() -> PoolSettings {
    PoolSettings {
        keep_alive_after: None,
        pauses: (Duration::from_secs(600), Duration::from_secs(600)),
        ..fast_settings()
    }
}

#[tokio::test]
async fn callers_share_one_connect() {
    let peer = ScriptedPeer::broker().await;
    let pool = Pool::new(passive_settings(), Metrics::new(), ConnectOptions::default());
    let mut calls = JoinSet::new();
    for _ in 0..20 {
        let (pool, address) = (pool.clone(), peer.address());
        calls.spawn(async move {
            let client = pool.client(&address).await.unwrap();
            client.request(send_request(), TEST_TIMEOUT).await.unwrap().header.code
        });
    }
    assert_eq!(with_timeout("the responses", calls.join_all()).await, [0; 20]);
    assert_eq!(peer.log().accepted, 1);
    drop(pool);
    peer.until("the connection to close", |log| log.open == 0).await;
}

#[tokio::test]
async fn connect_failures_are_not_cached() {
    let peer = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(peer.address()).await;
    relay.set(Fault::Refuse).await;
    let pool = Pool::new(passive_settings(), Metrics::new(), ConnectOptions::default());
    for _ in 0..3 {
        let failed = pool.client(&relay.address()).await;
        assert!(matches!(failed, Err(UpstreamError::Connect { .. })));
    }
    relay.set(Fault::Pass).await;
    let client = with_timeout("a connection", async {
        loop {
            // The relay reopens its port asynchronously.
            if let Ok(client) = pool.client(&relay.address()).await {
                return client;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(client.request(send_request(), TEST_TIMEOUT).await.unwrap().header.code, 0);
}

#[tokio::test]
async fn closed_connection_reconnects_in_background() {
    let peer = ScriptedPeer::broker().await;
    let pool = Pool::new(fast_settings(), Metrics::new(), ConnectOptions::default());
    let first = pool.client(&peer.address()).await.unwrap();
    peer.close_all();
    peer.until("a second connection", |log| log.accepted == 2).await;
    assert!(!first.is_open());
    let second = pool.client(&peer.address()).await.unwrap();
    assert_eq!(second.request(send_request(), TEST_TIMEOUT).await.unwrap().header.code, 0);
}

#[tokio::test]
async fn idle_connection_sends_keepalives() {
    let peer = ScriptedPeer::broker().await;
    let pool = Pool::new(fast_settings(), Metrics::new(), ConnectOptions::default());
    let client = pool.client(&peer.address()).await.unwrap();
    peer.until_own_requests(46, 3).await;
    assert!(client.is_open());
    assert_eq!(peer.log().accepted, 1);
}

#[tokio::test]
async fn half_open_connection_is_detected_and_replaced() {
    let peer = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(peer.address()).await;
    let settings = PoolSettings { keep_alive_within: Duration::from_millis(60), ..fast_settings() };
    let pool = Pool::new(settings, Metrics::new(), ConnectOptions::default());
    let client = pool.client(&relay.address()).await.unwrap();
    relay.set(Fault::BlackHole).await;
    with_timeout("the half-open connection to close", client.ended()).await;
    relay.set(Fault::Pass).await;
    let next = with_timeout("a live connection", async {
        loop {
            let client = pool.client(&relay.address()).await.unwrap();
            if client.request(send_request(), Duration::from_millis(200)).await.is_ok() {
                return client;
            }
        }
    });
    assert!(next.await.is_open());
}

#[tokio::test]
async fn addresses_that_left_the_cluster_are_forgotten() {
    let (old, new) = (ScriptedPeer::broker().await, ScriptedPeer::broker().await);
    let broker = BrokerId { cluster: "C".to_owned(), name: "broker-a".to_owned(), id: 0 };
    let table = |peer: &ScriptedPeer| BTreeMap::from([(broker.clone(), peer.address())]);
    let cluster = watch::Sender::new(table(&old));
    let pool = Pool::new(fast_settings(), Metrics::new(), ConnectOptions::default());
    let following = tokio::spawn(pool.clone().follow(cluster.subscribe()));
    let client = pool.client(&old.address()).await.unwrap();
    cluster.send_replace(table(&new));
    // The pool drops its handle and does not reconnect, so this is the last one.
    drop(client);
    old.until("the old connection to close", |log| log.open == 0).await;
    pool.client(&new.address()).await.unwrap();
    assert_eq!(old.log().accepted, 1);
    drop(cluster);
    with_timeout("the cluster watcher to stop", following).await.unwrap();
}

#[tokio::test]
async fn hanging_connect_times_out() {
    let hole = BlackHole::new();
    let settings = PoolSettings { connect_within: Duration::from_millis(50), ..passive_settings() };
    let pool = Pool::new(settings, Metrics::new(), ConnectOptions::default());
    let err = pool.client(&hole.address()).await.unwrap_err();
    let address = hole.address();
    let expected = format!("cannot connect to {address}: timed out after 50ms");
    assert_eq!(err.to_string(), expected);
}
