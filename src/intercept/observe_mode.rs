//! Statistics for `--mode observe`: which relayed sends would have been held, changed or rejected,
//! by client, topic and reason.
//!
//! Sessions record them and the admin API reports them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::decide::Decision;
use crate::api::status::ObservedAction;
use crate::clock::EpochMs;

/// Bounds memory; more rows than an operator would read.
const MAX_ROWS: usize = 10_000;
const MAX_TOPIC_CHARS: usize = 255;

/// The sender, the topic, and what hold mode would have done.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObservationKey {
    /// The client's IP address, without the port.
    pub(crate) client: String,
    pub(crate) topic: String,
    /// `hold`, `change` or `refuse`.
    pub(crate) action: ObservedAction,
    /// The delay property, or the rejection reason.
    pub(crate) reason: &'static str,
}

/// Statistics for one [`ObservationKey`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ObservationStats {
    pub(crate) messages: u64,
    pub(crate) last_ms: EpochMs,
    /// The longest requested delay.
    pub(crate) max_delay_ms: i64,
    /// The remark that the most recent sender would have received.
    pub(crate) remark: String,
}

/// The table of observations. Clones share state.
#[derive(Debug, Clone, Default)]
pub(crate) struct ObservationRecorder(Arc<Mutex<ObservationTable>>);

#[derive(Debug, Default)]
struct ObservationTable {
    rows: BTreeMap<ObservationKey, ObservationStats>,
    /// Messages not recorded because the table was full.
    overflow: u64,
}

impl ObservationRecorder {
    /// Records the decision for a send from `client` (`ip:port`) that was relayed regardless.
    pub(crate) fn record(
        &self,
        client: &str,
        topic: &[u8],
        decision: &Decision,
        is_half: bool,
        now_ms: EpochMs,
    ) {
        let (action, reason, delay_ms, remark) = match decision {
            Decision::Relay { .. } => return,
            Decision::Hold { due_ms, kind } => (
                if is_half { ObservedAction::Change } else { ObservedAction::Hold },
                *kind,
                due_ms - now_ms,
                "",
            ),
            Decision::Refuse { remark, why, .. } => {
                (ObservedAction::Refuse, *why, 0, remark.as_str())
            }
        };
        let client = client.rsplit_once(':').map_or(client, |(host, _)| host).to_owned();
        let key = ObservationKey { client, topic: truncate_topic(topic), action, reason };
        let mut table = self.0.lock();
        if !table.rows.contains_key(&key) {
            if table.rows.len() >= MAX_ROWS {
                table.overflow += 1;
                return;
            }
            let ObservationKey { client, topic, .. } = &key;
            tracing::info!(
                client,
                topic,
                action = action.as_str(),
                reason = reason,
                remark,
                "observed a delayed send"
            );
        }
        let stats = table.rows.entry(key).or_default();
        stats.messages += 1;
        stats.last_ms = now_ms;
        stats.max_delay_ms = stats.max_delay_ms.max(delay_ms);
        remark.clone_into(&mut stats.remark);
    }

    /// Returns all rows and the number of messages not recorded because the table was full.
    pub(crate) fn snapshot(&self) -> (Vec<(ObservationKey, ObservationStats)>, u64) {
        let table = self.0.lock();
        let rows = table.rows.iter().map(|(key, stats)| (key.clone(), stats.clone()));
        (rows.collect(), table.overflow)
    }
}

fn truncate_topic(topic: &[u8]) -> String {
    String::from_utf8_lossy(topic).chars().take(MAX_TOPIC_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_by_client_topic_and_reason() {
        let observed = ObservationRecorder::default();
        let hold = |due_ms| Decision::Hold { due_ms, kind: "DELAY" };
        let refuse = Decision::Refuse { code: 13, remark: "too long".to_owned(), why: "seconds" };
        observed.record("1.2.3.4:5", b"T", &hold(30), false, 10);
        observed.record("1.2.3.4:6", b"T", &hold(25), false, 20);
        observed.record("1.2.3.4:6", b"T", &refuse, false, 30);
        observed.record("1.2.3.4:6", b"T", &hold(31), true, 30);
        observed.record("1.2.3.4:6", b"T", &Decision::Relay { why: None }, false, 30);
        let (all, overflow) = observed.snapshot();
        let actual: Vec<_> = all
            .iter()
            .map(|(key, stats)| {
                (key.action.as_str(), key.reason, stats.messages, stats.max_delay_ms)
            })
            .collect();
        let expected =
            [("change", "DELAY", 1, 1), ("hold", "DELAY", 2, 20), ("refuse", "seconds", 1, 0)];
        assert_eq!((actual, overflow), (expected.to_vec(), 0));
        assert_eq!(all[2].1.remark, "too long");
        for number in 0..MAX_ROWS {
            observed.record("c:1", number.to_string().as_bytes(), &hold(30), false, 10);
        }
        assert_eq!((observed.snapshot().0.len(), observed.snapshot().1), (MAX_ROWS, 3));
    }
}
