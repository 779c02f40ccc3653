//! Sends that need special treatment.

use super::{PLAN, TOPIC, await_time, start};
use crate::cases::hold;
use crate::child_guard::now_ms;
use crate::driver::Send;
use crate::fixture::{Fixture, Java};
use crate::ledger::{Due, Ledger};
use crate::stock::Plan;

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn messages_that_are_due_together_keep_their_born_times() {
    let java = Java::start();
    let fixture = start(&java, "");
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let mut ledger = Ledger::new(&fixture, TOPIC);
    let due_ms = now_ms() + 12_000;
    let build = |send: Send| send.property("TIMER_DELIVER_MS", due_ms);
    let first = ledger.send(&producer, "first", Due::At(due_ms), build);
    await_time(first.sent.answered_ms + 3_000);
    let second = ledger.send(&producer, "second", Due::At(due_ms), build);
    ledger.audit();
    for receipt in [first, second] {
        assert!(receipt.is_held(), "{} was not held", receipt.body);
        let born_ms = ledger.find(&receipt.body).unwrap().born_ms;
        let sending = receipt.sent.sent_ms..=receipt.sent.answered_ms;
        assert!(sending.contains(&born_ms), "{}: born {born_ms}, sent {sending:?}", receipt.body);
    }
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_send_to_a_retry_topic_is_held_unless_it_has_a_level() {
    const RETRY_TOPIC: &str = "%RETRY%billing";
    let java = Java::start();
    let fixture = Fixture::start(&java, Plan { topics: &[(RETRY_TOPIC, 1)], ..PLAN });
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let mut ledger = Ledger::new(&fixture, RETRY_TOPIC);

    // As a consumer sends it back, with the delay that the original message had.
    let retry = ledger.send(&producer, "retry", Due::After(1_000), |send| {
        let send = send.with("delayLevel", 1).property("TIMER_DELAY_SEC", 3_600);
        send.property("RETRY_TOPIC", TOPIC).property("RECONSUME_TIME", 1)
    });
    assert!(!retry.is_held(), "an ordinary retry was held");
    ledger.audit();
    assert_eq!(ledger.delayed_by_broker(), 1);

    let build = |send: Send| send.property("TIMER_DELAY_SEC", 8);
    ledger.send(&producer, "seconds", Due::After(8_000), build);
    ledger.audit();
    hold(&mut ledger, &producer, "milliseconds", 1_000);
    ledger.audit();
    assert_eq!(ledger.delayed_by_broker(), 1);
}
