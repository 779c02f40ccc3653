//! What the real binary logs about failing name servers.

use std::time::Duration;

use rocketmq_timer_proxy::remoting::command::Command;
use tempfile::TempDir;
use tokio::time::Instant;

use super::unreachable::{CLUSTER, PROMPT, ROUTE, ask};
use crate::support::client::RawClient;
use crate::support::fault::BlackHole;
use crate::support::peer::{Act, Reply, ScriptedPeer, Seen};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::{bytes, soon};

fn names(seen: &Seen) -> Act {
    Act::Reply(Reply::body(if seen.code() == 105 { ROUTE } else { CLUSTER }))
}

fn start(upstream: &[String]) -> (ProxyProcess, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings::new(upstream.join(";"), directory.path());
    (ProxyProcess::start(settings), directory)
}

/// Counts the log lines that contain all `patterns`.
fn lines(proxy: &ProxyProcess, words: &[&str]) -> usize {
    let log = proxy.log();
    log.lines().filter(|line| words.iter().all(|word| line.contains(word))).count()
}

/// Waits for exactly one matching line. Another task may log it just after the response.
async fn until_logged(proxy: &ProxyProcess, words: &[&str]) {
    let what = format!("a line with {words:?}");
    soon(&what, async {
        while lines(proxy, words) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    assert_eq!(lines(proxy, words), 1, "{words:?}: {}", proxy.log());
}

async fn assert_prompt(client: &mut RawClient, request: Command, what: &str) {
    let asked = Instant::now();
    let answer = client.call(request, 1).await;
    assert_eq!(answer.header.code, 0, "{what}");
    assert!(asked.elapsed() < PROMPT, "{what}: {:?}", asked.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_bad_name_server_is_named_once_and_routes_are_prompt_in_every_order() {
    let hole = BlackHole::new();
    let mut refusing = ScriptedPeer::start(names).await;
    refusing.stop().await;
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut healthy = ScriptedPeer::start(names).await;
        let three = [hole.address(), refusing.address(), healthy.address()];
        let (proxy, _directory) = start(&order.map(|i| three[i].clone()));
        let mut client = RawClient::connect(&proxy.namesrv).await;
        for topic in ["T", "U"] {
            assert_prompt(&mut client, ask(topic), &format!("{order:?} {topic}")).await;
        }
        // Servers listed after the healthy one have not been tried, so they are not logged.
        for bad in order.iter().take_while(|i| **i != 2) {
            let why = if *bad == 0 { "no answer in time" } else { "Connection refused" };
            until_logged(&proxy, &["name server is down", &three[*bad], why]).await;
        }
        assert_eq!(lines(&proxy, &["name server is down", &three[2]]), 0, "{order:?}");

        // The healthy server stops, and the one that refused connections recovers.
        healthy.stop().await;
        let mut back = ScriptedPeer::start_at(refusing.socket_address(), names).await;
        assert_prompt(&mut client, ask("T"), &format!("{order:?} after the change")).await;
        until_logged(&proxy, &["name server is down", &three[2]]).await;
        assert_eq!(lines(&proxy, &["serving cached routes"]), 0, "{order:?}");
        back.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_and_its_end_are_logged_once_whoever_asks() {
    let mut only = ScriptedPeer::start(names).await;
    let (proxy, _directory) = start(&[only.address()]);
    let mut client = RawClient::connect(&proxy.namesrv).await;
    client.call(ask("T"), 1).await;
    only.stop().await;
    let cluster = || Command::request(106, &[], bytes(""));
    for _ in 0..20 {
        let mut another = RawClient::connect(&proxy.namesrv).await;
        assert_eq!(another.call(ask("T"), 1).await.header.code, 0);
        assert_eq!(client.call(cluster(), 1).await.header.code, 0);
    }
    let began =
        ["name servers are unreachable or have no registered brokers; serving cached routes"];
    let ended = ["name servers have recovered; no longer serving cached routes", "served=40"];
    until_logged(&proxy, &began).await;
    until_logged(&proxy, &["name server is down", &only.address()]).await;
    let _back = ScriptedPeer::start_at(only.socket_address(), names).await;
    for _ in 0..5 {
        assert_eq!(client.call(ask("T"), 1).await.header.code, 0);
    }
    until_logged(&proxy, &ended).await;
    until_logged(&proxy, &began).await;
}

/// The outage is shorter than the log rate limit, but the recovery must still be logged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_server_that_was_down_for_a_moment_is_not_called_down_for_ever() {
    let mut only = ScriptedPeer::start(names).await;
    let (proxy, _directory) = start(&[only.address()]);
    let mut client = RawClient::connect(&proxy.namesrv).await;
    client.call(ask("T"), 1).await;
    only.stop().await;
    client.call(ask("T"), 1).await;
    until_logged(&proxy, &["name server is down", &only.address()]).await;
    let _back = ScriptedPeer::start_at(only.socket_address(), names).await;
    client.call(ask("T"), 1).await;
    until_logged(&proxy, &["name server is back", &only.address()]).await;
}
