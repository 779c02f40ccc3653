//! One multiplexed connection.

use std::time::Duration;

use bytes::Bytes;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::header::FLAG_ONEWAY;
use rocketmq_timer_proxy::upstream::UpstreamError;
use rocketmq_timer_proxy::upstream::client::{Client, Request, Silence};
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::pool::{Pool, PoolSettings};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::{TEST_TIMEOUT, bytes, with_timeout};

const SHORT_TIMEOUT: Duration = Duration::from_millis(80);

fn build_request(code: i32, opaque: i32, body: &str) -> Command {
    let mut command = Command::request(code, &[("topic", "T")], bytes(body));
    command.header.opaque = opaque;
    command
}

async fn connect(address: &str, metrics: &Metrics) -> Client {
    let settings = PoolSettings { connect_within: TEST_TIMEOUT, ..PoolSettings::brokers() };
    Pool::new(settings, metrics.clone(), ConnectOptions::default()).own(address).await.unwrap()
}

async fn echo() -> ScriptedPeer {
    ScriptedPeer::start(|seen| Act::Reply(Reply::body(seen.request.body.clone()))).await
}

fn close_reason(err: UpstreamError, address: &str) -> String {
    match err {
        UpstreamError::Closed { address: at, why } => {
            assert_eq!(at, address);
            why
        }
        other => panic!("expected a closed connection, got {other}"),
    }
}

#[tokio::test]
async fn equal_opaques_never_mix() {
    let peer = ScriptedPeer::start(|_| Act::Never).await;
    let client = connect(&peer.address(), &Metrics::new()).await;
    let mut calls = JoinSet::new();
    for caller in 0..50 {
        let client = client.clone();
        calls.spawn(async move {
            let request = build_request(105, 7, &format!("caller {caller}"));
            (caller, client.request(request, TEST_TIMEOUT).await.unwrap())
        });
    }
    let mut seen = peer.until_requests(105, 50).await;
    let mut opaques: Vec<_> = seen.iter().map(|s| s.request.header.opaque).collect();
    opaques.sort_unstable();
    opaques.dedup();
    assert_eq!(opaques.len(), 50, "each request has a unique opaque");
    seen.reverse();
    for request in &seen {
        peer.respond(request, &Reply::body(request.request.body.clone()));
    }
    while let Some(call) = with_timeout("the responses", calls.join_next()).await {
        let (caller, response) = call.unwrap();
        assert_eq!(response.header.opaque, 7);
        assert_eq!(response.body, format!("caller {caller}"));
    }
    assert_eq!(client.pending(), 0);
}

#[tokio::test]
async fn requests_are_written_in_the_order_they_were_started() {
    let peer = echo().await;
    let client = connect(&peer.address(), &Metrics::new()).await;
    let mut in_flight = Vec::new();
    for number in 0..3_000 {
        let zeros = if number % 500 == 7 { 100_000 } else { 10 };
        let body = format!("{}{number}", "0".repeat(zeros));
        let request = Request::Command(build_request(10, number, &body));
        let started = client.start(request, TEST_TIMEOUT, Silence::Ends).await;
        in_flight.push((number, body, started.unwrap()));
    }
    for (number, body, in_flight) in in_flight {
        let response = in_flight.answer().await.unwrap().into_command();
        assert_eq!(response.header.opaque, number);
        assert_eq!(response.body, body);
    }
    let numbers = peer.requests();
    let numbers = numbers.iter().map(|s| &s.request.body);
    let numbers: Vec<i32> = numbers.map(|b| str::from_utf8(b).unwrap().parse().unwrap()).collect();
    assert_eq!(numbers, (0..3_000).collect::<Vec<_>>());
}

#[tokio::test]
async fn unmatched_responses_are_dropped_and_counted() {
    let peer = ScriptedPeer::start(|seen| match seen.code() {
        1 => Act::UnknownOpaqueFirst(Reply::body("one")),
        2 => Act::Twice(Reply::body("two")),
        _ => Act::Reply(Reply::body("other")),
    })
    .await;
    let metrics = Metrics::new();
    let client = connect(&peer.address(), &metrics).await;
    for (code, body) in [(1, "one"), (2, "two"), (3, "other")] {
        let response = client.request(build_request(code, 5, ""), TEST_TIMEOUT).await.unwrap();
        assert_eq!((response.header.opaque, response.body), (5, bytes(body)));
    }
    assert_eq!(metrics.upstream_late_answers.get(), 2);
    assert_eq!(client.pending(), 0);
    assert!(client.is_open());
}

