//! `migrate` and `send --from` hand messages to the timers of a stock 5.x broker.

use std::process::Command;

use serde_json::json;

use crate::child_guard::now_ms;
use crate::cluster::Cluster;
use crate::command::Output;
use crate::driver::{Consumer, Send};
use crate::harness::{self, DueWindow, find};
use crate::http::blocking_request;

/// Returns whether the command succeeded, and all its output.
fn run(arguments: &[&str]) -> (bool, String) {
    let output = Output::of(Command::new(crate::BINARY).args(arguments));
    (output.succeeded(), output.text())
}

#[test]
fn messages_move_once_and_are_not_early() {
    let new = Cluster::start("5.3.3_broker");
    let harness = harness::lock().shared();
    let (proxy, topic, paused) =
        (harness.proxy(), harness.topic("Leaving", 1), harness.topic("Paused", 1));
    harness.driver.call_ok(
        &json!({"cmd": "topic.create", "namesrv": new.namesrv, "topic": topic, "queues": 1}),
    );
    let consumer = Consumer::start(&harness.driver, &new.namesrv, &topic);
    let producer = harness.producer(&proxy.namesrv);
    let migrate = |to: &str, flags: &[&str]| {
        run(&[&["migrate", "--admin", &proxy.admin, "--to", to], flags].concat())
    };
    let pending = || Vec::from_iter(proxy.export_json().iter().map(|it| it["body"].clone()));
    let in_hours =
        |topic, body, hours: i64| Send::new(topic, body).property("TIMER_DELAY_SEC", hours * 3_600);
    let series = Send::new(&topic, "series").property("SCHEDULE_NAME", "s");
    let series = series.property("__STARTDELIVERTIME", now_ms() + 4 * 3_600_000);
    proxy.pause(&paused);
    for send in [
        in_hours(&topic, "plain", 1),
        in_hours(&topic, "named", 2).property("SCHEDULE_NAME", "n"),
        in_hours(&paused, "paused", 3),
        series.property("SCHEDULE_MODE", "repeat").property("SCHEDULE_REPEAT", "4h"),
        in_hours(&topic, "far", 73),
    ] {
        producer.must_send(&send);
    }
    for (to, cause) in [(&harness.cluster.namesrv, "has no timers"), (&proxy.namesrv, "is a proxy")]
    {
        let (succeeded, output) = migrate(to, &["--confirm"]);
        assert!(!succeeded && output.contains(cause), "{output}");
    }
    let (succeeded, preview) = migrate(&new.namesrv, &[]);
    assert!(succeeded && preview.contains("would move 1 message;"), "{preview}");
    assert_eq!(preview.lines().filter(|it| it.starts_with("stays ")).count(), 4, "{preview}");
    assert_eq!(pending().len(), 5);

    // The last millisecond of a second loses most when it is rounded down.
    let due_ms = now_ms() / 1_000 * 1_000 + 75_999;
    let near = Send::new(&topic, "near").property("__STARTDELIVERTIME", due_ms);
    producer.must_send(&near.property("TIMER_OUT_MS", 1).with("keys", "order-7"));
    let mut saved = proxy.export_json().remove(0);
    for (flags, moved) in
        [(&["--confirm"][..], 2), (&["--confirm"], 0), (&["--confirm", "--as-plain"], 1)]
    {
        let (succeeded, output) = migrate(&new.namesrv, flags);
        assert!(succeeded && output.contains(&format!("moved {moved} message")), "{output}");
    }
    assert_eq!(pending(), ["paused", "series", "far"]);

    saved["body"] = "from a file".into();
    let file = new.scratch().join("export.jsonl");
    std::fs::write(&file, format!("{saved}\n{}\n", json!({"messages": 1, "complete": true})))
        .unwrap();
    for (namesrv, has_timers) in [(&harness.cluster.namesrv, false), (&new.namesrv, true)] {
        let (succeeded, output) =
            run(&["send", "--namesrv", namesrv, "--from", file.to_str().unwrap()]);
        assert_eq!(succeeded, has_timers, "{output}");
    }

    let messages = consumer.messages(2, DueWindow::at(due_ms).timeout());
    assert_eq!(messages.len(), 2, "{messages:?}");
    for message in ["near", "from a file"].map(|body| find(&messages, body)) {
        DueWindow::at(due_ms).check(message);
        assert_eq!(message.properties["KEYS"], "order-7");
    }
    assert_eq!(harness.stored_count(&topic, 1), 0);
}

#[test]
fn a_message_arrives_once_unless_a_concurrent_cancel_succeeds() {
    const MESSAGES: usize = 400;
    let new = Cluster::start("5.3.3_broker");
    let harness = harness::lock().shared();
    let (proxy, topic) = (harness.proxy(), harness.topic("Cancelling", 1));
    harness.driver.call_ok(
        &json!({"cmd": "topic.create", "namesrv": new.namesrv, "topic": topic, "queues": 1}),
    );
    let consumer = Consumer::start(&harness.driver, &new.namesrv, &topic);
    let producer = harness.producer(&proxy.namesrv);
    let due_ms = now_ms() + 100_000;
    let send = |body: &str, due_ms: i64| {
        let send = Send::new(&topic, body).property("__STARTDELIVERTIME", due_ms);
        producer.must_send(&send).result().msg_id.clone()
    };
    let keys = Vec::from_iter((0..MESSAGES).map(|number| send(&number.to_string(), due_ms)));
    // Any unwanted message arrives before this one.
    send("last", due_ms + 3_000);

    let admin = proxy.admin.as_str();
    let cancel = |number: usize| {
        let path = format!("/api/v1/timers/{}", keys[number]);
        blocking_request(admin, "DELETE", &path, "").json()["messages"][0]["outcome"] == "never"
    };
    let arguments = ["migrate", "--admin", admin, "--to", new.namesrv.as_str(), "--confirm"];
    let mut cancelled = vec![false; MESSAGES];
    let (succeeded, output) = std::thread::scope(|scope| {
        let command = scope.spawn(|| run(&arguments));
        for number in (0..MESSAGES).step_by(2).cycle() {
            cancelled[number] |= cancel(number);
            if command.is_finished() {
                break;
            }
        }
        command.join().unwrap()
    });
    assert!(succeeded, "{output}");
    assert!(proxy.export_json().is_empty(), "{output}");
    for (number, is_cancelled) in cancelled.iter().enumerate() {
        assert_eq!(cancel(number), *is_cancelled, "message {number}");
    }

    let moved = (0..MESSAGES).filter(|number| !cancelled[*number]);
    let mut expected = Vec::from_iter(moved.map(|number| number.to_string()));
    expected.push("last".to_owned());
    let messages = consumer.messages(expected.len(), DueWindow::at(due_ms + 3_000).timeout());
    let mut arrived = Vec::from_iter(messages.iter().map(|it| it.body.clone().unwrap()));
    arrived.sort();
    expected.sort();
    assert_eq!(arrived, expected);
    for message in messages.iter().filter(|it| it.body.as_deref() != Some("last")) {
        DueWindow::at(due_ms).check(message);
    }
    assert_eq!(harness.stored_count(&topic, 1), 0);
}
