//! Shared test support: scripted, model and stock brokers, clients, a fault-injecting relay and a
//! browser. It relies on the wire protocol, never on the components under test.

#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::new_without_default,
    reason = "only tests use this crate, and a panic here fails the test"
)]

pub mod accounts;
mod admin;
pub mod browser;
#[expect(clippy::disallowed_methods, reason = "real processes run on the real clock")]
pub mod child_guard;
pub mod client;
pub mod clock;
#[expect(clippy::disallowed_methods, reason = "real processes run on the real clock")]
pub mod cluster;
pub mod command;
pub mod conditions;
pub mod data_dir;
#[expect(clippy::disallowed_methods, reason = "real processes run on the real clock")]
pub mod driver;
pub mod fault;
pub mod http;
pub mod ledger;
pub mod model;
pub mod peer;
pub mod ports;
pub mod probed_timer;
pub mod process;
pub mod releases;
pub mod report;
pub mod route;
pub mod seed;
pub mod settle;
pub mod tls;
pub mod tmpfs;
pub mod wire;

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rocketmq_timer_proxy::remoting::frame::Frame;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::{TcpSocket, TcpStream};

/// How long a test waits for an expected event before failing. Not a performance target.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Awaits `future`. On timeout, panics with `what` as the description.
#[expect(clippy::disallowed_methods, reason = "the test's clock may be paused")]
pub async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    let (started, mut future) = (std::time::Instant::now(), std::pin::pin!(future));
    loop {
        if let Ok(value) = tokio::time::timeout(TEST_TIMEOUT, &mut future).await {
            return value;
        }
        // A paused clock jumps to the timeout while the kernel still has a packet to deliver.
        assert!(
            started.elapsed() < TEST_TIMEOUT,
            "timed out after {TEST_TIMEOUT:?} waiting for {what}"
        );
    }
}

/// While it exists, tokio's paused clock moves only with `advance`. Otherwise it would jump ahead
/// while another thread or the kernel is at work.
pub struct FrozenTime {
    _thaw: std::sync::mpsc::Sender<()>,
}

impl FrozenTime {
    pub fn new() -> Self {
        let (thaw, thawed) = std::sync::mpsc::channel();
        // A blocking task keeps the clock from jumping. Its limit lets a test that hangs time out.
        tokio::task::spawn_blocking(move || thawed.recv_timeout(5 * TEST_TIMEOUT));
        Self { _thaw: thaw }
    }
}

/// Polls `done` with a real-time timeout, for tests whose clock is paused.
#[expect(
    clippy::disallowed_methods,
    reason = "the test's clock is paused, so this needs real time"
)]
pub async fn spin_until(what: &str, done: impl Fn() -> bool) {
    let started = std::time::Instant::now();
    while !done() {
        assert!(
            started.elapsed() < TEST_TIMEOUT,
            "timed out after {TEST_TIMEOUT:?} waiting for {what}"
        );
        tokio::task::yield_now().await;
    }
}

/// A dropped listener accepts connections until each child that another test is starting has closed
/// its copy. Those connections are then reset.
pub async fn await_port_closed(address: SocketAddr) {
    with_timeout("the port to close", async {
        while TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Reads the next frame from `socket`; `None` after a FIN or a reset.
pub async fn next_frame(
    socket: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> Option<Frame> {
    loop {
        if let Some(frame) = Frame::take(buffer).expect("the peer sent an invalid frame") {
            return Some(frame);
        }
        match socket.read_buf(buffer).await {
            Ok(0) | Err(_) => return None,
            Ok(_) => {}
        }
    }
}

/// An address that refuses connections, and the socket that reserves it until dropped.
pub fn refusing_address() -> (String, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (socket.local_addr().unwrap().to_string(), socket)
}

/// Shorthand for literals in tests.
pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Reads the environment variable `ROCKETMQ_TIMER_PROXY_TEST_{name}`. Panics if it is invalid.
pub fn variable<T: std::str::FromStr>(name: &str) -> Option<T> {
    let name = format!("ROCKETMQ_TIMER_PROXY_TEST_{name}");
    let value = std::env::var(&name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}: invalid value {value:?}")))
}
