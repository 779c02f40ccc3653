//! The true state: what both proxies hold, their overrides, and what the brokers have received.

use std::collections::BTreeMap;

use serde_json::Value;

use super::fixture::Fixture;
use crate::journal::{A, B, Side};
use crate::wire::{decode_properties, text};

const KINDS_OF_OVERRIDE: [&str; 5] = ["paused", "series_pauses", "rates", "quotas", "redirects"];

/// By kind and key.
pub(super) type Overrides = BTreeMap<(&'static str, String), Setting>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Setting {
    Pause {
        until_ms: i64,
    },
    Skip {
        due_ms: i64,
    },
    /// A limit or a broker, as JSON.
    Other(String),
}

pub(super) struct Snapshot {
    pub(super) pending: Vec<Pending>,
    pub(super) overrides: [Overrides; 2],
    /// The bodies that the proxies' broker has received.
    pub(super) delivered: Vec<String>,
    /// The bodies that the 5.x cluster has received.
    pub(super) migrated: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pending {
    pub(super) at: Side,
    pub(super) id: String,
    pub(super) due_ms: i64,
    pub(super) content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) topic: String,
    pub(super) name: String,
    /// Empty unless it is a series.
    pub(super) rule: String,
    pub(super) tag: String,
    pub(super) body: String,
}

impl Pending {
    pub(super) fn parse(at: Side, line: &str) -> Self {
        let line: Value = serde_json::from_str(line).unwrap();
        let string = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        // A header has either short or long field names.
        let properties = string(&line["fields"]["i"]) + &string(&line["fields"]["properties"]);
        let properties = decode_properties(&properties);
        let property = |name: &str| properties.get(name).cloned().unwrap_or_default();
        let content = Content {
            topic: string(&line["topic"]),
            name: property("SCHEDULE_NAME"),
            rule: property("SCHEDULE_REPEAT"),
            tag: property("TAGS"),
            body: string(&line["body"]),
        };
        Self { at, id: string(&line["id"]), due_ms: line["dueMs"].as_i64().unwrap(), content }
    }

    pub(super) fn is_series(&self) -> bool {
        !self.content.rule.is_empty()
    }
}

impl Fixture {
    pub(super) fn snapshot(&self) -> Snapshot {
        let mut pending = Vec::new();
        for at in [A, B] {
            pending.extend(self.export(at).lines().map(|line| Pending::parse(at, line)));
        }
        Snapshot {
            pending,
            overrides: [self.overrides(A), self.overrides(B)],
            delivered: self.test.broker.deliveries().iter().map(|it| text(&it.body)).collect(),
            migrated: self.cluster.received(),
        }
    }

    pub(super) fn export(&self, at: Side) -> String {
        self.expect_ok(at, "GET", "export", "").body
    }

    pub(super) fn overrides(&self, at: Side) -> Overrides {
        let all = self.expect_ok(at, "GET", "overrides", "").json();
        let mut overrides = Overrides::new();
        for kind in KINDS_OF_OVERRIDE {
            for (key, value) in all[kind].as_object().into_iter().flatten() {
                let setting = match value["until_ms"].as_i64() {
                    Some(due_ms) if value["since_ms"] == due_ms => Setting::Skip { due_ms },
                    Some(until_ms) => Setting::Pause { until_ms },
                    None => Setting::Other(value.to_string()),
                };
                overrides.insert((kind, key.clone()), setting);
            }
        }
        overrides
    }
}
