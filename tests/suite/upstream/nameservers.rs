//! Failover between name servers.

use std::time::Duration;

use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::upstream::UpstreamError;
use rocketmq_timer_proxy::upstream::client::Request;
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::nameservers::{NameServerSettings, NameServers};

use crate::support::fault::{BlackHole, Fault, FaultRelay};
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::{TEST_TIMEOUT, bytes};

fn build_request(code: i32) -> Command {
    Command::request(code, &[("topic", "T")], bytes(""))
}

/// Long response timeouts, so that only an error causes a failover.
fn settings() -> NameServerSettings {
    NameServerSettings {
        next_after: TEST_TIMEOUT,
        read_within: Duration::from_secs(60),
        connect_within: Duration::from_millis(200),
        answer_within: Duration::from_secs(60),
    }
}

async fn server_with_body(body: &'static str) -> ScriptedPeer {
    ScriptedPeer::start(move |_| Act::Reply(Reply::body(body))).await
}

fn servers(addresses: &[String], metrics: &Metrics) -> NameServers {
    NameServers::new(addresses, settings(), metrics.clone(), ConnectOptions::default())
}

/// Like [`servers`], but a read also fails over when a server is slow.
fn fast_failover(addresses: &[String]) -> NameServers {
    let settings = NameServerSettings { next_after: FAILOVER_DELAY, ..settings() };
    NameServers::new(addresses, settings, Metrics::new(), ConnectOptions::default())
}

const FAILOVER_DELAY: Duration = Duration::from_millis(50);

async fn closed_port() -> String {
    let mut peer = ScriptedPeer::start(|_| Act::Never).await;
    peer.stop().await;
    peer.address()
}

