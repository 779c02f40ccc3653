//! What the real binary logs about failing name servers.

use std::time::Duration;

use rocketmq_timer_proxy::remoting::command::Command;
use tempfile::TempDir;

use super::unreachable::{CLUSTER, ROUTE, route_request};
use crate::support::client::RawClient;
use crate::support::fault::BlackHole;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::{bytes, with_timeout};

fn namesrv_script(received: &ReceivedRequest) -> Act {
    Act::Reply(Reply::body(if received.code() == 105 { ROUTE } else { CLUSTER }))
}

fn start(upstream: &[String]) -> (ProxyProcess, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings::new(crate::BINARY, upstream.join(";"), directory.path());
    (ProxyProcess::start(settings), directory)
}

/// Counts the log lines that contain all `patterns`.
fn count_lines(proxy: &ProxyProcess, patterns: &[&str]) -> usize {
    let log = proxy.log();
    log.lines().filter(|line| patterns.iter().all(|pattern| line.contains(pattern))).count()
}

/// Waits for exactly one matching line. Another task may log it just after the response.
async fn until_logged(proxy: &ProxyProcess, patterns: &[&str]) {
    let what = format!("a line with {patterns:?}");
    with_timeout(&what, async {
        while count_lines(proxy, patterns) == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert_eq!(count_lines(proxy, patterns), 1, "{patterns:?}: {}", proxy.log());
}

async fn assert_served(client: &mut RawClient, request: Command, what: &str) {
    let response = client.call(request, 1).await;
    assert_eq!(response.header.code, 0, "{what}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_each_failed_server_once_and_keeps_serving() {
    let hole = BlackHole::new();
    let mut refusing = ScriptedPeer::start(namesrv_script).await;
    refusing.stop().await;
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut healthy = ScriptedPeer::start(namesrv_script).await;
        let three = [hole.address(), refusing.address(), healthy.address()];
        let (proxy, _directory) = start(&order.map(|i| three[i].clone()));
        let mut client = RawClient::connect(&proxy.namesrv).await;
        for topic in ["T", "U"] {
            assert_served(&mut client, route_request(topic), &format!("{order:?} {topic}")).await;
        }
        // Servers listed after the healthy one have not been tried, so they are not logged.
        for bad in order.iter().take_while(|i| **i != 2) {
            let why = if *bad == 0 { "request timed out" } else { "Connection refused" };
            until_logged(&proxy, &["name server is down", &three[*bad], why]).await;
        }
        assert_eq!(count_lines(&proxy, &["name server is down", &three[2]]), 0, "{order:?}");

        // The healthy server stops, and the one that refused connections recovers.
        healthy.stop().await;
        let mut recovered = ScriptedPeer::start_at(refusing.socket_address(), namesrv_script).await;
        assert_served(&mut client, route_request("T"), &format!("{order:?} after the change"))
            .await;
        until_logged(&proxy, &["name server is down", &three[2]]).await;
        assert_eq!(count_lines(&proxy, &["serving cached routes"]), 0, "{order:?}");
        recovered.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_outage_and_recovery_once() {
    let mut only = ScriptedPeer::start(namesrv_script).await;
    let (proxy, _directory) = start(&[only.address()]);
    let mut client = RawClient::connect(&proxy.namesrv).await;
    client.call(route_request("T"), 1).await;
    only.stop().await;
    let cluster = || Command::request(106, &[], bytes(""));
    for _ in 0..20 {
        let mut another = RawClient::connect(&proxy.namesrv).await;
        assert_eq!(another.call(route_request("T"), 1).await.header.code, 0);
        assert_eq!(client.call(cluster(), 1).await.header.code, 0);
    }
    let began =
        ["name servers are unreachable or have no registered brokers; serving cached routes"];
    let ended = ["name servers have recovered; no longer serving cached routes", "served=40"];
    until_logged(&proxy, &began).await;
    until_logged(&proxy, &["name server is down", &only.address()]).await;
    let _recovered = ScriptedPeer::start_at(only.socket_address(), namesrv_script).await;
    for _ in 0..5 {
        assert_eq!(client.call(route_request("T"), 1).await.header.code, 0);
    }
    until_logged(&proxy, &ended).await;
    until_logged(&proxy, &began).await;
}

/// The outage is shorter than the log rate limit, but the recovery must still be logged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_recovery_after_a_short_outage() {
    let mut only = ScriptedPeer::start(namesrv_script).await;
    let (proxy, _directory) = start(&[only.address()]);
    let mut client = RawClient::connect(&proxy.namesrv).await;
    client.call(route_request("T"), 1).await;
    only.stop().await;
    client.call(route_request("T"), 1).await;
    until_logged(&proxy, &["name server is down", &only.address()]).await;
    let _recovered = ScriptedPeer::start_at(only.socket_address(), namesrv_script).await;
    client.call(route_request("T"), 1).await;
    until_logged(&proxy, &["name server recovered", &only.address()]).await;
}
