//! `migrate` and `send --from` hand messages to the timers of a stock 5.x broker.

use std::process::Command;

use serde_json::json;

use crate::child_guard::now_ms;
use crate::cluster::Cluster;
use crate::command::Output;
use crate::driver::{Consumer, Send};
use crate::harness::{self, DueWindow, find};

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
    for (to, cause) in
        [(&harness.cluster.namesrv, "no running timers"), (&proxy.namesrv, "is a proxy")]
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
