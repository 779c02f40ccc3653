//! After kill -9, every held message is delivered exactly once and not early, and clients reconnect
//! to the same address.

use std::time::Duration;

use crate::child_guard::now_ms;
use crate::driver::{Consumer, Send};
use crate::harness::{self, Due, GRACE, assert_held, find};

const COUNT: usize = 30;

/// Long enough for both restarts, because a message that becomes due between them may be
/// duplicated. A debug build takes seconds to recover, and longer under load.
const FIRST_DUE_MS: i64 = 20_000;

/// A 4.9.7 client does not notice a closed connection. Its pending pull must time out first (30 s),
/// and the broker accepts the next pull only after a heartbeat (every 30 s). Together this takes at
/// most 34 s.
const CLIENT_RECOVERS: Duration = Duration::from_secs(34);

#[test]
fn held_messages_survive_two_kills() {
    let stage = harness::take();
    let topic = stage.topic("Crash", 4);
    let mut proxy = stage.proxy();
    let witness = stage.witness(&topic);
    let consumer = Consumer::start(&stage.driver, &proxy.namesrv, &topic);
    let producer = stage.producer(&proxy.namesrv);

    let mut due = Vec::new();
    for i in 0..COUNT {
        let ahead_ms = FIRST_DUE_MS + 50 * i64::try_from(i).expect("in range");
        let at = now_ms() + ahead_ms;
        let send = Send::new(&topic, &format!("number {i}"));
        let (send, absolute) = if i % 2 == 0 {
            (send.property("__STARTDELIVERTIME", at), true)
        } else {
            (send.property("TIMER_DELAY_MS", ahead_ms), false)
        };
        let sent = producer.must_send(&send);
        assert_held(&sent, &proxy);
        due.push(if absolute { Due::at(at) } else { Due::after(&sent, ahead_ms) });
    }
    proxy.restart();
    proxy.restart();
    let back_ms = now_ms();
    assert!(back_ms < due[0].earliest_ms, "the restarts took too long for this test");
    let newcomer = Consumer::start(&stage.driver, &proxy.namesrv, &topic);

    let late_to_the_party =
        producer.must_send(&Send::new(&topic, "after the kills").property("TIMER_DELAY_MS", 1000));
    for (seen_by, patience) in
        [(&witness, GRACE), (&newcomer, GRACE), (&consumer, CLIENT_RECOVERS + GRACE)]
    {
        let ahead = Duration::from_millis(u64::try_from(FIRST_DUE_MS).expect("positive"));
        let messages = seen_by.messages(COUNT + 1, ahead + patience);
        for (i, due) in due.iter().enumerate() {
            // A message that became due during the downtime is delivered after the restart.
            let due = Due { latest_ms: due.latest_ms.max(back_ms), ..*due };
            due.check(find(&messages, &format!("number {i}")));
        }
        Due::after(&late_to_the_party, 1000).check(find(&messages, "after the kills"));
    }
    assert_eq!(stage.stored(&topic, 4), i64::try_from(COUNT + 1).expect("in range"), "duplicates");
}
