//! Decides whether only an operator has ended a message. Does no I/O.

use crate::api::transfer::{ImportOutcome, MAX_JUDGED_AGE_MS};
use crate::api::undo::{Endings, OperatorCancel};
use crate::clock::EpochMs;
use crate::domain::stamp::Stamp;
use crate::store::Hold;
use crate::timers::export_format::ImportedMessage;

const FINAL: &str = "it was delivered, or its application has cancelled it or used its name since";
const SENT_AGAIN: &str = "its name was sent again, and that message was cancelled too";
const TOO_LATE: &str = "an operator's cancel is over 55 minutes old, so a later cancel by its \
    application, as for a payment, may be forgotten. If the consumer checks the business state, \
    repeat with --again";
const NO_EVIDENCE: &str = "the history no longer shows how it has ended, so it may have been \
    delivered, or cancelled by its application. If the consumer checks the business state, repeat \
    with --again";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The message is in the backup of a bulk cancel.
    Undo,
    /// The message is in an export, and may have been replaced since.
    RestoreReplaced,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Restore(Restore),
    /// It is rejected for this reason, unless an earlier request has restored it.
    InDoubt(Restore, &'static str),
    /// It takes the ordinary import.
    ImportAsIs,
    /// It is still pending.
    Held,
    /// It stays as it is, with this result and reason.
    Leave(ImportOutcome, Option<&'static str>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Restore {
    stamp: Stamp,
    /// Part of the new id. For an undo, it is the message's acceptance time. Otherwise it is the time
    /// of the last cancel, so that one export can restore a message again after a second mistake.
    cancelled: EpochMs,
    may_have_arrived: bool,
}

impl Restore {
    pub(super) fn renew(self, message: ImportedMessage) -> ImportedMessage {
        let ImportedMessage { origins, mut hold, .. } = message;
        // The first origin is the same in every file that has the message.
        let origin = origins.first().map_or("", |it| it.mark.as_str());
        hold.renew_for_restore(self.stamp);
        if self.may_have_arrived {
            hold.set_maybe_sent();
        }
        ImportedMessage::derived(hold, format!("restore {} {origin}", self.cancelled).as_bytes())
    }
}

pub(super) struct RestoreRules {
    pub(super) goal: Goal,
    /// Whether the operator accepts that evidence may be missing. What is known still wins.
    pub(super) again: bool,
    pub(super) now_ms: EpochMs,
    /// The retention of the history.
    pub(super) history_ms: i64,
}

impl RestoreRules {
    /// `endings` is merged over the group.
    pub(super) fn decide(&self, hold: &Hold, endings: &Endings) -> Verdict {
        let (own, later): (Vec<OperatorCancel>, Vec<_>) =
            endings.operator_cancels.iter().partition(|it| it.accepted_ms == hold.accepted_ms);
        let mut unexplained = endings.cancelled_floors.difference(&endings.operator_floors);
        match self.goal {
            Goal::Undo if endings.is_pending => Verdict::Held,
            Goal::Undo if endings.is_changing => Verdict::Leave(ImportOutcome::Undecided, None),
            // Its own floor is no evidence against it, because the backup explains that one.
            Goal::Undo if endings.is_final || unexplained.any(|it| *it > hold.stamp().time) => {
                skip(FINAL)
            }
            Goal::Undo => self.undo(hold, endings, &own, &later),
            Goal::RestoreReplaced => {
                let is_untouched = !endings.is_pending && !endings.is_changing && own.is_empty();
                // Its cancel record outlasts its history entry, and a later floor can replace its own.
                let is_cancelled = endings.has_cancel_record && !endings.is_replaced;
                let is_final = endings.is_final || is_cancelled || unexplained.next().is_some();
                if !is_untouched || is_final || later.iter().any(|it| it.may_arrive) {
                    return Verdict::ImportAsIs;
                }
                self.restore_replaced(hold, endings, &later)
            }
        }
    }

    fn undo(
        &self,
        hold: &Hold,
        endings: &Endings,
        own: &[OperatorCancel],
        later: &[OperatorCancel],
    ) -> Verdict {
        // A restored message keeps its acceptance time, so it may have been cancelled before.
        let cancelled_ms = own.iter().map(|it| it.at_ms).max();
        if later.iter().any(|it| Some(it.at_ms) >= cancelled_ms) {
            return skip(SENT_AGAIN);
        }
        let doubt = match cancelled_ms {
            Some(at_ms) if hold.name().is_some() && self.is_too_old(at_ms) => Some(TOO_LATE),
            Some(_) if !endings.has_gap => None,
            // It was replaced between the backup and the cancel.
            None if endings.is_replaced => return skip(FINAL),
            _ => Some(NO_EVIDENCE),
        };
        let restore = Restore {
            stamp: new_stamp(hold, endings),
            cancelled: hold.accepted_ms,
            may_have_arrived: own.iter().any(|it| it.may_arrive),
        };
        self.unless_in_doubt(doubt, restore)
    }

    fn restore_replaced(
        &self,
        hold: &Hold,
        endings: &Endings,
        later: &[OperatorCancel],
    ) -> Verdict {
        let Some(cancelled) = later.iter().map(|it| it.at_ms).max() else {
            return Verdict::ImportAsIs;
        };
        let is_overdue = hold.due_ms <= self.now_ms;
        // Floors last until the due time. After that, only the history shows an ending.
        let is_forgotten = is_overdue && hold.accepted_ms < self.now_ms - self.history_ms;
        let doubt = if later.iter().any(|it| self.is_too_old(it.at_ms)) {
            Some(TOO_LATE)
        } else {
            (endings.has_gap || is_forgotten).then_some(NO_EVIDENCE)
        };
        // The history does not show the occurrences that a series has delivered since the export.
        let may_have_arrived = is_overdue && hold.is_series();
        let stamp = new_stamp(hold, endings);
        self.unless_in_doubt(doubt, Restore { stamp, cancelled, may_have_arrived })
    }

    /// While a name has no message, a cancel of it leaves only a floor that lasts an hour.
    fn is_too_old(&self, cancelled_ms: EpochMs) -> bool {
        self.now_ms.saturating_sub(cancelled_ms) > MAX_JUDGED_AGE_MS
    }

    fn unless_in_doubt(&self, doubt: Option<&'static str>, restore: Restore) -> Verdict {
        match doubt.filter(|_| !self.again) {
            Some(cause) => Verdict::InDoubt(restore, cause),
            None => Verdict::Restore(restore),
        }
    }
}

fn skip(reason: &'static str) -> Verdict {
    Verdict::Leave(ImportOutcome::Known(None), Some(reason))
}

/// Just above the cancelled messages. `store` orders the restored messages of one name.
fn new_stamp(hold: &Hold, endings: &Endings) -> Stamp {
    let own = hold.stamp().time;
    let highest = endings.cancelled_floors.iter().copied().fold(own, u64::max);
    Stamp { time: highest.saturating_add(1), store: own }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::intercept::hold;
    use crate::remoting::command::Command;

    const NOW: EpochMs = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;
    const ACCEPTED: EpochMs = NOW - 5 * HOUR;
    const STAMP: u64 = 100;

    fn message(name: Option<&str>, due_ms: EpochMs) -> Hold {
        let send = Command::request(310, &[("a", "group"), ("b", "T"), ("e", "0")], Bytes::new());
        let mut hold = hold::record(&send, "broker-a", due_ms, ACCEPTED, String::new(), false);
        if let Some(name) = name {
            hold.set_name(name, Stamp { time: STAMP, store: 1 });
        }
        hold
    }

    /// Each operator's cancel is given by how much later its message was sent, and by its age.
    fn cancelled(cancels: &[(u8, i64)]) -> Endings {
        let mut endings = Endings::default();
        for &(later, age_ms) in cancels {
            let (accepted_ms, at_ms) = (ACCEPTED + i64::from(later), NOW - age_ms);
            endings.operator_cancels.insert(OperatorCancel {
                accepted_ms,
                at_ms,
                may_arrive: false,
            });
            endings.cancelled_floors.insert(STAMP + u64::from(later));
            endings.operator_floors.insert(STAMP + u64::from(later));
        }
        endings
    }

    fn decide(goal: Goal, again: bool, hold: &Hold, endings: &Endings) -> String {
        match (RestoreRules { goal, again, now_ms: NOW, history_ms: 3 * HOUR })
            .decide(hold, endings)
        {
            Verdict::Restore(restore) => format!("stamp {}", restore.stamp.time),
            Verdict::ImportAsIs => "import".into(),
            Verdict::Held => "held".into(),
            Verdict::InDoubt(_, cause) => cause.into(),
            Verdict::Leave(_, reason) => reason.unwrap_or("undecided").into(),
        }
    }

    #[test]
    fn only_what_an_operator_has_ended_is_restored() {
        let named = message(Some("n"), NOW + HOUR);
        let with_floor = |mut endings: Endings, time| {
            endings.cancelled_floors.insert(time);
            endings
        };
        let (own, successor) = (|| cancelled(&[(0, 9)]), || cancelled(&[(7, 9)]));
        let recorded =
            |is_replaced| Endings { has_cancel_record: true, is_replaced, ..successor() };
        for (endings, undo, undo_again, replaced, replaced_again) in [
            (own(), "stamp 101", "stamp 101", "import", "import"),
            (successor(), SENT_AGAIN, SENT_AGAIN, "stamp 108", "stamp 108"),
            (recorded(true), SENT_AGAIN, SENT_AGAIN, "stamp 108", "stamp 108"),
            (recorded(false), SENT_AGAIN, SENT_AGAIN, "import", "import"),
            (
                Endings { has_cancel_record: true, ..own() },
                "stamp 101",
                "stamp 101",
                "import",
                "import",
            ),
            (cancelled(&[(0, HOUR)]), TOO_LATE, "stamp 101", "import", "import"),
            (cancelled(&[(7, HOUR), (8, 9)]), SENT_AGAIN, SENT_AGAIN, TOO_LATE, "stamp 109"),
            (cancelled(&[(0, 9), (7, 5)]), SENT_AGAIN, SENT_AGAIN, "import", "import"),
            // It was restored after the cancel of its successor, and then cancelled itself.
            (cancelled(&[(0, 5), (7, 9)]), "stamp 108", "stamp 108", "import", "import"),
            (Endings { is_final: true, ..own() }, FINAL, FINAL, "import", "import"),
            (Endings { is_final: true, ..successor() }, FINAL, FINAL, "import", "import"),
            (Endings { is_replaced: true, ..cancelled(&[]) }, FINAL, FINAL, "import", "import"),
            (with_floor(successor(), 103), FINAL, FINAL, "import", "import"),
            (with_floor(successor(), STAMP), SENT_AGAIN, SENT_AGAIN, "import", "import"),
            (with_floor(cancelled(&[]), STAMP), NO_EVIDENCE, "stamp 101", "import", "import"),
            (Endings { has_gap: true, ..own() }, NO_EVIDENCE, "stamp 101", "import", "import"),
            (Endings { is_pending: true, ..own() }, "held", "held", "import", "import"),
            (Endings { is_changing: true, ..own() }, "undecided", "undecided", "import", "import"),
        ] {
            let verdicts = [Goal::Undo, Goal::RestoreReplaced]
                .map(|goal| [false, true].map(|again| decide(goal, again, &named, &endings)));
            assert_eq!(verdicts, [[undo, undo_again], [replaced, replaced_again]], "{endings:?}");
        }
    }

    #[test]
    fn age_matters_only_where_evidence_expires() {
        let unnamed = message(None, NOW + HOUR);
        let old_cancel = Endings {
            operator_cancels: cancelled(&[(0, 2 * HOUR)]).operator_cancels,
            ..Endings::default()
        };
        assert_eq!(decide(Goal::Undo, false, &unnamed, &old_cancel), "stamp 1");

        let overdue = message(Some("n"), NOW - HOUR);
        assert_eq!(decide(Goal::Undo, false, &overdue, &cancelled(&[(0, 9)])), "stamp 101");
        let successor = cancelled(&[(7, 9)]);
        assert_eq!(decide(Goal::RestoreReplaced, false, &overdue, &successor), NO_EVIDENCE);
    }
}