#[tokio::test(start_paused = true)]
async fn current_server_is_used_until_it_fails() {
    let mut first = server_with_body("first").await;
    let second = server_with_body("second").await;
    let metrics = Metrics::new();
    let nameservers = servers(&[first.address(), second.address()], &metrics);
    for _ in 0..3 {
        assert_eq!(nameservers.request(build_request(105)).await.unwrap().body, "first");
    }
    first.stop().await;
    for _ in 0..3 {
        assert_eq!(nameservers.request(build_request(105)).await.unwrap().body, "second");
    }
    let _first =
        ScriptedPeer::start_at(first.socket_address(), |_| Act::Reply(Reply::body("first again")))
            .await;
    // There is no failback to a recovered server.
    assert_eq!(nameservers.request(build_request(105)).await.unwrap().body, "second");
    assert_eq!(metrics.upstream_failovers.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn read_skips_dead_servers_in_any_order() {
    let hole = BlackHole::new();
    let refusing = closed_port().await;
    let healthy = server_with_body("route").await;
    let all = [hole.address(), refusing, healthy.address()];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let nameservers = fast_failover(&order.map(|i| all[i].clone()));
        let responses = tokio::join!(
            nameservers.request(build_request(105)),
            nameservers.request(build_request(106))
        );
        assert_eq!(responses.0.unwrap().body, "route", "{order:?}");
        assert_eq!(responses.1.unwrap().body, "route", "{order:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn read_skips_silent_server_and_waits_for_slow_one() {
    let silent = ScriptedPeer::start(|_| Act::Never).await;
    let healthy = server_with_body("route").await;
    let nameservers = fast_failover(&[silent.address(), healthy.address()]);
    assert_eq!(nameservers.request(build_request(105)).await.unwrap().body, "route");
    assert_eq!(silent.requests().len(), 1);
    assert_eq!(nameservers.request(build_request(105)).await.unwrap().body, "route");
    let expected = format!("{} (request timed out), {}", silent.address(), healthy.address());
    assert_eq!(nameservers.describe(), expected);

    let slow = ScriptedPeer::start(|_| Act::Later(FAILOVER_DELAY * 4, Reply::body("slow"))).await;
    let nameservers = fast_failover(&[closed_port().await, slow.address()]);
    assert_eq!(nameservers.request(build_request(105)).await.unwrap().body, "slow");
}

/// The address and the error of each server that is reported as failing.
fn reported_failures(nameservers: &NameServers) -> Vec<(String, String)> {
    let description = nameservers.describe();
    let bad = description.split(", ").filter_map(|server| server.split_once(" ("));
    bad.map(|(address, why)| (address.to_owned(), why.strip_suffix(')').unwrap().to_owned()))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn describe_lists_each_failed_server_with_its_error() {
    let hole = BlackHole::new();
    let refusing = closed_port().await;
    let healthy = server_with_body("route").await;
    let refused = format!("cannot connect to {refusing}: Connection refused (os error 111)");
    let all = [
        (hole.address(), "request timed out".to_owned()),
        (refusing, refused),
        (healthy.address(), String::new()),
    ];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let nameservers = fast_failover(&order.map(|i| all[i].0.clone()));
        for _ in 0..2 {
            assert_eq!(
                nameservers.request(build_request(105)).await.unwrap().body,
                "route",
                "{order:?}"
            );
            // Servers listed after the healthy one have not been tried.
            let tried = order.iter().take_while(|i| **i != 2);
            let expected: Vec<_> = tried.map(|i| all[*i].clone()).collect();
            assert_eq!(reported_failures(&nameservers), expected, "{order:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn late_response_does_not_mark_fallback_server_as_failed() {
    let is_late = |seen: &ReceivedRequest| seen.ext("topic") == "late";
    let slow = ScriptedPeer::start(|_| Act::Never).await;
    let healthy = ScriptedPeer::start(move |seen| match is_late(seen) {
        true => Act::Never,
        false => Act::Reply(Reply::body("route")),
    })
    .await;
    let nameservers = fast_failover(&[slow.address(), healthy.address()]);
    let late = tokio::spawn({
        let nameservers = nameservers.clone();
        async move { nameservers.request(Command::request(105, &[("topic", "late")], bytes(""))).await }
    });
    healthy.until_requests(105, 1).await;
    // A second read fails over too, while the first is still pending at the fallback server.
    assert_eq!(nameservers.request(build_request(105)).await.unwrap().body, "route");
    assert_eq!(reported_failures(&nameservers), [(slow.address(), "request timed out".to_owned())]);
    let seen = slow.requests().into_iter().find(is_late).unwrap();
    slow.respond(&seen, &Reply::body("late"));
    assert_eq!(late.await.unwrap().unwrap().body, "late");
    assert_eq!(reported_failures(&nameservers), []);
}

#[tokio::test(start_paused = true)]
async fn read_fails_over_when_connection_closes() {
    for act in [Act::Close, Act::Reset, Act::HalfThenReset(Reply::body("half"))] {
        let broken = ScriptedPeer::start(move |_| act.clone()).await;
        let healthy = server_with_body("route").await;
        let nameservers = servers(&[broken.address(), healthy.address()], &Metrics::new());
        assert_eq!(nameservers.request(build_request(106)).await.unwrap().body, "route");
    }
}

#[tokio::test(start_paused = true)]
async fn fails_fast_and_lists_servers_when_all_are_down() {
    let (first, second) = (closed_port().await, closed_port().await);
    let nameservers = servers(&[first.clone(), second.clone()], &Metrics::new());
    for code in [105, 206] {
        let err = nameservers.request(build_request(code)).await.unwrap_err();
        assert!(matches!(err, UpstreamError::Connect { .. }), "{err}");
    }
    let why = |address: &str| {
        format!("{address} (cannot connect to {address}: Connection refused (os error 111))")
    };
    assert_eq!(nameservers.describe(), format!("{}, {}", why(&first), why(&second)));
}

#[tokio::test(start_paused = true)]
async fn non_idempotent_request_is_not_retried() {
    let broken = ScriptedPeer::start(|_| Act::Close).await;
    let healthy = server_with_body("done").await;
    let addresses = [broken.address(), healthy.address()];
    let nameservers = servers(&addresses, &Metrics::new());
    let err = nameservers.request(build_request(101)).await.unwrap_err();
    assert!(matches!(err, UpstreamError::Closed { .. }), "{err}");
    assert_eq!(healthy.requests().len(), 0);

    // Failover is safe if the connection could not be established.
    let hole = BlackHole::new();
    for dead in [closed_port().await, hole.address()] {
        let nameservers = servers(&[dead, healthy.address()], &Metrics::new());
        assert_eq!(nameservers.request(build_request(101)).await.unwrap().body, "done");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_code_times_out_without_closing_connection() {
    let peer = ScriptedPeer::start(|seen| match seen.code() {
        105 => Act::Reply(Reply::body("route")),
        _ => Act::Never,
    })
    .await;
    let settings = NameServerSettings { answer_within: Duration::from_millis(80), ..settings() };
    let nameservers =
        NameServers::new(&[peer.address()], settings, Metrics::new(), ConnectOptions::default());
    let err = nameservers.request(build_request(9999)).await.unwrap_err();
    assert!(matches!(err, UpstreamError::Timeout { .. }), "{err}");
    assert_eq!(nameservers.request(build_request(105)).await.unwrap().body, "route");
    let log = peer.log();
    assert_eq!((log.accepted, log.requests.len()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn broadcast_returns_each_servers_outcome() {
    let good = server_with_body("ok").await;
    let bad = ScriptedPeer::start(|_| Act::Reply(Reply::code(1).remark("no"))).await;
    let relay = FaultRelay::start(good.address()).await;
    relay.set(Fault::Refuse).await;
    let addresses = [good.address(), bad.address(), relay.address()];
    let nameservers = servers(&addresses, &Metrics::new());
    let request = Request::Command(build_request(100));
    let outcomes = nameservers.ask_all(&request).await;
    let outcomes: Vec<_> = outcomes
        .into_iter()
        .map(|(address, outcome)| (address, outcome.ok().map(|response| response.header.code)))
        .collect();
    let codes = [Some(0), Some(1), None];
    let expected: Vec<_> = addresses.into_iter().zip(codes).collect();
    assert_eq!(outcomes, expected);
}
