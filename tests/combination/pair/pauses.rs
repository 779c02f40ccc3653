//! Pauses, and which deliveries each of them forbids.

use std::ops::Range;

use super::{Pair, Peers, Side, TOPIC, other};
use crate::child_guard::now_ms;
use crate::ledger::Entry;

/// A message that falls due this soon after a pause may already be in flight.
const IN_FLIGHT_MS: i64 = 100;
const UNTIL_RESUMED: i64 = i64::MAX;

/// A period in which one proxy certainly knew that the topic was paused.
pub(super) struct Pause {
    side: Side,
    period: Range<i64>,
    /// For a pause that an evacuation brings along: the keys of the messages that it must precede.
    evacuated: Option<Vec<String>>,
}

impl Pause {
    pub(super) fn forbids(&self, side: Side, entry: &Entry, time: i64) -> bool {
        let applies = match &self.evacuated {
            Some(keys) => keys.iter().any(|key| key == entry.sent.key()),
            None => entry.earliest_due() > self.period.start + IN_FLIGHT_MS,
        };
        applies && side == self.side && entry.held_ms.is_some() && self.period.contains(&time)
    }
}

impl Pair {
    pub(super) fn pause(&mut self, at: Side) {
        for side in self.set_pause(at, "PUT", r#"{"for": "2h"}"#) {
            self.expect_paused(side);
        }
    }

    pub(super) fn expect_paused(&mut self, side: Side) {
        self.pauses.push(Pause { side, period: now_ms()..UNTIL_RESUMED, evacuated: None });
    }

    /// Ends the checks for both proxies, since a resume may spread like a pause.
    pub(super) fn resume(&mut self, at: Side) {
        for pause in &mut self.pauses {
            pause.period.end = pause.period.end.min(now_ms());
        }
        self.set_pause(at, "DELETE", "");
    }

    /// Returns the proxies that have confirmed the change.
    fn set_pause(&mut self, at: Side, method: &str, body: &str) -> Vec<Side> {
        let mut confirmed = Vec::new();
        self.wait_for("a pause or resume to succeed", |this| {
            let response = this.api(at, method, &format!("pauses?topic={TOPIC}"), body);
            let json = response.json();
            if response.status == 200 && json["problems"][0].is_null() {
                let has_spread = this.peers != Peers::None && json["unanswered"][0].is_null();
                confirmed = if has_spread { vec![at, other(at)] } else { vec![at] };
            }
            !confirmed.is_empty() || this.dying
        });
        confirmed
    }

    /// Before an evacuation: what is paused at the source must stay paused at the target.
    pub(super) fn expect_pause_to_move(&mut self, from: Side) {
        let is_active = |pause: &Pause| {
            pause.side == from && pause.evacuated.is_none() && pause.period.end == UNTIL_RESUMED
        };
        if self.pauses.iter().any(is_active) && self.nodes[from].in_doubt() == Some(0) {
            let owned = self.nodes[from].owned().unwrap_or_default();
            let evacuated = Some(owned.into_iter().map(|timer| timer.unique_key).collect());
            self.pauses.push(Pause {
                side: other(from),
                period: now_ms()..UNTIL_RESUMED,
                evacuated,
            });
            self.report.count("evacuations: while paused");
        }
    }
}
