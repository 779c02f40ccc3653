//! Names each difference between two snapshots, and says how the output must state it.

use std::collections::BTreeSet;

use rocketmq_timer_proxy::config::times::stamp;

use super::snapshot::{Pending, Setting, Snapshot};
use super::target::Target;
use crate::journal::{A, B};

/// The word for a change that no cell can expect, such as that of a bystander.
const UNEXPECTED: &str = "UNEXPECTED";
/// What the rows give to `--by`.
const SHIFT_MS: i64 = 7 * 60_000;
const LIFTED: [&str; 4] = ["was paused: ", r#""removed""#, "previous limit: ", "previousLimit"];

pub(super) struct Change {
    pub(super) word: &'static str,
    pub(super) details: String,
    /// The output must have one wording of each statement.
    pub(super) statements: Vec<Vec<String>>,
}

impl Change {
    fn new(word: &'static str, details: String) -> Self {
        Self { word, details, statements: Vec::new() }
    }

    fn stated_as(mut self, wordings: &[&str]) -> Self {
        self.statements.push(wordings.iter().map(ToString::to_string).collect());
        self
    }
}

pub(super) fn changes_between(before: &Snapshot, after: &Snapshot, target: &Target) -> Vec<Change> {
    let mut changes = Vec::new();
    let receipts = [
        ("SENT", &after.delivered[before.delivered.len()..], "moved"),
        ("MIGRATED", &after.migrated[before.migrated.len()..], "moved 1 message"),
    ];
    for (word, bodies, wording) in receipts {
        for body in bodies {
            let word = if *body == target.body { word } else { UNEXPECTED };
            changes.push(Change::new(word, format!("a broker has {body:?}")).stated_as(&[wording]));
        }
    }
    let has_reached_broker = !changes.is_empty();
    changes.extend(message_changes(before, after, target, has_reached_broker));
    changes.extend(override_changes(before, after, target));
    changes
}

fn message_changes(
    before: &Snapshot,
    after: &Snapshot,
    target: &Target,
    has_reached_broker: bool,
) -> Vec<Change> {
    let only_in = |one: &Snapshot, other: &Snapshot| {
        Vec::from_iter(one.pending.iter().filter(|it| !other.pending.contains(it)).cloned())
    };
    let removed = only_in(before, after);
    let mut added = only_in(after, before);
    if is_evacuation(&removed, &added) && after.pending.iter().all(|it| it.at == A) {
        let count = removed.len();
        let change = Change::new("EVACUATED", format!("{count} messages"));
        let text = format!("transferred {count} message");
        return vec![change.stated_as(&[&text, &format!(r#""moved":{count},"#)])];
    }
    let mut changes = Vec::new();
    for old in &removed {
        let details = format!("removed {old:?}");
        let same = added.iter().position(|new| new.at == old.at && new.id == old.id);
        let new_series = added.iter().position(Pending::is_series);
        let change = if let Some(position) = same {
            reschedule(old, &added.remove(position), target)
        } else if old.content.body != target.body {
            Change::new(UNEXPECTED, details)
        } else if let (true, Some(position)) = (old.is_series(), new_series) {
            renewal(old, &added.remove(position))
        } else if old.is_series() {
            let by_send = format!("ended the series {}", old.id);
            let wordings = ["the whole series has ended", "ended-series", by_send.as_str()];
            Change::new("ENDED", details).stated_as(&wordings)
        } else if has_reached_broker {
            Change::new("GONE", details)
        } else {
            let [cancelled, replaced] =
                ["cancelled", "replaced"].map(|verb| format!("{verb} {}", old.id));
            let reserved = format!(r#""ids":["{}"]"#, old.id);
            Change::new("GONE", details).stated_as(&["never", &cancelled, &replaced, &reserved])
        };
        changes.push(change);
    }
    changes.extend(added.iter().map(|new| addition(new, target)));
    changes
}

/// Whether the same messages have left `B` and arrived at `A`.
fn is_evacuation(removed: &[Pending], added: &[Pending]) -> bool {
    let has_arrived = |old: &Pending| {
        added
            .iter()
            .any(|new| new.at == A && new.due_ms == old.due_ms && new.content == old.content)
    };
    !removed.is_empty()
        && removed.len() == added.len()
        && removed.iter().all(|old| old.at == B && has_arrived(old))
}

fn reschedule(old: &Pending, new: &Pending, target: &Target) -> Change {
    let is_target = old.content.body == target.body && new.content == old.content;
    if is_target && new.due_ms == old.due_ms + SHIFT_MS {
        return Change::new("SHIFTED", format!("{old:?} is now {new:?}")).stated_as(&[&old.id]);
    }
    let is_as_requested = is_target && new.due_ms == target.later_ms;
    let word = if is_as_requested { "MOVED" } else { UNEXPECTED };
    let change = Change::new(word, format!("{old:?} is now {new:?}"));
    change.stated_as(&[&old.id]).stated_as(&[&stamp(new.due_ms)])
}

fn renewal(old: &Pending, new: &Pending) -> Change {
    let word = if new.content.name == old.content.name { "RENEWED" } else { UNEXPECTED };
    let mut change = Change::new(word, format!("{old:?} is now {new:?}"))
        .stated_as(&[&format!("replaced the series {}", old.id)])
        .stated_as(&[&format!("repeats from {}", stamp(new.due_ms))]);
    let (old, new) = (&old.content, &new.content);
    let parts = [
        ("rule", old.rule != new.rule),
        ("tag", old.tag != new.tag),
        ("body", old.body != new.body),
    ];
    for (part, differs) in parts {
        if differs {
            change = change.stated_as(&[part]);
        }
    }
    change
}

fn addition(new: &Pending, target: &Target) -> Change {
    let details = format!("added {new:?}");
    let due = stamp(new.due_ms);
    let has_requested_time = [target.later_ms, target.due_ms].contains(&new.due_ms);
    if new.content.topic != target.topic || !has_requested_time {
        Change::new(UNEXPECTED, details)
    } else if new.is_series() {
        Change::new("SERIES", details).stated_as(&[&format!("repeats from {due}")])
    } else {
        let by_send = format!("held until {due}");
        Change::new("HELD", details).stated_as(&[&by_send, "1 imported", r#""status":"imported""#])
    }
}

fn override_changes(before: &Snapshot, after: &Snapshot, target: &Target) -> Vec<Change> {
    let series = format!("{} {}", target.topic, target.name);
    let all = before.overrides.iter().chain(&after.overrides);
    let mut changes = Vec::new();
    for entry in BTreeSet::from_iter(all.flat_map(|it| it.keys())) {
        let old = [A, B].map(|at| before.overrides[at].get(entry));
        let new = [A, B].map(|at| after.overrides[at].get(entry));
        if old == new {
            continue;
        }
        let (kind, key) = entry;
        let details = format!("{kind} of {key:?} at both proxies: {old:?} is now {new:?}");
        if new[A] != new[B] || ![&target.topic, &target.name, &series].contains(&key) {
            changes.push(Change::new(UNEXPECTED, details));
        } else if old[A].is_some() && new[A].is_some() {
            changes.push(override_change(kind, new[A], details).stated_as(&LIFTED));
        } else {
            changes.push(override_change(kind, new[A], details));
        }
    }
    changes
}

fn override_change(kind: &str, new: Option<&Setting>, details: String) -> Change {
    let change = |word: &'static str| Change::new(word, details.clone());
    match (kind, new) {
        ("paused", Some(Setting::Pause { until_ms })) => {
            change("+TOPIC").stated_as(&[&stamp(*until_ms)])
        }
        ("paused", None) => {
            change("-TOPIC").stated_as(&["was paused: true", r#""wasPaused":true"#])
        }
        ("series_pauses", Some(Setting::Pause { until_ms: i64::MAX })) => {
            change("+PAUSE").stated_as(&["until resumed", r#""until":null"#])
        }
        ("series_pauses", Some(Setting::Pause { until_ms })) => {
            let text = format!("paused: until {}", stamp(*until_ms + 1));
            change("+PAUSE").stated_as(&[&text, &format!(r#""until":"{}""#, stamp(*until_ms))])
        }
        ("series_pauses", Some(Setting::Skip { due_ms })) => {
            let due = stamp(*due_ms);
            change("+SKIP")
                .stated_as(&[&format!("skipped: {due}"), &format!(r#""skipped":"{due}""#)])
        }
        ("series_pauses", None) => change("-PAUSE").stated_as(&LIFTED),
        ("rates" | "quotas", Some(Setting::Other(limit))) => {
            let change = change(if kind == "rates" { "+RATE" } else { "+QUOTA" });
            change.stated_as(&[&format!("limit: {limit}"), &format!(r#""limit":{limit}"#)])
        }
        ("rates" | "quotas", None) => {
            let change = change(if kind == "rates" { "-RATE" } else { "-QUOTA" });
            change.stated_as(&["limit: off", r#""limit":null"#])
        }
        ("redirects", Some(Setting::Other(to))) => {
            let text = format!("to: {}", to.trim_matches('"'));
            change("+REDIRECT").stated_as(&[&text, &format!(r#""to":{to}"#)])
        }
        ("redirects", None) => change("-REDIRECT").stated_as(&["to: off", r#""to":null"#]),
        _ => change(UNEXPECTED),
    }
}
