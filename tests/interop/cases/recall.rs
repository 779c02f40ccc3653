//! Clients can look up a held message by id or key, and cancel it with its recall handle.

use serde_json::{Value, json};

use crate::child_guard::{await_start, now_ms};
use crate::driver::{Client, Message, Producer, Send};
use crate::harness::{self, Due, GRACE, Stage, assert_held};

fn view(stage: &Stage, namesrv: &str, topic: &str, id: &str) -> Result<Message, Value> {
    let command = json!({"cmd": "message.view", "namesrv": namesrv, "topic": topic, "msgId": id});
    let reply = stage.driver.finish(stage.driver.begin(&command));
    match reply["ok"] == json!(true) {
        true => Ok(serde_json::from_value(reply["message"].clone()).expect("a message")),
        false => Err(reply),
    }
}

#[test]
fn a_client_of_5_3_3_takes_its_message_back() {
    let stage = harness::take();
    let java = stage.driver(Client::JAVA_5_3_3);
    let topic = stage.topic("Recall", 1);
    let proxy = stage.proxy();
    let producer = Producer::start(&java, &proxy.namesrv);

    let held = producer.must_send(&Send::new(&topic, "never").property("TIMER_DELAY_MS", 30_000));
    let handle = held.result().recall_handle.clone().expect("a recall handle");
    for _ in 0..2 {
        let recalled = producer.recall(&topic, &handle);
        assert_eq!(recalled["uniqKey"].as_str(), held.uniq_key.as_deref(), "{recalled}");
    }

    let late = producer.must_send(&Send::new(&topic, "late").property("TIMER_DELAY_MS", 1));
    await_start(
        GRACE,
        || "the message to be delivered".to_owned(),
        || (stage.stored(&topic, 1) == 1).then_some(()),
    );
    let handle = late.result().recall_handle.clone().expect("a recall handle");
    let refused = await_start(
        GRACE,
        || "the delivery to be recorded".to_owned(),
        || Some(producer.recall(&topic, &handle)).filter(|reply| reply["code"] == json!(604)),
    );
    assert!(
        refused["text"].as_str().is_some_and(|text| text.contains("delivered at")),
        "{refused}"
    );
}

#[test]
fn a_message_that_names_another_takes_it_back() {
    let stage = harness::take();
    let topic = stage.topic("Deleted", 1);
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);
    let due = now_ms() + 2_000;
    let held = producer.must_send(&Send::new(&topic, "never").property("TIMER_DELIVER_MS", due));
    let last = producer.must_send(&Send::new(&topic, "last").property("TIMER_DELIVER_MS", due + 1));

    let key = held.uniq_key.expect("a key");
    let delete = Send::new(&topic, "x").property("TIMER_DELIVER_MS", due);
    producer.must_send(&delete.property("TIMER_DEL_UNIQKEY", key));

    let messages = stage.witness(&topic).messages(1, GRACE);
    assert_eq!(messages[0].uniq_key, last.uniq_key.expect("a key"));
    assert_eq!(stage.stored(&topic, 1), 1);
}

#[test]
fn what_is_held_is_found_and_what_was_delivered_is_the_brokers() {
    let stage = harness::take();
    let topic = stage.topic("Found", 1);
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);
    let send =
        Send::new(&topic, "hello").with("keys", "order-4711").property("TIMER_DELAY_MS", 4_000);
    let sent = producer.must_send(&send);
    assert_held(&sent, &proxy);
    let (id, key) = (sent.result().offset_msg_id.clone(), sent.uniq_key.clone().expect("a key"));

    let seen = view(&stage, &proxy.namesrv, &topic, &id).expect("the held message is found");
    assert_eq!((seen.body.as_deref(), &seen.uniq_key), (Some("hello"), &key));
    let due: i64 = seen.properties["DUE_TIMESTAMP"].parse().expect("a timestamp");
    assert!((sent.sent_ms + 4_000..=sent.answered_ms + 4_000).contains(&due), "{seen:?}");
    assert!(seen.properties.contains_key("HELD_UNTIL"), "{seen:?}");
    for (command, name) in [("query.unique", key.as_str()), ("query.key", "order-4711")] {
        let query = json!({"cmd": command, "namesrv": proxy.namesrv, "topic": topic, "key": name});
        let reply = stage.driver.must(&query);
        assert_eq!(reply["messages"][0]["uniqKey"], json!(key), "{command}: {reply}");
    }

    let witness = stage.witness(&topic);
    let delivered = witness.messages(1, GRACE).remove(0);
    Due::after(&sent, 4_000).check(&delivered);
    let seen = await_start(
        GRACE,
        || "the delivery to be recorded".to_owned(),
        || {
            view(&stage, &proxy.namesrv, &topic, &id)
                .ok()
                .filter(|seen| !seen.properties.contains_key("HELD_UNTIL"))
        },
    );
    assert_eq!(seen.store_timestamp, delivered.store_timestamp, "{seen:?}");
    let unknown = view(&stage, &proxy.namesrv, &topic, &format!("{}F", &id[..31]));
    assert!(unknown.is_err(), "{unknown:?}");
}
