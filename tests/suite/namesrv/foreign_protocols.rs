//! Other protocols, malformed frames and slow clients on the name server port.

use std::time::Duration;

use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::shutdown::Stage;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::TestFacade;
use crate::support::client::RawClient;
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::{bytes, with_timeout};

fn list_request() -> Command {
    Command::request(206, &[], bytes(""))
}

async fn proxy() -> (ScriptedPeer, TestFacade) {
    let namesrv = ScriptedPeer::start(|received| match received.code() {
        106 => Act::Never,
        _ => Act::Reply(Reply::body("list")),
    })
    .await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    (namesrv, proxy)
}

#[tokio::test]
async fn other_protocols_are_closed_and_counted() {
    const HTTP: &str = "an HTTP/1 request";
    const PROXY: &str = "a PROXY protocol header";
    const OTHER: &str = "not a frame";
    let (_namesrv, proxy) = proxy().await;
    let mut other_client = proxy.client().await;
    other_client.call(list_request(), 1).await;
    let cases: [(&[u8], &'static str); 11] = [
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", HTTP),
        (b"POST /a HTTP/1.1\r\n", HTTP),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "an HTTP/2 preface (a gRPC client?)"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01", "a TLS handshake"),
        (b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n", PROXY),
        (b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c", PROXY),
        (&[0; 4], OTHER),
        (b"\x7f\xff\xff\xff", OTHER),
        // A header longer than its frame; an unknown serialize type; invalid JSON.
        (b"\0\0\0\x08\0\0\0\x09", OTHER),
        (b"\0\0\0\x06\x07\0\0\x02{}", OTHER),
        (b"\0\0\0\x06\0\0\0\x02{x", OTHER),
    ];
    let mut counts = std::collections::BTreeMap::new();
    for (first, kind) in cases {
        let mut client = proxy.client().await;
        client.send_bytes(first).await;
        client.expect_closed().await;
        *counts.entry(kind).or_insert(0) += 1;
        assert_eq!(count(&proxy.metrics.session_rejected, kind), counts[kind], "{kind}");
    }
    assert_eq!(other_client.call(list_request(), 2).await.body, "list");
}

#[tokio::test]
async fn protocol_detection_applies_only_to_first_frame() {
    let (_namesrv, proxy) = proxy().await;
    let mut client = proxy.client().await;
    client.call(list_request(), 1).await;
    client.send_bytes(b"GET / HTTP/1.1\r\n\r\n").await;
    client.expect_closed().await;
    assert_eq!(count(&proxy.metrics.session_rejected, "not a frame"), 1);
}

#[tokio::test]
async fn large_frames_reserve_and_release_budget() {
    let (namesrv, proxy) = proxy().await;
    namesrv.script(|_| Act::Never);
    let large = Command::request(206, &[], vec![7; 3 * 1024 * 1024].into());
    let mut client = proxy.client().await;
    client.send(large, 1).await;
    let received = namesrv.until_requests(206, 1).await.remove(0);
    let held = proxy.budget.used();
    assert!((3 * 1024 * 1024..4 * 1024 * 1024).contains(&held), "{held}");
    namesrv.respond(&received, &Reply::code(0));
    client.response(1).await;
    assert_eq!(proxy.budget.used(), 0);
    // Disconnecting releases the budget of an incomplete frame.
    let mut incomplete = proxy.client().await;
    incomplete.send_bytes(b"\x00\x40\x00\x00\x00\x00\x00\x10{").await;
    drop(incomplete);
    let mut other = proxy.client().await;
    namesrv.script(|_| Act::Reply(Reply::code(0)));
    other.call(list_request(), 1).await;
    while proxy.budget.used() > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn idle_connections_do_not_block_other_clients() {
    let (_namesrv, proxy) = proxy().await;
    let mut silent = Vec::new();
    // Stay well below the limit of 2,000: both sides' file descriptors are in this process.
    for _ in 0..300 {
        silent.push(RawClient::connect(&proxy.address).await);
    }
    let mut client = proxy.client().await;
    assert_eq!(client.call(list_request(), 1).await.body, "list");
    drop(silent);
    assert_eq!(client.call(list_request(), 2).await.body, "list");
}

#[tokio::test]
async fn idle_connection_is_closed_after_two_minutes() {
    let (_namesrv, proxy) = proxy().await;
    let before = Instant::now();
    let (mut silent, mut half) = (proxy.client().await, proxy.client().await);
    silent.call(list_request(), 1).await;
    half.send_bytes(&list_request().encode()[..30]).await;
    // One more round trip ensures that the earlier bytes have arrived.
    proxy.client().await.call(list_request(), 1).await;
    // From here on, the clock skips ahead to each timer.
    tokio::time::pause();
    let paused = Instant::now();
    for client in [&mut silent, &mut half] {
        assert_eq!(client.socket.read(&mut [0; 1]).await.unwrap(), 0);
        let [most, least] = [before, paused].map(|since| since.elapsed().as_secs());
        assert!(most >= 120 && least <= 121, "closed after {least} to {most} s");
    }
}

#[tokio::test]
async fn incomplete_large_frame_times_out_after_30_s() {
    let (_namesrv, proxy) = proxy().await;
    let before = Instant::now();
    let (mut silent, mut slow) = (proxy.client().await, proxy.client().await);
    for client in [&mut silent, &mut slow] {
        client.send_bytes(b"\x00\x20\x00\x00\x00\x00\x00\x10{").await;
    }
    while proxy.budget.used() < 4 * 1024 * 1024 {
        tokio::task::yield_now().await;
    }
    // From here on, the clock skips ahead to each timer.
    tokio::time::pause();
    let paused = Instant::now();
    let mut every_7_s = tokio::time::interval(Duration::from_secs(7));
    let mut byte = [0];
    loop {
        tokio::select! {
            read = slow.socket.read(&mut byte) => {
                assert_eq!(read.unwrap(), 0);
                break;
            }
            _ = every_7_s.tick() => slow.send_bytes(b" ").await,
        }
    }
    assert_eq!(silent.socket.read(&mut byte).await.unwrap(), 0);
    let [most, least] = [before, paused].map(|since| since.elapsed().as_secs());
    assert!(most >= 30 && least <= 30, "closed after {least} to {most} s");
    assert_eq!(proxy.budget.used(), 0);
}

#[tokio::test]
async fn client_that_never_reads_does_not_block_shutdown() {
    let (namesrv, proxy) = proxy().await;
    let body = vec![7; 8 * 1024 * 1024];
    namesrv.script(move |_| Act::Reply(Reply::body(body.clone())));
    let mut client = proxy.client().await;
    for opaque in 0..8 {
        client.send(list_request(), opaque).await;
    }
    // The first bytes have arrived; the rest does not fit in the socket buffers.
    client.socket.readable().await.unwrap();
    proxy.stop.enter(Stage::Cut);
    with_timeout("the facade to stop", proxy.task).await.unwrap();
}
