//! Clients can look up a held message by id or key, and cancel it with its recall handle.

use serde_json::{Value, json};

use crate::child_guard::{now_ms, poll_until};
use crate::driver::{Client, Message, Producer, Send};
use crate::harness::{self, DueWindow, Harness, RECEIVE_TIMEOUT, assert_held};

fn view(harness: &Harness, namesrv: &str, topic: &str, id: &str) -> Result<Message, Value> {
    let command = json!({"cmd": "message.view", "namesrv": namesrv, "topic": topic, "msgId": id});
    let reply = harness.driver.finish(harness.driver.begin(&command));
    match reply["ok"] == json!(true) {
        true => Ok(serde_json::from_value(reply["message"].clone()).expect("a message")),
        false => Err(reply),
    }
}

#[test]
fn java_5_3_3_recalls_a_held_message() {
    let harness = harness::lock();
    let java = harness.driver(Client::JAVA_5_3_3);
    let topic = harness.topic("Recall", 1);
    let proxy = harness.default_proxy();
    let producer = Producer::start(&java, &proxy.namesrv);

    let held =
        producer.must_send(&Send::new(&topic, "never").property("TIMER_DELAY_MS", 3_600_000));
    let handle = held.result().recall_handle.clone().expect("a recall handle");
    for _ in 0..2 {
        let recalled = producer.recall(&topic, &handle);
        assert_eq!(recalled["uniqKey"].as_str(), held.uniq_key.as_deref(), "{recalled}");
    }

    let late = producer.must_send(&Send::new(&topic, "late").property("TIMER_DELAY_MS", 1));
    poll_until(
        RECEIVE_TIMEOUT,
        || "the message to be delivered".to_owned(),
        || (harness.stored_count(&topic, 1) == 1).then_some(()),
    );
    let handle = late.result().recall_handle.clone().expect("a recall handle");
    let rejected = poll_until(
        RECEIVE_TIMEOUT,
        || "the delivery to be recorded".to_owned(),
        || Some(producer.recall(&topic, &handle)).filter(|reply| reply["code"] == json!(604)),
    );
    assert!(
        rejected["text"].as_str().is_some_and(|text| text.contains("delivered at")),
        "{rejected}"
    );
}

#[test]
fn timer_del_uniqkey_cancels_a_held_message() {
    let harness = harness::lock();
    let topic = harness.topic("Deleted", 1);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);
    let due = now_ms() + 3_600_000;
    let held = producer.must_send(&Send::new(&topic, "never").property("TIMER_DELIVER_MS", due));
    let last = producer.must_send(&Send::new(&topic, "last").property("TIMER_DELIVER_MS", due + 1));
    let key = held.uniq_key.expect("a key");
    let delete = Send::new(&topic, "x").property("TIMER_DELIVER_MS", due);
    producer.must_send(&delete.property("TIMER_DEL_UNIQKEY", key));
    proxy.deliver_now(&last.result().offset_msg_id);

    let is_empty = || (proxy.metric("store_pending") == 0).then_some(());
    poll_until(RECEIVE_TIMEOUT, || "an empty store".to_owned(), is_empty);
    let messages = harness.direct_consumer(&topic).messages(1, RECEIVE_TIMEOUT);
    assert_eq!(messages[0].uniq_key, last.uniq_key.expect("a key"));
    assert_eq!(harness.stored_count(&topic, 1), 1);
}

#[test]
fn lookup_finds_message_before_and_after_delivery() {
    let harness = harness::lock();
    let topic = harness.topic("Found", 1);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);
    proxy.pause(&topic);
    let send =
        Send::new(&topic, "hello").with("keys", "order-4711").property("TIMER_DELAY_MS", 4_000);
    let sent = producer.must_send(&send);
    assert_held(&sent, &proxy);
    let (id, key) = (sent.result().offset_msg_id.clone(), sent.uniq_key.clone().expect("a key"));

    let found = view(&harness, &proxy.namesrv, &topic, &id).expect("the held message is found");
    assert_eq!((found.body.as_deref(), &found.uniq_key), (Some("hello"), &key));
    let due: i64 = found.properties["DUE_TIMESTAMP"].parse().expect("a timestamp");
    assert!((sent.sent_ms + 4_000..=sent.answered_ms + 4_000).contains(&due), "{found:?}");
    assert!(found.properties.contains_key("HELD_UNTIL"), "{found:?}");
    for (command, name) in [("query.unique", key.as_str()), ("query.key", "order-4711")] {
        let query = json!({"cmd": command, "namesrv": proxy.namesrv, "topic": topic, "key": name});
        let reply = harness.driver.call_ok(&query);
        assert_eq!(reply["messages"][0]["uniqKey"], json!(key), "{command}: {reply}");
    }

    proxy.resume(&topic);
    let direct_consumer = harness.direct_consumer(&topic);
    let delivered = direct_consumer.messages(1, RECEIVE_TIMEOUT).remove(0);
    DueWindow::after(&sent, 4_000).check(&delivered);
    let found = poll_until(
        RECEIVE_TIMEOUT,
        || "the delivery to be recorded".to_owned(),
        || {
            view(&harness, &proxy.namesrv, &topic, &id)
                .ok()
                .filter(|found| !found.properties.contains_key("HELD_UNTIL"))
        },
    );
    assert_eq!(found.store_timestamp, delivered.store_timestamp, "{found:?}");
    let unknown = view(&harness, &proxy.namesrv, &topic, &format!("{}F", &id[..31]));
    assert!(unknown.is_err(), "{unknown:?}");
}
