//! Creates the message or series that a column stands for.

use serde_json::json;

use super::fixture::Fixture;
use super::snapshot::Pending;
use super::table::Column;
use crate::child_guard::{now_ms, poll_until};
use crate::journal::names::sender::{DUE, named, unnamed};
use crate::journal::names::series::series;
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::HOUR;
use crate::wire::response::OK;
use crate::wire::{Packet, Record, request};

/// Part of the body of each message that no request addresses.
pub(super) const BYSTANDER: &str = "bystander";
/// The interval of every series.
pub(super) const PERIOD_MS: i64 = 24 * HOUR;

/// A message at `B`, and the words by which a request addresses it.
#[derive(Default)]
pub(super) struct Target {
    pub(super) topic: String,
    pub(super) name: String,
    pub(super) key: String,
    /// The id that its producer has got, or that its consumer has logged.
    pub(super) id: String,
    /// The id of the first message that has had its name.
    pub(super) first_id: String,
    /// The export of that message.
    pub(super) first_line: String,
    /// Follows the name of a journal.
    pub(super) typo: &'static str,
    pub(super) held_id: String,
    pub(super) body: String,
    pub(super) due_ms: i64,
    /// The due time for a reschedule or a new message.
    pub(super) later_ms: i64,
    /// The latest response that had each of these fields.
    pub(super) confirm: String,
    pub(super) reservation: i64,
    pub(super) reserved_ids: Vec<String>,
}

impl Fixture {
    pub(super) fn create_target(&mut self, column: Column) -> Target {
        let mut target = self.create(column, "target", HOUR);
        if column == Column::MisspelledTopic {
            // A send may create the topic, so each cell has its own.
            target.topic = format!("Ordres{}", self.target_count);
        } else if column == Column::MisspelledName {
            target.typo = "x";
            for word in [&mut target.name, &mut target.key, &mut target.id] {
                word.push('x');
            }
        }
        target
    }

    pub(super) fn create(&mut self, column: Column, label: &str, delay_ms: i64) -> Target {
        self.target_count += 1;
        let number = self.target_count;
        let due_ms = now_ms() + delay_ms;
        let mut target = Target {
            topic: TOPIC.to_owned(),
            name: format!("job{number}"),
            key: format!("key{number}"),
            body: format!("{label} {number}"),
            due_ms,
            later_ms: due_ms + HOUR,
            ..Target::default()
        };
        if matches!(column, Column::Replaced | Column::RegisteredAgain) {
            let mut first = message_for(column, &target);
            first.body = format!("earlier {}", target.body).into();
            self.test.accept(A, &first);
            let (pending, line) = self.exported(A, &format!("earlier {}", target.body));
            target.first_id = pending.id;
            target.first_line = line;
        }
        let message = message_for(column, &target);
        self.test.accept(B, &message);
        if matches!(column, Column::Retry | Column::RetryOfHeld) {
            self.fail_in_consumer(column, &message, &mut target);
        }
        let (pending, line) = self.exported(B, &target.body);
        target.due_ms = pending.due_ms;
        target.held_id = pending.id;
        if target.id.is_empty() {
            target.id.clone_from(&target.held_id);
        }
        if target.first_id.is_empty() {
            target.first_id.clone_from(&target.id);
            target.first_line = line;
        }
        let pause = format!("series/pauses?topic={TOPIC}&name={}", target.name);
        match column {
            Column::Migrated => self.migrate(&target),
            Column::Paused => drop(self.expect_ok(A, "PUT", &pause, "")),
            Column::Skipped => drop(self.expect_ok(A, "PUT", &pause, r#"{"for": "next"}"#)),
            _ => {}
        }
        target
    }

    /// The pending message with this body, and its line of the export.
    #[track_caller]
    fn exported(&self, at: Side, body: &str) -> (Pending, String) {
        let export = self.export(at);
        for line in export.lines() {
            let pending = Pending::parse(at, line);
            if pending.content.body == body {
                return (pending, line.to_owned());
            }
        }
        panic!("{body:?} is not in {export}");
    }

    fn fail_in_consumer(&mut self, column: Column, message: &Record, target: &mut Target) {
        if column == Column::RetryOfHeld {
            self.expect_ok(B, "PATCH", &format!("timers/{}", message.key()), r#"{"due": "0s"}"#);
            // The proxy records the delivery after the broker has it.
            let path = format!("timers/{}", message.key());
            let is_delivered = || {
                let found = self.expect_ok(B, "GET", &path, "").json();
                (found["messages"][0]["state"] == "delivered").then_some(())
            };
            poll_until(TIMEOUT, || "the delivery of the original".into(), is_delivered);
        }
        let records = self.test.broker.records(TOPIC);
        let original = records.iter().find(|it| it.key() == message.key()).unwrap();
        let group = format!("group{}", self.target_count);
        let offset = original.log_offset.to_string();
        target.topic = format!("%RETRY%{group}");
        target.id = message.key().to_owned();
        self.test.broker.add_topic(&target.topic);
        let fields = [
            ("group", group.as_str()),
            ("offset", offset.as_str()),
            ("delayLevel", "0"),
            ("maxReconsumeTimes", "16"),
            ("originTopic", TOPIC),
        ];
        let response = self.test.sender.call(B, Packet::new(request::SEND_BACK, &fields));
        assert_eq!(response.code, OK, "{response:?}");
    }

    fn migrate(&self, target: &Target) {
        let message = json!({"id": target.held_id, "dueMs": target.due_ms});
        let wanted = json!({"to": self.cluster.namesrv(), "messages": [message]});
        let reserved = self.expect_ok(B, "POST", "migration/reserve", &wanted.to_string()).json();
        let report =
            json!({"reservation": reserved["reservation"], "moved": [target.held_id], "kept": []});
        self.expect_ok(B, "POST", "migration/complete", &report.to_string());
    }
}

fn message_for(column: Column, target: &Target) -> Record {
    let mut message = match column {
        Column::Single | Column::Retry | Column::RetryOfHeld => unnamed(0),
        Column::Replaced | Column::Migrated => named(&target.name, "replace", 0),
        _ => series(&target.name, "1d"),
    };
    if column != Column::Retry {
        message.set(DUE, target.due_ms);
    }
    message.set("KEYS", &target.key);
    message.body = target.body.clone().into();
    message
}
