//! What the producers and operators were told, and what the consumers got.

use crate::clock::EpochMs;
use crate::store::Hold;

/// A broken guarantee. `message` is an index in the ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Violation {
    TwoLeases {
        queue: String,
    },
    /// An owner lacks an acknowledged message, or nobody has delivered it in the end.
    Missing {
        message: usize,
        at: String,
    },
    /// A lookup during a load has not found it, and was reported as complete.
    MissedByLookup {
        message: usize,
    },
    /// A proxy on a new directory has become ready while a peer had the only copy.
    ReadyWithoutCopy {
        message: usize,
        at: String,
    },
    Early {
        message: usize,
    },
    CancelledButDelivered {
        message: usize,
    },
    /// It was delivered after the journal had confirmed a delivery.
    DeliveredAgain {
        message: usize,
    },
    /// A series has more than one record in the end.
    RunsTwice {
        message: usize,
    },
    /// A change has reached a message that was sent after it was confirmed, or after its preview.
    ChangedLaterMessage {
        message: usize,
    },
    /// A request has taken longer than the contract allows, or has failed during a planned change.
    Unavailable {
        key: String,
        since: std::time::Duration,
    },
    /// The first attempt of a change has not been confirmed during a planned change.
    Unconfirmed {
        key: String,
        since: std::time::Duration,
    },
    /// A single fault has left work for an operator.
    SetAside {
        message: usize,
    },
    /// The faults have ended, but a queue has not returned to normal.
    Stuck {
        cause: String,
    },
    Panicked {
        process: String,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// The first one, which ends the run.
    pub(super) violation: Option<Violation>,
    pub(super) takeovers: u64,
    pub(super) acknowledged: u64,
    pub(super) cancelled: u64,
    /// The confirmed changes by key.
    pub(super) changes: u64,
    pub(super) deliveries: u64,
    pub(super) advances: u64,
    pub(super) set_aside: u64,
    pub(super) lookups_during_loads: u64,
    /// A hash of every appended entry.
    pub(super) digest: u64,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) journal: String,
    pub(super) broker: String,
    pub(super) key: String,
    /// Only a series has one.
    pub(super) period_ms: Option<i64>,
    /// The due time of each delivery of a series.
    pub(super) occurrences: Vec<EpochMs>,
    /// A confirmed change of its key, or of a selection, includes it.
    pub(super) is_covered: bool,
    /// Its client has not got code 0, and the contract lets it take effect after a change.
    pub(super) may_escape: bool,
    /// It was accepted before its journal was last turned on.
    pub(super) predates_journal: bool,
    /// The guarantees apply from then on.
    is_acknowledged: bool,
    /// Its directory was copied and started before then, and each copy delivers it. Or an operator
    /// has forced a takeover at an outdated directory.
    is_in_two_directories: bool,
    /// An operator has forced a takeover with copies that may lack its delivery.
    may_repeat: bool,
    earliest_due_ms: EpochMs,
    reschedules: u32,
    /// One of them was confirmed.
    is_rescheduled: bool,
    deliveries: u32,
    is_delivery_confirmed: bool,
    /// A cancel has withdrawn it, whatever it then reported.
    may_be_cancelled: bool,
    is_cancelled: bool,
    pub(super) is_set_aside: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) messages: Vec<Message>,
    /// For each change by key, the index of the first message that was sent after its confirmation.
    pub(super) first_later: Vec<usize>,
    pub(super) outcome: Outcome,
}

/// The index of a message in the ledger.
pub(super) fn index_of(hold: &Hold) -> usize {
    std::str::from_utf8(&hold.unique_key).unwrap().trim_start_matches("UNIQUE").parse().unwrap()
}

impl Message {
    /// Whether its queue's owner must have it.
    pub(super) fn is_pending(&self) -> bool {
        self.is_acknowledged && !self.has_ended_by_delivery() && !self.may_be_cancelled
    }

    fn has_ended_by_delivery(&self) -> bool {
        self.deliveries > 0 && self.period_ms.is_none()
    }
}

impl Ledger {
    pub(super) fn report(&mut self, violation: Violation) {
        tracing::error!(?violation);
        self.outcome.violation.get_or_insert(violation);
    }

    pub(super) fn add(&mut self, journal: &str, broker: &str, due_ms: EpochMs) -> usize {
        self.messages.push(Message {
            journal: journal.to_owned(),
            broker: broker.to_owned(),
            earliest_due_ms: due_ms,
            ..Message::default()
        });
        self.messages.len() - 1
    }

    pub(super) fn acknowledge(&mut self, index: usize) {
        tracing::debug!(index, "acknowledged");
        self.messages[index].is_acknowledged = true;
        self.outcome.acknowledged += 1;
    }

    /// The client has got code 0, so every later change must reach the message.
    pub(super) fn confirm_send(&mut self, index: usize) {
        self.messages[index].may_escape = false;
    }

