//! A broker closes connections that are idle for two minutes. A message due after a longer idle
//! period must still be delivered on time, at the first attempt. The test releases the harness
//! while it waits, so that other tests can run.

use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use crate::child_guard::{now_ms, poll_until};
use crate::driver::Send;
use crate::harness::{self, DueWindow, assert_held, find};

/// Longer than the broker's idle timeout of 120 s.
const IDLE_MS: i64 = 132_000;
/// Time for a stopped client's connections to close.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Keeps a failing test from hanging. Normally the connection is already closed.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

#[test]
fn delivery_after_long_idle_is_on_time_without_retry() {
    let guard = harness::lock();
    let harness = guard.shared();
    let topic = harness.topic("Silence", 1);
    let proxy = harness.proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let port = harness.cluster.broker_port();

    let first = now_ms() + 1500;
    let second = first + IDLE_MS;
    {
        let producer = harness.producer(&proxy.namesrv);
        for (body, at) in [("first", first), ("second", second)] {
            let send = Send::new(&topic, body).property("__STARTDELIVERTIME", at);
            assert_held(&producer.must_send(&send), &proxy);
        }
    }
    DueWindow::at(first)
        .check(find(&direct_consumer.messages(1, DueWindow::at(first).timeout()), "first"));
    let mut idle_socket = TcpStream::connect(&harness.cluster.broker).expect("the broker accepts");
    // The producer has stopped, so only the proxy's own connection remains.
    let connections = poll_until(
        DISCONNECT_TIMEOUT,
        || format!("one connection to the broker: {:?}", proxy.connections_to(port)),
        || Some(proxy.connections_to(port)).filter(|connections| connections.len() == 1),
    );
    drop(guard);

    let messages = direct_consumer.messages(2, DueWindow::at(second).timeout());

    DueWindow::at(second).check(find(&messages, "second"));
    idle_socket.set_read_timeout(Some(READ_TIMEOUT)).expect("the read timeout is set");
    let read = idle_socket.read(&mut [0]);
    assert!(matches!(read, Ok(0)), "the broker did not close an idle connection: {read:?}");
    assert_eq!(proxy.connections_to(port), connections, "the proxy reconnected");
    assert_eq!(proxy.metric("dispatch_retries_total"), 0);
    assert_eq!(proxy.metric("dispatch_delivered_total"), 2);
}
