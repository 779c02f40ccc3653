//! Statistics for `--mode observe`: which relayed sends would have been held, changed or rejected,
//! by client, topic and reason.
//!
//! Sessions record them and the admin API reports them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::decide::Decision;
use crate::api::status::Would;
use crate::clock::EpochMs;

/// Bounds memory; more rows than an operator would read.
const MOST: usize = 10_000;
const LONGEST: usize = 255;

/// The sender, the topic, and what hold mode would have done.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sort {
    /// The client's IP address, without the port.
    pub(crate) client: String,
    pub(crate) topic: String,
    /// `hold`, `change` or `refuse`.
    pub(crate) would: Would,
    /// The delay property, or the rejection reason.
    pub(crate) by: &'static str,
}

/// Statistics for one [`ObservationKey`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) messages: u64,
    pub(crate) last_ms: EpochMs,
    /// The longest requested delay.
    pub(crate) longest_ms: i64,
    /// The remark that the most recent sender would have received.
    pub(crate) remark: String,
}

/// The table of observations. Clones share state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observed(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    sorts: BTreeMap<Sort, Seen>,
    /// Messages not recorded because the table was full.
    others: u64,
}

impl Observed {
    /// Records the decision for a send from `client` (`ip:port`) that was relayed regardless.
    pub(crate) fn note(
        &self,
        client: &str,
        topic: &[u8],
        decision: &Decision,
        is_half: bool,
        now_ms: EpochMs,
    ) {
        let (would, by, delay_ms, remark) = match decision {
            Decision::Relay { .. } => return,
            Decision::Hold { due_ms, kind } => {
                (if is_half { Would::Change } else { Would::Hold }, *kind, due_ms - now_ms, "")
            }
            Decision::Refuse { remark, why, .. } => (Would::Refuse, *why, 0, remark.as_str()),
        };
        let client = client.rsplit_once(':').map_or(client, |(host, _)| host).to_owned();
        let sort = Sort { client, topic: text(topic), would, by };
        let mut table = self.0.lock();
        if !table.sorts.contains_key(&sort) {
            if table.sorts.len() >= MOST {
                table.others += 1;
                return;
            }
            let Sort { client, topic, .. } = &sort;
            tracing::info!(
                client,
                topic,
                action = would.as_str(),
                reason = by,
                remark,
                "observed a delayed send"
            );
        }
        let seen = table.sorts.entry(sort).or_default();
        seen.messages += 1;
        seen.last_ms = now_ms;
        seen.longest_ms = seen.longest_ms.max(delay_ms);
        remark.clone_into(&mut seen.remark);
    }

    /// Returns all rows and the number of messages not recorded because the table was full.
    pub(crate) fn all(&self) -> (Vec<(Sort, Seen)>, u64) {
        let table = self.0.lock();
        let sorts = table.sorts.iter().map(|(sort, seen)| (sort.clone(), seen.clone()));
        (sorts.collect(), table.others)
    }
}

fn text(topic: &[u8]) -> String {
    String::from_utf8_lossy(topic).chars().take(LONGEST).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_by_client_topic_and_reason() {
        let observed = Observed::default();
        let hold = |due_ms| Decision::Hold { due_ms, kind: "DELAY" };
        let refuse = Decision::Refuse { code: 13, remark: "too long".to_owned(), why: "seconds" };
        observed.note("1.2.3.4:5", b"T", &hold(30), false, 10);
        observed.note("1.2.3.4:6", b"T", &hold(25), false, 20);
        observed.note("1.2.3.4:6", b"T", &refuse, false, 30);
        observed.note("1.2.3.4:6", b"T", &hold(31), true, 30);
        observed.note("1.2.3.4:6", b"T", &Decision::Relay { why: None }, false, 30);
        let (all, others) = observed.all();
        let told: Vec<_> = all
            .iter()
            .map(|(sort, seen)| (sort.would.as_str(), sort.by, seen.messages, seen.longest_ms))
            .collect();
        let wanted =
            [("change", "DELAY", 1, 1), ("hold", "DELAY", 2, 20), ("refuse", "seconds", 1, 0)];
        assert_eq!((told, others), (wanted.to_vec(), 0));
        assert_eq!(all[2].1.remark, "too long");
        for number in 0..MOST {
            observed.note("c:1", number.to_string().as_bytes(), &hold(30), false, 10);
        }
        assert_eq!((observed.all().0.len(), observed.all().1), (MOST, 3));
    }
}
