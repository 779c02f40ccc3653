//! Decides whether to hold an imported message, given the search for its name. Does no I/O.

use crate::api::names::NameResult;
use crate::domain::import_kind::ImportKind;
use crate::domain::stamp::Stamp;

const REPLACED: &str = "a later request has replaced or cancelled it";
const CHANGED_AFTER_DUMP: &str = "its name was sent or cancelled after the dump";
const SAME_DUMP: &str = "its name was already imported with this --as-of";
const ENDED_AFTER_DUMP: &str = "a message of its name was delivered or cancelled after the dump";
const RESCHEDULED_AFTER_DUMP: &str = "the message of its name was rescheduled after the dump";
const BEING_DELIVERED: &str = "a message of its name is being delivered";
const MIGRATED: &str =
    "the message with its name was migrated to a 5.x cluster, where it cannot be replaced";
const SERIES: &str =
    "a series has its name; use another name, or cancel the series and then take a new dump";
const LACKS_RECORDS: &str = "a proxy runs release 0.6.0, or has lost cancel records";
const LACKS_TIME: &str = "one has ended at a time that an evacuation or release 0.6.0 has not kept";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ImportVerdict {
    Hold,
    /// Something later has happened to the name.
    Skip(&'static str),
    /// The search was incomplete, for this reason.
    Incomplete(String),
    /// A message of the name may have ended after the dump, although no floor says so, for this
    /// reason.
    MayHaveEnded(&'static str),
    /// The name has something that a row may not replace.
    Reject(&'static str),
}

impl ImportKind {
    /// Why a message is skipped whose name has a higher stamp.
    pub(super) fn why_superseded(self) -> &'static str {
        if self == Self::Row { CHANGED_AFTER_DUMP } else { REPLACED }
    }
}

pub(super) fn judge(kind: ImportKind, stamp: Stamp, found: &NameResult) -> ImportVerdict {
    let is_row = kind == ImportKind::Row;
    let is_superseded = match kind {
        ImportKind::Handoff => found.survivor.is_some_and(|it| it.is_protected && it.stamp > stamp),
        ImportKind::Line => found.highest > stamp,
        ImportKind::Row => found.highest.time > stamp.time,
    };
    if is_superseded {
        ImportVerdict::Skip(kind.why_superseded())
    } else if is_row && found.migrated.is_some() {
        ImportVerdict::Reject(MIGRATED)
    } else if is_row && found.occurrence.is_some() {
        ImportVerdict::Reject(SERIES)
    } else if is_row && let Some(reason) = why_outdated(stamp, found) {
        ImportVerdict::Skip(reason)
    } else if let Some(cause) = &found.undecided {
        ImportVerdict::Incomplete(cause.clone())
    } else if is_row && found.may_miss_ending {
        ImportVerdict::MayHaveEnded(LACKS_RECORDS)
    } else if is_row && found.pending == 0 && found.has_untimed_ending {
        ImportVerdict::MayHaveEnded(LACKS_TIME)
    } else {
        ImportVerdict::Hold
    }
}

/// For a row whose name has no later stamp. A message from before the dump leaves a floor below
/// the row's stamp, even if it ends later. A reschedule keeps its stamp too.
fn why_outdated(stamp: Stamp, found: &NameResult) -> Option<&'static str> {
    let dump_ms = (stamp.time / 1_000).cast_signed();
    if found.highest.time == stamp.time {
        Some(SAME_DUMP)
    } else if found.rescheduled_ms >= dump_ms {
        Some(RESCHEDULED_AFTER_DUMP)
    } else if found.pending > 0 {
        // A floor is then that of a transfer of this message, or of one that it has replaced.
        found.is_due.then_some(BEING_DELIVERED)
    } else {
        (found.ended_ms >= dump_ms).then_some(ENDED_AFTER_DUMP)
    }
}

#[cfg(test)]
mod tests {
    use super::ImportVerdict::{Hold, Incomplete, MayHaveEnded, Reject, Skip};
    use super::*;
    use crate::api::names::{PendingOccurrence, Survivor};
    use crate::clock::EpochMs;

    const DUMP_MS: EpochMs = 1_800_000_000_000;
    const STAMP: Stamp = Stamp { time: DUMP_MS.cast_unsigned() * 1_000, store: 0 };
    const EARLIER: Stamp = Stamp { time: STAMP.time - 1, store: 7 };
    const LATER: Stamp = Stamp { time: STAMP.time + 1, store: 0 };

    #[test]
    fn rows_and_lines_yield_to_what_has_happened_later() {
        let highest = |highest| NameResult { highest, ..NameResult::default() };
        let ended = |ended_ms| NameResult { ended_ms, ..highest(EARLIER) };
        let occurrence = Some(PendingOccurrence { due_ms: 1, is_rescheduled: false, rule: None });
        let untimed = |ended_ms| NameResult { has_untimed_ending: true, ..ended(ended_ms) };
        let rescheduled = |rescheduled_ms| NameResult { pending: 1, rescheduled_ms, ..ended(0) };
        let silent = NameResult::undecided("silent");
        let incomplete = || Incomplete("silent".to_owned());
        for (found, row, line) in [
            (NameResult::default(), Hold, Hold),
            (highest(LATER), Skip(CHANGED_AFTER_DUMP), Skip(REPLACED)),
            (highest(STAMP), Skip(SAME_DUMP), Hold),
            (highest(Stamp { store: 9, ..STAMP }), Skip(SAME_DUMP), Skip(REPLACED)),
            (ended(DUMP_MS - 1), Hold, Hold),
            (ended(DUMP_MS), Skip(ENDED_AFTER_DUMP), Hold),
            (untimed(0), MayHaveEnded(LACKS_TIME), Hold),
            (untimed(DUMP_MS), Skip(ENDED_AFTER_DUMP), Hold),
            (NameResult { pending: 1, ..untimed(0) }, Hold, Hold),
            (rescheduled(DUMP_MS - 1), Hold, Hold),
            (rescheduled(DUMP_MS), Skip(RESCHEDULED_AFTER_DUMP), Hold),
            // The earlier message was handed back after the dump.
            (NameResult { pending: 1, ..ended(DUMP_MS) }, Hold, Hold),
            (NameResult { pending: 1, is_due: true, ..ended(0) }, Skip(BEING_DELIVERED), Hold),
            (NameResult { migrated: Some(1), ..ended(DUMP_MS) }, Reject(MIGRATED), Hold),
            (NameResult { pending: 1, occurrence, ..ended(0) }, Reject(SERIES), Hold),
            (NameResult { may_miss_ending: true, ..ended(0) }, MayHaveEnded(LACKS_RECORDS), Hold),
            (silent.clone(), incomplete(), incomplete()),
            (
                NameResult { ended_ms: DUMP_MS, ..silent.clone() },
                Skip(ENDED_AFTER_DUMP),
                incomplete(),
            ),
            (NameResult { highest: LATER, ..silent }, Skip(CHANGED_AFTER_DUMP), Skip(REPLACED)),
        ] {
            let verdicts = [ImportKind::Row, ImportKind::Line].map(|it| judge(it, STAMP, &found));
            assert_eq!(verdicts, [row, line], "{found:?}");
        }
    }

    #[test]
    fn only_a_later_message_that_is_protected_replaces_that_of_a_handoff() {
        for (stamp, is_protected, verdict) in
            [(LATER, true, Skip(REPLACED)), (LATER, false, Hold), (EARLIER, true, Hold)]
        {
            let survivor = Some(Survivor { id: 1, stamp, is_protected });
            let found = NameResult { survivor, highest: LATER, ..NameResult::default() };
            assert_eq!(judge(ImportKind::Handoff, STAMP, &found), verdict);
        }
    }
}
