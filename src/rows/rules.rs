//! Checks a row by the rules of a send, and by its age. Does no I/O.

use anyhow::{bail, ensure};
use xxhash_rust::xxh3::xxh3_64;

use crate::api::rows::{DUMP_MARGIN_MS, DUMP_TOO_OLD};
use crate::api::transfer::MAX_JUDGED_AGE_MS;
use crate::clock::EpochMs;
use crate::config::{BadDelay, Policy};
use crate::domain::import_kind::ImportKind;
use crate::domain::stamp::Stamp;
use crate::intercept::decide::{Decision, decide, is_half};
use crate::intercept::schedule::{NameMode, Schedule};
use crate::metrics::why;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::store::{Hold, unique_key_hash};
use crate::timers::export_format::{ImportedMessage, Row};

/// September 2001. A smaller number is in another unit.
const MIN_ACCEPTED_MS: EpochMs = 1_000_000_000_000;
/// How far the time of a dump may be ahead of the proxy's clock.
const MAX_AHEAD_MS: i64 = 5_000;

pub(super) struct RowRules {
    policy: Policy,
    history_ms: i64,
}

/// A row that a proxy would hold as a send, if its broker admits it.
#[derive(Debug)]
pub(super) struct ValidRow {
    pub(super) topic: String,
    pub(super) send: Command,
    pub(super) due_ms: EpochMs,
    pub(super) accepted_ms: EpochMs,
    schedule: Schedule,
    digest: [u8; 16],
    given_key_hash: Option<u64>,
}

impl RowRules {
    pub(super) fn new(policy: &Policy, history_ms: i64) -> Self {
        Self {
            // A row cannot be relayed.
            policy: Policy { bad_delay: BadDelay::Refuse, ..policy.clone() },
            history_ms,
        }
    }

    /// With `again`, a row may have any age.
    pub(super) fn check(
        &self,
        line: &[u8],
        now_ms: EpochMs,
        again: bool,
    ) -> anyhow::Result<ValidRow> {
        let row = Row::parse(line)?;
        let accepted_ms = row.accepted_ms;
        ensure!(
            accepted_ms >= MIN_ACCEPTED_MS,
            "acceptedMs is before September 2001; expected milliseconds since 1970"
        );
        ensure!(
            accepted_ms <= now_ms + MAX_AHEAD_MS,
            "the time of the dump is in the future; check the time zone of --as-of, and the clocks"
        );
        let send = row.to_send(now_ms)?;
        let schedule = Schedule::of(send.header.properties())?;
        check_is_single(&send, &schedule)?;
        if !again {
            self.check_age(&row, now_ms)?;
        }
        let due_ms = match decide(&send, accepted_ms, true, &self.policy) {
            Decision::Hold { due_ms, .. } => due_ms,
            Decision::Relay { why: Some(why::PAST) } => accepted_ms,
            Decision::Relay { why: Some(why::SYSTEM_TOPIC) } => {
                bail!("the proxy holds no rows of a retry, dead-letter or other system topic")
            }
            Decision::Relay { .. } => {
                bail!("a send with these properties would go straight to the broker")
            }
            Decision::Refuse { remark, .. } => bail!(remark),
        };
        let digest = row.digest();
        let given_key_hash = row.given_unique_key().map(|key| unique_key_hash(key.as_bytes()));
        Ok(ValidRow {
            topic: row.topic,
            send,
            due_ms,
            accepted_ms,
            schedule,
            digest,
            given_key_hash,
        })
    }

    /// Floors show what has become of a name. Once a row without one is due, only the history shows
    /// how an earlier import has ended, which can be at any time since the dump.
    fn check_age(&self, row: &Row, now_ms: EpochMs) -> anyhow::Result<()> {
        if row.name().is_some() {
            ensure!(now_ms - row.accepted_ms <= MAX_JUDGED_AGE_MS, DUMP_TOO_OLD);
        } else {
            ensure!(
                row.due_ms > now_ms || now_ms - row.accepted_ms <= self.history_ms,
                "it is overdue, and its dump is older than the history (--history), so an earlier \
                 delivery or cancel would not be known; repeat with --again to import it anyway"
            );
        }
        Ok(())
    }
}

/// A row is one message, and changes no other, except that it replaces those of its name.
fn check_is_single(send: &Command, schedule: &Schedule) -> anyhow::Result<()> {
    match schedule.mode() {
        None | Some(NameMode::Replace) => {}
        Some(NameMode::Repeat) => bail!("a row cannot be a series; register it with send --repeat"),
        Some(mode) => bail!("a row cannot have SCHEDULE_MODE={}", mode.as_str()),
    }
    let is_recall = send.header.properties().get(name::TIMER_DEL_UNIQKEY).is_some();
    ensure!(!is_recall, "a row cannot have TIMER_DEL_UNIQKEY");
    ensure!(!is_half(send), "a row cannot have TRAN_MSG");
    Ok(())
}

