//! Lookups after a crash, cancels by time range, and operators' text in metrics.

use serde_json::Value;

use super::{check, check_with};
use crate::pair::step::By;
use crate::pair::{A, B, Pair, Peers, TOPIC};
use crate::scenario::{HOUR, Kind, Message, Property, Send};

#[test]
fn a_cancelled_message_has_ended_after_a_kill() {
    check(Peers::None, |pair| {
        for delay_ms in [120_000, HOUR, 72 * HOUR] {
            let id = pair.send_one(A, Kind::Single, delay_ms);
            assert_eq!(pair.cancel(A, By::Id, id), "never");
            pair.kill(A);
            for by in By::ALL {
                let state = pair.state(A, by, id);
                assert!(state == "cancelled" || state == "ended", "by {by:?}: {state}");
            }
        }
    });
}

#[test]
fn without_history_only_a_cancel_has_a_known_outcome() {
    let test = |pair: &mut Pair| {
        let [cancelled, _] = pair.hold(A);
        let delivered = pair.send_one(A, Kind::Single, 200);
        assert_eq!(pair.cancel(A, By::Id, cancelled), "never");
        assert_eq!(pair.state(A, By::Id, cancelled), "cancelled");
        pair.wait_for("the state `ended`", |pair| pair.state(A, By::Id, delivered) == "ended");
        assert_eq!(pair.cancel(A, By::Id, delivered), "maybe");
        assert_ne!(pair.recall(A, delivered).unwrap().code, 0);
    };
    check_with(Peers::None, |_, settings| settings.flags.push("--history=0s".into()), test);
}

/// The count and token for cancelling the next hour at both proxies.
fn preview(pair: &mut Pair) -> (usize, String) {
    let mut json = Value::Null;
    pair.wait_for("a complete preview", |pair| {
        let response = pair.api(A, "DELETE", &format!("timers?topic={TOPIC}&to=1h"), "");
        json = response.json();
        response.status == 409 && !json["detail"].to_string().contains(&pair.address(B))
    });
    (json["count"].as_u64().unwrap() as usize, json["confirm"].as_str().unwrap().into())
}

#[test]
fn confirm_cancels_the_previewed_set() {
    check(Peers::Other, |pair| {
        let remote = pair.send_one(B, Kind::Single, HOUR - 60_000);
        let each_second =
            (-3..40).map(|second| Message::Delayed(Property::DelayMs, HOUR + second * 1000));
        pair.send(A, &Send::new(Kind::Batch, &each_second.collect::<Vec<_>>()));
        let (count, token) = preview(pair);
        pair.wait_for("the range to reach another message", |pair| preview(pair).0 > count);
        // Within the previewed range, but not in the preview.
        pair.send_one(A, Kind::Single, HOUR - 60_000);
        pair.run(A, &["cancel", "--topic", TOPIC, "--to", "1h", "--confirm", &token]);
        (remote..remote + count).for_each(|id| pair.record_cancel(id, "never"));
    });
}

/// Whether the text after the opening brace of a sample has well-formed labels and a value.
fn has_valid_labels(rest: &str) -> bool {
    let unescaped = rest.replace(r"\\", "").replace(r#"\""#, "").replace(r"\n", "");
    let outside_quotes: Vec<_> = unescaped.split('"').step_by(2).collect();
    let (value, names) = outside_quotes.split_last().unwrap();
    !unescaped.contains('\\')
        && names.iter().all(|name| name.ends_with('='))
        && value.strip_prefix("} ").is_some_and(|value| value.parse::<f64>().is_ok())
}

#[test]
fn topic_names_are_escaped_in_metrics_and_tables() {
    check(Peers::None, |pair| {
        pair.connect(A);
        // Rejecting these names is as good as escaping them.
        for topic in ["\"Orders\"", "Orders\\", "two\nlines", "\u{1b}[31mred"] {
            let output = pair.cli(A, &["pause", topic]);
            assert!(!(output.stdout + &output.stderr).contains('\u{1b}'), "{topic:?}");
        }
        pair.pause(A);
        let mut metrics = String::new();
        pair.wait_for("the pauses to reach the metrics", |pair| {
            metrics = pair.nodes[A].process.admin_get("/metrics");
            metrics.contains(r#"topic="Orders""#)
        });
        for line in metrics.lines().filter(|line| !line.starts_with('#')) {
            assert!(line.split_once('{').is_none_or(|(_, rest)| has_valid_labels(rest)), "{line}");
        }
        let table = pair.run(A, &["topics"]);
        assert!(!table.contains('\u{1b}') && !table.contains("\nlines"), "{table:?}");
    });
}