#[tokio::test(start_paused = true)]
async fn late_response_is_dropped() {
    let peer = ScriptedPeer::start(|seen| match seen.code() {
        1 => Act::Never,
        _ => Act::Reply(Reply::body("other")),
    })
    .await;
    let metrics = Metrics::new();
    let client = connect(&peer.address(), &metrics).await;
    let slow = Request::Command(build_request(1, 9, ""));
    let slow = client.start(slow, SHORT_TIMEOUT, Silence::Allowed).await.unwrap();
    let err = slow.answer().await.unwrap_err();
    let expected = format!("no response from {} within 80 ms", peer.address());
    assert_eq!(err.to_string(), expected);
    assert_eq!(client.pending(), 0);
    let late = peer.until_requests(1, 1).await.remove(0);
    peer.respond(&late, &Reply::body("late"));
    let response = client.request(build_request(2, 9, ""), TEST_TIMEOUT).await.unwrap();
    assert_eq!(response.body, "other");
    assert_eq!(metrics.upstream_late_answers.get(), 1);
}

#[tokio::test]
async fn closed_connection_fails_all_in_flight_requests() {
    let acts: [(Act, &str); 5] = [
        (Act::Close, "the peer disconnected"),
        (Act::Reset, "reset by peer"),
        (Act::HalfThenClose(Reply::body("half")), "the peer disconnected in the middle of a frame"),
        (Act::HalfThenReset(Reply::body("half")), "reset by peer"),
        (
            Act::Raw(Bytes::from_static(b"HTTP/1.1 400 Bad Request\r\n\r\n")),
            "frame length 1213486160 exceeds the limit of 16777212",
        ),
    ];
    for (act, expected) in acts {
        let peer = ScriptedPeer::start(|_| Act::Never).await;
        let client = connect(&peer.address(), &Metrics::new()).await;
        let mut calls = JoinSet::new();
        for opaque in 0..50 {
            let client = client.clone();
            calls.spawn(
                async move { client.request(build_request(1, opaque, ""), TEST_TIMEOUT).await },
            );
        }
        peer.until_requests(1, 50).await;
        peer.script(move |_| act.clone());
        let err = client.request(build_request(2, 0, ""), TEST_TIMEOUT).await.unwrap_err();
        assert_eq!(close_reason(err, &peer.address()), expected);
        while let Some(call) = with_timeout("the failures", calls.join_next()).await {
            assert_eq!(close_reason(call.unwrap().unwrap_err(), &peer.address()), expected);
        }
        assert_eq!(client.pending(), 0);
        assert!(!client.is_open());
        let err = client.request(build_request(3, 0, ""), TEST_TIMEOUT).await.unwrap_err();
        assert_eq!(close_reason(err, &peer.address()), expected);
    }
}

#[tokio::test]
async fn a_refused_connection_names_the_address() {
    let mut peer = ScriptedPeer::start(|_| Act::Never).await;
    peer.stop().await;
    let address = peer.address();
    let outcome = Client::connect(&address, TEST_TIMEOUT, &ConnectOptions::default()).await;
    let err = outcome.unwrap_err().to_string();
    assert_eq!(err, format!("cannot connect to {address}: Connection refused (os error 111)"));
}

#[tokio::test]
async fn request_cancelled_before_write_is_not_sent() {
    let peer = echo().await;
    let client = connect(&peer.address(), &Metrics::new()).await;
    let start = |number| {
        let request = Request::Command(build_request(1, number, &number.to_string()));
        client.start(request, TEST_TIMEOUT, Silence::Ends)
    };
    // On this single-threaded runtime, the writer runs only when the test yields.
    let (first, second) = (start(1).await.unwrap(), start(2).await.unwrap());
    assert_eq!(client.pending(), 2);
    drop(first);
    assert_eq!(client.pending(), 1);
    assert_eq!(second.answer().await.unwrap().into_command().body, "2");
    assert_eq!(client.pending(), 0);
    let seen = peer.requests();
    assert_eq!((seen.len(), &seen[0].request.body), (1, &bytes("2")));
}