impl ValidRow {
    pub(super) fn is_named(&self) -> bool {
        self.schedule.naming.is_some()
    }

    /// Completes the record of its send.
    pub(super) fn to_message(&self, mut hold: Hold) -> ImportedMessage {
        if let Some(lateness_ms) = self.schedule.expire_ms {
            hold.set_expiry_ms(lateness_ms);
        }
        if let Some(naming) = &self.schedule.naming {
            let time = (self.accepted_ms - DUMP_MARGIN_MS).cast_unsigned() * 1_000;
            // Two rows of one name and time need an order, in case they are imported at once.
            hold.set_name(&naming.name, Stamp { time, store: xxh3_64(&self.digest) });
        }
        ImportedMessage {
            kind: ImportKind::Row,
            given_key_hash: self.given_key_hash,
            ..ImportedMessage::derived(hold, &self.digest)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: EpochMs = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// The due time relative to now, or the cause of the rejection.
    fn check(due: i64, accepted: i64, properties: Value, again: bool) -> Result<i64, String> {
        let policy =
            Policy { bad_delay: BadDelay::Relay, max_delay_ms: 9 * HOUR, ..Policy::default() };
        let line = json!({
            "topic": "Orders", "dueMs": NOW + due, "body": "b", "properties": properties,
            "acceptedMs": NOW + accepted,
        });
        let rules = RowRules::new(&policy, 3 * HOUR);
        let result = rules.check(line.to_string().as_bytes(), NOW, again);
        result.map(|row| row.due_ms - NOW).map_err(|err| err.to_string())
    }

    fn named() -> Value {
        json!({"SCHEDULE_NAME": "n"})
    }

    #[test]
    fn a_row_is_due_like_a_send_at_the_time_of_the_dump() {
        for properties in [named(), json!({})] {
            assert_eq!(check(HOUR, -9_000, properties.clone(), false), Ok(HOUR));
            assert_eq!(check(-5_000, -9_000, properties.clone(), false), Ok(-5_000));
            assert_eq!(check(-HOUR, -9_000, properties, false), Ok(-9_000));
        }
        // Lateness counts from the row's own due time.
        assert_eq!(check(-HOUR, -9_000, json!({"SCHEDULE_EXPIRE_MS": "5"}), false), Ok(-HOUR));
    }

    #[test]
    fn an_old_row_needs_again() {
        assert_eq!(check(HOUR, -MAX_JUDGED_AGE_MS, named(), false), Ok(HOUR));
        assert_eq!(
            check(HOUR, -MAX_JUDGED_AGE_MS - 1, named(), false),
            Err(DUMP_TOO_OLD.to_owned())
        );
        assert_eq!(check(HOUR, -MAX_JUDGED_AGE_MS - 1, named(), true), Ok(HOUR));
        assert_eq!(check(HOUR, -4 * HOUR, json!({}), false), Ok(HOUR));
        assert_eq!(check(-HOUR, -3 * HOUR, json!({}), false), Ok(-HOUR));
        // It may have been imported and cancelled just after its dump.
        assert!(check(-HOUR, -3 * HOUR - 1, json!({}), false).unwrap_err().contains("--history"));
        assert_eq!(check(-HOUR, -3 * HOUR - 1, json!({}), true), Ok(-HOUR));
    }

    #[test]
    fn again_does_not_admit_an_invalid_row() {
        let series =
            json!({"SCHEDULE_NAME": "n", "SCHEDULE_MODE": "repeat", "SCHEDULE_REPEAT": "1h"});
        for (due, accepted, properties, cause) in [
            (HOUR, 5_001, named(), "in the future"),
            (HOUR, NOW / 1_000 - NOW, named(), "milliseconds since 1970"),
            (10 * HOUR, 0, json!({}), "--max-delay"),
            (HOUR, 0, json!({"SCHEDULE_NAME": "a b"}), "contains a space"),
            (HOUR, 0, json!({"SCHEDULE_NAME": "n", "SCHEDULE_MODE": "cancel"}), "MODE=cancel"),
            (HOUR, 0, json!({"SCHEDULE_NAME": "n", "SCHEDULE_MODE": "keep"}), "MODE=keep"),
            (HOUR, 0, series, "send --repeat"),
            (HOUR, 0, json!({"TIMER_DEL_UNIQKEY": "k"}), "TIMER_DEL_UNIQKEY"),
            (HOUR, 0, json!({"TRAN_MSG": "true"}), "TRAN_MSG"),
        ] {
            let error = check(due, accepted, properties, true).unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
