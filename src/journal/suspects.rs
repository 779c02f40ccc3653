//! The messages that may be twins: attempts of a send whose retry was cancelled at another proxy.
//! See [`super::twins`].

use std::collections::BTreeSet;
use std::time::Duration;

use crate::clock::{EpochMs, since_boot};
use crate::remoting::send::Send;
use crate::remoting::stored;
use crate::store::{Hold, StoredRecord, TimerId};

/// How long after a takeover is discovered a send from before it may still arrive. TCP retransmits
/// at least this often.
const LATE_ARRIVAL: Duration = Duration::from_secs(120);

/// A due time and a local id.
pub(super) type Suspect = (EpochMs, TimerId);

#[derive(Default)]
pub(super) struct Suspects {
    unchecked: BTreeSet<Suspect>,
    /// Set while a task checks them: sends that were born before the first time are added until
    /// the second.
    watch: Option<(EpochMs, Duration)>,
}

impl Suspects {
    /// Call it when a takeover is discovered. Returns whether a task must be started.
    pub(super) fn start_watch(&mut self, now_ms: EpochMs) -> bool {
        self.watch.replace((now_ms, since_boot() + LATE_ARRIVAL)).is_none()
    }

    /// Returns whether the task must end.
    pub(super) fn end_watch(&mut self) -> bool {
        self.watch.take_if(|(_, until)| self.unchecked.is_empty() && since_boot() >= *until);
        self.watch.is_none()
    }

    pub(super) fn add(&mut self, id: TimerId, hold: &Hold) {
        // A message from another proxy's store has been checked there.
        let is_from_producer = hold.original_id().is_none() && hold.journal_id().is_none();
        if self.watch.is_some() && is_from_producer && !hold.unique_key.is_empty() {
            self.unchecked.insert((hold.due_ms, id));
        }
    }

    /// Adds the sends that were under way during the takeover. Returns whether there may be any.
    pub(super) fn add_late(&mut self, records: &[StoredRecord<'_>]) -> bool {
        if self.watch.is_none() {
            return false;
        }
        for record in records.iter().filter(|it| it.id.0 == it.lsn.0) {
            if born_ms(record.hold).is_some_and(|born_ms| self.is_late(born_ms)) {
                self.add(record.id, record.hold);
            }
        }
        true
    }

    pub(super) fn is_late(&self, born_ms: EpochMs) -> bool {
        self.watch.is_some_and(|(discovered_ms, _)| born_ms < discovered_ms)
    }

    pub(super) fn earliest(&self, limit: usize) -> Vec<Suspect> {
        self.unchecked.iter().copied().take(limit).collect()
    }

    pub(super) fn remove(&mut self, suspect: Suspect) {
        self.unchecked.remove(&suspect);
    }

    pub(super) fn first_due_ms(&self) -> Option<EpochMs> {
        self.unchecked.first().map(|(due_ms, _)| *due_ms)
    }

    pub(super) fn count(&self) -> usize {
        self.unchecked.len()
    }
}

fn born_ms(hold: &Hold) -> Option<EpochMs> {
    Send::of(&stored::decode(&hold.header).ok()?)?.born_ms()
}