#[tokio::test]
async fn timeout_closes_connection_only_if_response_is_required() {
    let peer = echo().await;
    let relay = FaultRelay::start(peer.address()).await;
    let client = connect(&relay.address(), &Metrics::new()).await;
    client.request(build_request(1, 0, ""), TEST_TIMEOUT).await.unwrap();
    relay.set(Fault::BlackHole).await;
    let start = |silence, within| {
        let request = Request::Command(build_request(2, 0, ""));
        client.start(request, within, silence)
    };
    let unknown = start(Silence::Allowed, SHORT_TIMEOUT).await.unwrap();
    assert!(matches!(unknown.answer().await, Err(UpstreamError::Timeout { .. })));
    assert!(client.is_open());
    let long_wait = start(Silence::Ends, TEST_TIMEOUT).await.unwrap();
    let short_wait = start(Silence::Ends, SHORT_TIMEOUT).await.unwrap();
    assert!(matches!(short_wait.answer().await, Err(UpstreamError::Timeout { .. })));
    assert!(!client.is_open());
    let err = long_wait.answer().await.unwrap_err();
    assert_eq!(close_reason(err, &relay.address()), "nothing received for 80ms");
    assert_eq!(client.pending(), 0);
}

#[tokio::test]
async fn broker_requests_are_rejected_and_not_taken_as_responses() {
    let peer = echo().await;
    let client = connect(&peer.address(), &Metrics::new()).await;
    client.request(build_request(1, 0, ""), TEST_TIMEOUT).await.unwrap();
    // The client's next request will also use opaque 1.
    let mut oneway = build_request(40, 1, "");
    oneway.header.flag = FLAG_ONEWAY;
    peer.push(0, &oneway);
    peer.push(0, &build_request(307, 1, ""));
    let response = client.request(build_request(2, 77, "mine"), TEST_TIMEOUT).await.unwrap();
    assert_eq!(response.body, "mine");
    let log = peer.until("the rejection", |log| !log.responses.is_empty()).await;
    let [rejection] = &log.responses[..] else {
        panic!("expected one rejection: {:?}", log.responses)
    };
    assert_eq!((rejection.header.code, rejection.header.opaque), (3, 1));
}

#[tokio::test]
async fn dropping_the_last_handle_closes_the_connection() {
    let peer = echo().await;
    let client = connect(&peer.address(), &Metrics::new()).await;
    let other = client.clone();
    let ended = client.ended();
    drop(client);
    other.request(build_request(1, 0, ""), TEST_TIMEOUT).await.unwrap();
    assert_eq!(peer.log().open, 1);
    drop(other);
    peer.until("the peer to see the close", |log| log.open == 0).await;
    with_timeout("the client to close", ended).await;
}

#[tokio::test]
async fn response_reports_when_request_was_written() {
    let peer = echo().await;
    let client = connect(&peer.address(), &Metrics::new()).await;
    let before = Instant::now();
    let request = Request::Command(build_request(1, 0, ""));
    let in_flight = client.start(request, TEST_TIMEOUT, Silence::Ends).await;
    let response = in_flight.unwrap().answer().await.unwrap();
    assert!(before <= response.written && response.written <= Instant::now());
}

#[tokio::test]
async fn a_oneway_request_leaves_no_entry() {
    let peer = ScriptedPeer::start(|_| Act::Never).await;
    let client = connect(&peer.address(), &Metrics::new()).await;
    let mut oneway = build_request(15, 3, "offset");
    oneway.header.flag = FLAG_ONEWAY;
    let request = Request::Command(oneway);
    client.notify(request, TEST_TIMEOUT).await.unwrap();
    assert_eq!(client.pending(), 0);
    let seen = peer.until_requests(15, 1).await.remove(0);
    assert_eq!(seen.request.body, "offset");
    assert!(seen.request.is_oneway());
}
