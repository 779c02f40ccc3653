//! Deleted topics.

use serde_json::json;

use super::{CACHE_EXPIRY_MS, PLAN, TOPIC, await_time, mqadmin, start};
use crate::cases::{HOUR_MS, hold};
use crate::child_guard::{now_ms, poll_until};
use crate::cluster::{exchange, route};
use crate::driver::{Producer, Send};
use crate::fixture::{Fixture, Java};
use crate::ledger::{Due, Ledger};
use crate::proxy::Proxy;
use crate::stock::Plan;
use crate::timeout;

const TOPIC_NOT_EXIST: i32 = 17;

/// Its sends name `TBW102`, as by default, so a broker can create their topic.
fn topic_creating_producer<'a>(java: &'a Java, proxy: &Proxy) -> Producer<'a> {
    Producer::start_with(java, proxy.namesrv(), &json!({ "timeoutMs": 20_000 }))
}

fn delete_topic(fixture: &Fixture<'_>) {
    mqadmin(fixture, &format!("deleteTopic -c stock -t {TOPIC}"), "from NameServer success");
}

fn broker_has_topic(fixture: &Fixture<'_>) -> bool {
    const GET_ALL_TOPIC_CONFIG: u16 = 21;
    let (_, topics) = exchange(&fixture.stock.broker(), GET_ALL_TOPIC_CONFIG, "{}").unwrap();
    topics.contains(&format!("\"{TOPIC}\""))
}

/// The messages come due while the proxy's cached route still has the topic.
#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_deleted_topic_stays_deleted_and_its_messages_are_parked() {
    let java = Java::start();
    let fixture = Fixture::start(&java, Plan { topics: &[(TOPIC, 8)], ..PLAN });
    let proxy = fixture.proxy(&["--park-after=2s"]);
    let producer = topic_creating_producer(&java, &proxy);
    let mut ledger = Ledger::new(&fixture, TOPIC);
    let receipts = [(); 8].map(|()| hold(&mut ledger, &producer, "order", HOUR_MS));
    assert!(broker_has_topic(&fixture));

    delete_topic(&fixture);
    proxy.reschedule(&format!("timers?topic={TOPIC}&key=order"), receipts.len(), 1_000);
    let parked = || proxy.api("GET", "parked", "");
    let describe = || format!("parked messages: {}", proxy.command(&["status"]).text());
    let parked = poll_until(timeout(), describe, || {
        let parked = parked();
        assert!(!broker_has_topic(&fixture), "a delivery has created the topic again");
        (parked["count"] == receipts.len()).then_some(parked)
    });
    for message in parked["messages"].as_array().unwrap() {
        let cause = message["why"].as_str().unwrap_or_default();
        assert!(cause.contains("delete") || cause.contains("not exist"), "{message}");
    }
    assert_eq!(route(&fixture.stock.namesrv, TOPIC).as_deref(), Some(""));
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_delayed_send_to_a_deleted_topic_is_rejected_after_the_cache_expires() {
    let java = Java::start();
    let fixture = start(&java, "autoCreateTopicEnable=false");
    let proxy = fixture.proxy(&[]);
    let producer = topic_creating_producer(&java, &proxy);
    let mut ledger = Ledger::new(&fixture, TOPIC);
    hold(&mut ledger, &producer, "before", HOUR_MS);

    delete_topic(&fixture);
    await_time(now_ms() + CACHE_EXPIRY_MS);
    // The producer keeps its last route, so the send reaches the proxy.
    let build = |send: Send| send.property("TIMER_DELAY_MS", HOUR_MS);
    let result = ledger.try_send(&producer, "after", Due::After(HOUR_MS), build);
    assert_eq!(result.map(drop).map_err(|sent| sent.code), Err(Some(TOPIC_NOT_EXIST)));
}
