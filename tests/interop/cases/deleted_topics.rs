//! Topics that are deleted or made read-only before their messages are due.

use serde_json::json;

use crate::child_guard::{now_ms, poll_until};
use crate::cluster;
use crate::driver::Send;
use crate::harness::{self, DueWindow, Harness, RECEIVE_TIMEOUT, find};
use crate::proxy::start_proxy;

const COUNT: i64 = 20;
const DELAY_MS: i64 = 1_000;

fn mqadmin(harness: &Harness, line: &str) {
    let line = format!("{line} -c stock -n {}", harness.cluster.namesrv);
    harness.driver.call_ok(&json!({"cmd": "mqadmin", "line": line}));
}

#[test]
fn unwritable_topics_lose_nothing_and_delay_no_other_topic() {
    let harness = harness::lock();
    let (good, read_only, deleted) =
        (harness.topic("Good", 1), harness.topic("Closed", 1), harness.topic("Gone", 1));
    let proxy = start_proxy(&harness.cluster.namesrv, &["--park-after", "1s"]);
    let producer = harness.producer(&proxy.namesrv);
    let topics = [&good, &read_only, &deleted];
    topics.iter().for_each(|topic| proxy.pause(topic));
    let due = DueWindow { earliest_ms: now_ms() + DELAY_MS, latest_ms: i64::MAX };
    for number in 0..COUNT {
        for topic in topics {
            let send = Send::new(topic, &format!("number {number}"));
            producer.must_send(&send.property("TIMER_DELAY_MS", DELAY_MS));
        }
    }
    mqadmin(&harness, &format!("updateTopicPerm -p 4 -t {read_only}"));
    mqadmin(&harness, &format!("deleteTopic -t {deleted}"));
    topics.iter().for_each(|topic| proxy.resume(topic));

    let messages = harness.direct_consumer(&good).messages(COUNT as usize, RECEIVE_TIMEOUT);
    for number in 0..COUNT {
        due.check(find(&messages, &format!("number {number}")));
    }
    // Brokers do not enforce a topic's write permission, also not for their own delay levels.
    let all_stored = || (harness.stored_count(&read_only, 1) == COUNT).then_some(());
    poll_until(RECEIVE_TIMEOUT, || format!("all messages in {read_only}"), all_stored);

    let all_parked = || (proxy.metric("dispatch_parked") == COUNT as u64).then_some(());
    poll_until(RECEIVE_TIMEOUT, || format!("the messages of {deleted} to be parked"), all_parked);
    let route = cluster::route(&harness.cluster.namesrv, &deleted);
    assert_eq!(route.as_deref(), Some(""), "a delivery created the topic again");
}
