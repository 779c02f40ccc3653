//! After kill -9, every held message is delivered exactly once and not early, and clients reconnect
//! to the same address.

use std::time::Duration;

use crate::child_guard::now_ms;
use crate::driver::{Consumer, Send};
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, assert_held_until, find};

const COUNT: usize = 30;

/// Usually longer than both restarts.
const FIRST_DUE_MS: i64 = 8_000;
/// A 4.9.7 client does not notice a closed connection. Its pending pull must time out first (30 s),
/// and the broker accepts the next pull only after a heartbeat (every 30 s). Together this takes at
/// most 34 s.
const CLIENT_RECOVERY_TIME: Duration = Duration::from_secs(34);

#[test]
fn held_messages_survive_two_kills() {
    let harness = harness::lock();
    let topic = harness.topic("Crash", 4);
    let mut proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let consumer = Consumer::start(&harness.driver, &proxy.namesrv, &topic);
    let producer = harness.producer(&proxy.namesrv);

    // A message that is being delivered during a kill may be duplicated.
    proxy.pause(&topic);
    let mut due = Vec::new();
    for i in 0..COUNT {
        let delay_ms = FIRST_DUE_MS + 50 * i64::try_from(i).expect("in range");
        let at = now_ms() + delay_ms;
        let send = Send::new(&topic, &format!("number {i}"));
        let (send, absolute) = if i % 2 == 0 {
            (send.property("__STARTDELIVERTIME", at), true)
        } else {
            (send.property("TIMER_DELAY_MS", delay_ms), false)
        };
        let sent = producer.must_send(&send);
        assert_held_until(&sent, &proxy, if absolute { at } else { i64::MAX });
        due.push(if absolute { DueWindow::at(at) } else { DueWindow::after(&sent, delay_ms) });
    }
    proxy.restart();
    proxy.restart();
    proxy.resume(&topic);
    let new_consumer = Consumer::start(&harness.driver, &proxy.namesrv, &topic);

    let after_kills =
        producer.must_send(&Send::new(&topic, "after the kills").property("TIMER_DELAY_MS", 1000));
    for (receiver, timeout) in [
        (&direct_consumer, RECEIVE_TIMEOUT),
        (&new_consumer, RECEIVE_TIMEOUT),
        (&consumer, CLIENT_RECOVERY_TIME + RECEIVE_TIMEOUT),
    ] {
        let delay = Duration::from_millis(u64::try_from(FIRST_DUE_MS).expect("positive"));
        let messages = receiver.messages(COUNT + 1, delay + timeout);
        for (i, due) in due.iter().enumerate() {
            due.check(find(&messages, &format!("number {i}")));
        }
        DueWindow::after(&after_kills, 1000).check(find(&messages, "after the kills"));
    }
    assert_eq!(
        harness.stored_count(&topic, 4),
        i64::try_from(COUNT + 1).expect("in range"),
        "duplicates"
    );
}
