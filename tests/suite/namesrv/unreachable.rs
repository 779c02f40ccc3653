//! When some name servers are unreachable, queries do not wait for them, and reach a healthy one
//! exactly once.

use std::collections::BTreeMap;
use std::time::Duration;

use rocketmq_timer_proxy::config::BrokerPorts;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::upstream::nameservers::NameServerSettings;
use tokio::task::JoinSet;

use super::{TestFacade, long_timeouts};
use crate::support::bytes;
use crate::support::client::RawClient;
use crate::support::fault::BlackHole;
use crate::support::peer::{Act, Reply, ScriptedPeer};

pub(super) const ROUTE: &str = r#"{"brokerDatas":[{"brokerAddrs":{0:"10.0.0.8:10911"},"brokerName":"broker-a","cluster":"DefaultCluster"}],"queueDatas":[]}"#;
pub(super) const CLUSTER: &str = r#"{"brokerAddrTable":{"broker-a":{"brokerAddrs":{0:"10.0.0.8:10911"},"brokerName":"broker-a","cluster":"DefaultCluster"}},"clusterAddrTable":{"DefaultCluster":["broker-a"]}}"#;
const CLIENTS: usize = 50;

pub(super) fn route_request(topic: &str) -> Command {
    Command::request(105, &[("topic", topic)], bytes(""))
}

/// Queries a different topic from each of many concurrent connections.
async fn query_concurrently(proxy: &TestFacade) {
    let mut queries = JoinSet::new();
    for n in 0..CLIENTS {
        let address = proxy.address.clone();
        queries.spawn(async move {
            let mut client = RawClient::connect(address).await;
            client.call(route_request(&format!("T{n}")), 1).await.header.code
        });
    }
    while let Some(code) = queries.join_next().await {
        assert_eq!(code.unwrap(), 0);
    }
}

/// How many route queries a name server received, by topic.
fn queries_by_topic(namesrv: &ScriptedPeer) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for received in namesrv.requests_of(105) {
        *counts.entry(received.ext("topic")).or_insert(0) += 1;
    }
    counts
}

#[test]
fn default_timeouts_are_shorter_than_those_of_clients() {
    let defaults = NameServerSettings::default();
    assert!(2 * defaults.next_after < Duration::from_secs(1), "to reach the third server");
    assert!(defaults.read_within < Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn route_queries_skip_unreachable_servers_and_are_sent_once() {
    // A query that waits for any other timeout fails the test.
    let next_after = NameServerSettings::default().next_after;
    let settings = NameServerSettings { next_after, ..long_timeouts() };
    let (hole, silent) = (BlackHole::new(), ScriptedPeer::start(|_| Act::Never).await);
    let mut refusing = ScriptedPeer::start(|_| Act::Never).await;
    refusing.stop().await;
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut healthy = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
        let three = [hole.address(), silent.address(), healthy.address()];
        let mut all: Vec<_> = order.iter().map(|i| three[*i].clone()).collect();
        all.insert(1, refusing.address());
        let proxy = TestFacade::with(&all, BrokerPorts::Any, settings.clone()).await;
        query_concurrently(&proxy).await;
        let counts = queries_by_topic(&healthy);
        assert_eq!(counts.len(), CLIENTS, "{order:?}");
        assert!(counts.values().all(|counts| *counts == 1), "{order:?}: {counts:?}");
        // Once one server responds, the others are no longer tried.
        silent.clear_requests();
        query_concurrently(&proxy).await;
        assert_eq!(silent.requests_of(105).len(), 0, "{order:?}");
        assert_eq!(proxy.metrics.namesrv_last_known.get(), 0, "{order:?}");

        // The healthy server stops, and the one that refused connections recovers.
        healthy.stop().await;
        let mut recovered = ScriptedPeer::start_at(refusing.socket_address(), |received| {
            Act::Reply(Reply::body(if received.code() == 105 { ROUTE } else { CLUSTER }))
        })
        .await;
        query_concurrently(&proxy).await;
        assert_eq!(recovered.requests_of(105).len(), CLIENTS, "{order:?}");
        recovered.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_write_fails_with_server_address() {
    let silent = ScriptedPeer::start(|_| Act::Never).await;
    let healthy = ScriptedPeer::name_server(ROUTE, CLUSTER).await;
    let all = [healthy.address(), silent.address()];
    // A write that waits for any other timeout fails the test.
    let read_within = NameServerSettings::default().read_within;
    let settings = NameServerSettings { read_within, ..long_timeouts() };
    let proxy = TestFacade::with(&all, BrokerPorts::Any, settings).await;
    let mut client = proxy.client().await;
    let response = client.call(Command::request(216, &[("topic", "T")], bytes("")), 1).await;
    let remark = String::from_utf8(response.header.remark.unwrap().to_vec()).unwrap();
    let expected = format!("rocketmq-timer-proxy: name server {} failed: ", silent.address());
    assert_eq!(response.header.code, 1);
    assert!(remark.starts_with(&expected), "{remark}");
    assert_eq!(healthy.requests_of(216).len(), 1);
}