    pub(super) fn turn_journal_on(&mut self, journal: &str) {
        for message in &mut self.messages {
            message.predates_journal |= message.journal == journal;
        }
    }

    pub(super) fn start_copy_of(&mut self, journal: &str) {
        for message in self.messages.iter_mut().filter(|it| it.journal == journal) {
            message.is_in_two_directories |= !message.is_acknowledged;
        }
    }

    /// The command warns that it can restore completed messages.
    pub(super) fn force_outdated_directory(&mut self, journal: &str, broker: &str) {
        for message in &mut self.messages {
            message.is_in_two_directories |= message.journal == journal && message.broker == broker;
        }
    }

    /// The last owner's copies predate its own deliveries. Its store still knows its cancels.
    pub(super) fn force_outdated_copies(&mut self, journal: &str, broker: &str) {
        for message in &mut self.messages {
            message.may_repeat |= message.journal == journal && message.broker == broker;
        }
    }

    pub(super) fn deliver(&mut self, index: usize, now_ms: EpochMs) {
        tracing::debug!(index, "delivered");
        let message = &mut self.messages[index];
        message.deliveries += 1;
        self.outcome.deliveries += 1;
        if message.is_covered && !message.may_escape {
            self.report(Violation::CancelledButDelivered { message: index });
        } else if !message.is_acknowledged || message.is_in_two_directories {
            // Each copy of a directory delivers its unjournaled messages.
        } else if message.is_cancelled {
            self.report(Violation::CancelledButDelivered { message: index });
        } else if message.is_delivery_confirmed && !message.may_repeat {
            self.report(Violation::DeliveredAgain { message: index });
        } else if now_ms < message.earliest_due_ms {
            self.report(Violation::Early { message: index });
        }
    }

    /// Records an occurrence, and returns the first one after `now_ms`.
    pub(super) fn advance(&mut self, index: usize, due_ms: EpochMs, now_ms: EpochMs) -> EpochMs {
        let message = &mut self.messages[index];
        message.occurrences.push(due_ms);
        self.outcome.advances += 1;
        let period_ms = message.period_ms.unwrap();
        now_ms + period_ms - (now_ms - due_ms) % period_ms
    }

    /// Checks a series of which the running proxies have this many `records`.
    pub(super) fn check_series(
        &self,
        index: usize,
        records: usize,
        since_ms: EpochMs,
    ) -> Option<Violation> {
        let series = &self.messages[index];
        let has_one_owner = series.is_acknowledged && !series.is_in_two_directories;
        let is_running = records > 0 && series.occurrences.last() > Some(&since_ms);
        if has_one_owner && records > 1 {
            Some(Violation::RunsTwice { message: index })
        } else if has_one_owner && records > 0 && series.is_cancelled {
            Some(Violation::Stuck { cause: format!("the cancelled series {index} is pending") })
        } else if series.is_pending() && !is_running {
            Some(Violation::Missing { message: index, at: "the end".to_owned() })
        } else {
            None
        }
    }

    pub(super) fn confirm_delivery(&mut self, index: usize) {
        self.messages[index].is_delivery_confirmed = true;
    }

    pub(super) fn begin_cancel(&mut self, index: usize) {
        tracing::debug!(index, "cancelling");
        self.messages[index].may_be_cancelled = true;
    }

    /// The outcome was `never`, or a series has certainly ended.
    pub(super) fn confirm_cancel(&mut self, index: usize) {
        tracing::debug!(index, "cancelled");
        let message = &mut self.messages[index];
        message.is_cancelled = true;
        self.outcome.cancelled += 1;
        if message.is_acknowledged
            && !message.is_in_two_directories
            && message.has_ended_by_delivery()
        {
            self.report(Violation::CancelledButDelivered { message: index });
        }
    }

    /// Until it is confirmed, either due time may apply. Returns the number of the reschedule.
    pub(super) fn begin_reschedule(&mut self, index: usize, due_ms: EpochMs) -> u32 {
        tracing::debug!(index, due_ms, "rescheduling");
        let message = &mut self.messages[index];
        message.earliest_due_ms = message.earliest_due_ms.min(due_ms);
        message.reschedules += 1;
        message.reschedules
    }

    pub(super) fn confirm_reschedule(&mut self, index: usize, number: u32, due_ms: EpochMs) {
        tracing::debug!(index, "rescheduled");
        let message = &mut self.messages[index];
        message.is_rescheduled = true;
        if message.reschedules == number {
            message.earliest_due_ms = due_ms;
        }
    }

    pub(super) fn has_confirmed_reschedule(&self, index: usize) -> bool {
        self.messages[index].is_rescheduled
    }

    pub(super) fn set_aside(&mut self, index: usize) {
        tracing::debug!(index, "set aside");
        self.messages[index].is_set_aside = true;
        self.outcome.set_aside += 1;
    }
}
