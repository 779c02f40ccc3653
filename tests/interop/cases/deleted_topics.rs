//! Topics that are deleted or made read-only before their messages are due.

use serde_json::json;

use crate::child_guard::{now_ms, poll_until};
use crate::driver::Send;
use crate::harness::{self, DueWindow, Harness, RECEIVE_TIMEOUT, find};

const COUNT: i64 = 20;

fn mqadmin(harness: &Harness, line: &str) {
    let line = format!("{line} -c stock -n {}", harness.cluster.namesrv);
    harness.driver.call_ok(&json!({"cmd": "mqadmin", "line": line}));
}

#[test]
fn unwritable_topics_lose_nothing_and_delay_no_other_topic() {
    let harness = harness::lock();
    let (good, read_only, deleted) =
        (harness.topic("Good", 1), harness.topic("Closed", 1), harness.topic("Gone", 1));
    let proxy = harness.proxy();
    let producer = harness.producer(&proxy.namesrv);
    let due_ms = now_ms() + 5_000;
    for number in 0..COUNT {
        for topic in [&good, &read_only, &deleted] {
            let send = Send::new(topic, &format!("number {number}"));
            producer.must_send(&send.property("__STARTDELIVERTIME", due_ms));
        }
    }
    mqadmin(&harness, &format!("updateTopicPerm -p 4 -t {read_only}"));
    mqadmin(&harness, &format!("deleteTopic -t {deleted}"));
    assert!(now_ms() < due_ms, "the topics changed too late for this test");

    let messages = harness.direct_consumer(&good).messages(COUNT as usize, RECEIVE_TIMEOUT);
    for number in 0..COUNT {
        DueWindow::at(due_ms).check(find(&messages, &format!("number {number}")));
    }
    // The broker auto-creates the topic again on the first delivery.
    let all_stored = || (harness.stored_count(&deleted, 1) == COUNT).then_some(());
    poll_until(RECEIVE_TIMEOUT, || format!("{deleted} to be recreated"), all_stored);

    // Brokers do not enforce a topic's write permission. Clients respect it, and so does the proxy
    // once it has seen the route. Messages not sent by then wait until the topic is writable.
    mqadmin(&harness, &format!("updateTopicPerm -p 6 -t {read_only}"));
    let all_stored = || (harness.stored_count(&read_only, 1) == COUNT).then_some(());
    poll_until(RECEIVE_TIMEOUT, || format!("all messages in {read_only}"), all_stored);
}
