//! Topics that are deleted or made read-only before their messages are due.

use serde_json::json;

use crate::child_guard::{await_start, now_ms};
use crate::driver::Send;
use crate::harness::{self, Due, GRACE, Stage, find};

const COUNT: i64 = 20;

fn mqadmin(stage: &Stage, line: &str) {
    let line = format!("{line} -c stock -n {}", stage.cluster.namesrv);
    stage.driver.must(&json!({"cmd": "mqadmin", "line": line}));
}

#[test]
fn their_messages_are_kept_and_those_of_others_come_on_time() {
    let stage = harness::take();
    let (good, closed, gone) =
        (stage.topic("Good", 1), stage.topic("Closed", 1), stage.topic("Gone", 1));
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);
    let due_ms = now_ms() + 5_000;
    for number in 0..COUNT {
        for topic in [&good, &closed, &gone] {
            let send = Send::new(topic, &format!("number {number}"));
            producer.must_send(&send.property("__STARTDELIVERTIME", due_ms));
        }
    }
    mqadmin(&stage, &format!("updateTopicPerm -p 4 -t {closed}"));
    mqadmin(&stage, &format!("deleteTopic -t {gone}"));
    assert!(now_ms() < due_ms, "the topics changed too late for this test");

    let messages = stage.witness(&good).messages(COUNT as usize, GRACE);
    for number in 0..COUNT {
        Due::at(due_ms).check(find(&messages, &format!("number {number}")));
    }
    // The broker auto-creates the topic again on the first delivery.
    let back = || (stage.stored(&gone, 1) == COUNT).then_some(());
    await_start(GRACE, || format!("{gone} to be recreated"), back);

    // Brokers do not enforce a topic's write permission. Clients respect it, and so does the proxy
    // once it has seen the route. Messages not sent by then wait until the topic is writable.
    mqadmin(&stage, &format!("updateTopicPerm -p 6 -t {closed}"));
    let back = || (stage.stored(&closed, 1) == COUNT).then_some(());
    await_start(GRACE, || format!("all messages in {closed}"), back);
}
