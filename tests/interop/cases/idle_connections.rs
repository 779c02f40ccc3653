//! A broker closes connections that are idle for two minutes. A message due after a longer idle
//! period must still be delivered on time, at the first attempt. The test releases the harness
//! while it waits, so that other tests can run.

use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use crate::child_guard::{await_start, now_ms};
use crate::driver::Send;
use crate::harness::{self, Due, assert_held, find};

/// Longer than the broker's idle timeout of 120 s.
const SILENCE_MS: i64 = 132_000;
/// Time for a stopped client's connections to close.
const GONE_WITHIN: Duration = Duration::from_secs(10);
/// Keeps a failing test from hanging. Normally the connection is already closed.
const CLOSED_WITHIN: Duration = Duration::from_secs(1);

#[test]
fn what_falls_due_after_a_long_silence_is_on_time_at_the_first_try() {
    let turn = harness::take();
    let stage = turn.shared();
    let topic = stage.topic("Silence", 1);
    let proxy = stage.proxy();
    let witness = stage.witness(&topic);
    let port = stage.cluster.broker_port();

    let first = now_ms() + 1500;
    let second = first + SILENCE_MS;
    {
        let producer = stage.producer(&proxy.namesrv);
        for (body, at) in [("first", first), ("second", second)] {
            let send = Send::new(&topic, body).property("__STARTDELIVERTIME", at);
            assert_held(&producer.must_send(&send), &proxy);
        }
    }
    Due::at(first).check(find(&witness.messages(1, Due::at(first).patience()), "first"));
    let mut silent = TcpStream::connect(&stage.cluster.broker).expect("the broker accepts");
    // The producer has stopped, so only the proxy's own connection remains.
    let own = await_start(
        GONE_WITHIN,
        || format!("one connection to the broker: {:?}", proxy.connections_to(port)),
        || Some(proxy.connections_to(port)).filter(|own| own.len() == 1),
    );
    drop(turn);

    let messages = witness.messages(2, Due::at(second).patience());

    Due::at(second).check(find(&messages, "second"));
    silent.set_read_timeout(Some(CLOSED_WITHIN)).expect("the read timeout is set");
    let read = silent.read(&mut [0]);
    assert!(matches!(read, Ok(0)), "the broker did not close an idle connection: {read:?}");
    assert_eq!(proxy.connections_to(port), own, "the proxy reconnected");
    assert_eq!(proxy.metric("dispatch_retries_total"), 0);
    assert_eq!(proxy.metric("dispatch_delivered_total"), 2);
}
