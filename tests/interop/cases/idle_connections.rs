//! A broker closes connections that are idle for two minutes. A message due after a longer idle
//! period must still be delivered at the first attempt. The test releases the harness
//! while it waits, so that other tests can run.

use std::io::Read;
use std::net::TcpStream;

use crate::child_guard::poll_until;
use crate::driver::Send;
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, assert_held, find};
use crate::sockets::connections_to;

/// Longer than the broker's idle timeout of 120 s.
const IDLE_MS: i64 = 132_000;

#[test]
fn delivery_after_long_idle_needs_no_retry() {
    let guard = harness::lock();
    let harness = guard.shared();
    let topic = harness.topic("Silence", 1);
    let proxy = harness.proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let port = harness.cluster.broker_port();

    let [first, second] = {
        let producer = harness.producer(&proxy.namesrv);
        [("first", 500), ("second", 500 + IDLE_MS)].map(|(body, delay_ms)| {
            let send = Send::new(&topic, body).property("TIMER_DELAY_MS", delay_ms);
            let sent = producer.must_send(&send);
            assert_held(&sent, &proxy);
            DueWindow::after(&sent, delay_ms)
        })
    };
    first.check(find(&direct_consumer.messages(1, first.timeout()), "first"));
    let mut idle_socket = TcpStream::connect(harness.cluster.broker()).expect("the broker accepts");
    // The producer has stopped. The proxy has one connection for deliveries, and one for discovery.
    let own_connections = || {
        let has_no_client = proxy.metric("session_open") == 0;
        Some(connections_to(&proxy, port)).filter(|all| has_no_client && all.len() == 2)
    };
    let describe = || format!("two connections to the broker: {:?}", connections_to(&proxy, port));
    let connections = poll_until(RECEIVE_TIMEOUT, describe, own_connections);
    drop(guard);

    let messages = direct_consumer.messages(2, second.timeout());

    second.check(find(&messages, "second"));
    idle_socket.set_read_timeout(Some(RECEIVE_TIMEOUT)).expect("the read timeout is set");
    let read = idle_socket.read(&mut [0]);
    assert!(matches!(read, Ok(0)), "the broker did not close an idle connection: {read:?}");
    assert_eq!(connections_to(&proxy, port), connections, "the proxy reconnected");
    assert_eq!(proxy.metric("dispatch_retries_total"), 0);
    assert_eq!(proxy.metric("dispatch_delivered_total"), 2);
}
