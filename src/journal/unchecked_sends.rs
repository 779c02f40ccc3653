//! When this proxy was absent, and which messages of a queue therefore wait for
//! [`super::retry_check`]. Does no I/O.
//!
//! A proxy is *absent* while it cannot rule out that another one responds to cancels in its place.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::clock::EpochMs;
use crate::store::{Held, Hold, Place, StoredRecord, TimerId};

/// How long after an absence a send from that time may still arrive. TCP retransmits at least this
/// often.
pub(crate) const LATE_ARRIVAL_MS: i64 = 120_000;
pub(super) const LATE_ARRIVAL: Duration = Duration::from_millis(LATE_ARRIVAL_MS.unsigned_abs());
/// The start of an absence that may have begun at any time before this process.
pub(super) const UNKNOWN_START: EpochMs = EpochMs::MIN;

/// A due time and a local id.
pub(super) type UncheckedSend = (EpochMs, TimerId);

/// One instant on both clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) since_boot: Duration,
    pub(super) wall_ms: EpochMs,
}

impl Moment {
    /// Rounds the wall time up.
    fn advanced_to(self, since_boot: Duration) -> Self {
        let elapsed = since_boot.saturating_sub(self.since_boot);
        let elapsed_ms = elapsed.as_micros().div_ceil(1_000).try_into().unwrap_or(i64::MAX);
        Self {
            since_boot: self.since_boot + elapsed,
            wall_ms: self.wall_ms.saturating_add(elapsed_ms),
        }
    }
}

/// Evidence that no proxy responds in place of this one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Presence {
    pub(super) observed: Moment,
    /// It also covers the past from this time on.
    pub(super) since_ms: Option<EpochMs>,
    /// It also covers the future up to this time.
    pub(super) until: Duration,
}

/// One or more absences whose sends are being checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Absence {
    since_ms: EpochMs,
    end: Option<Moment>,
}

/// An absence that has ended, as the next process must know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PastAbsence {
    /// `None` if that time is unknown.
    since_ms: Option<EpochMs>,
    ended_ms: EpochMs,
}

/// A search of the store for unjournaled sends, in due order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Search {
    /// Tells a search from the one that it has replaced.
    number: u64,
    /// It is for the ids from `start` up to `end`.
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) after: Option<Place>,
    pub(super) is_listed: bool,
}

impl Search {
    fn includes(&self, id: TimerId) -> bool {
        (self.start..self.end).contains(&id.0)
    }
}

pub(super) struct UncheckedSends {
    /// False for another proxy's queue, and without peers. Nothing is checked then.
    is_enabled: bool,
    /// When this proxy was last known to be present.
    last_present: Moment,
    present_until: Duration,
    absence: Option<Absence>,
    sends: BTreeSet<UncheckedSend>,
    search: Option<Search>,
    searches: u64,
    /// The messages with lower ids have been journaled.
    first_id: u64,
    /// Notified when there is something to check.
    pub(super) wakeup: Arc<Notify>,
}

impl Default for UncheckedSends {
    fn default() -> Self {
        Self::new(false)
    }
}

impl UncheckedSends {
    pub(super) fn new(is_enabled: bool) -> Self {
        Self {
            is_enabled,
            last_present: Moment { since_boot: Duration::ZERO, wall_ms: UNKNOWN_START },
            present_until: Duration::ZERO,
            absence: None,
            sends: BTreeSet::new(),
            search: None,
            searches: 0,
            first_id: 0,
            wakeup: Arc::default(),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    // === Absences ===

    /// Unjournaled messages are not delivered without a lease from this time on.
    pub(super) fn present_until(&self) -> Duration {
        if self.is_enabled { self.present_until } else { Duration::MAX }
    }

    pub(super) fn last_present_ms(&self) -> EpochMs {
        self.last_present.wall_ms
    }

    /// Call it when another proxy has taken the queue over, after this one's entry at that time.
    pub(super) fn begin_absence(&mut self, last_entry_ms: EpochMs) {
        self.last_present.wall_ms = last_entry_ms;
        self.present_until = Duration::ZERO;
    }

    /// If this ends an absence, the sends with ids before `log_end` are checked. It ends only `now`,
    /// because the sends that have arrived since the observation were not checked on arrival.
    pub(super) fn record_presence(&mut self, presence: Presence, log_end: u64, now: Duration) {
        let Presence { observed, since_ms, until } = presence;
        if !self.is_enabled || observed.since_boot < self.last_present.since_boot {
            return;
        }
        let covers = |time_ms| since_ms.is_some_and(|since_ms| since_ms <= time_ms);
        if observed.since_boot >= self.present_until && !covers(self.last_present.wall_ms) {
            self.start_search(log_end, observed.since_boot);
            if let Some(absence) = &mut self.absence {
                absence.end = Some(observed.advanced_to(now));
            }
        } else if self.absence.is_some_and(|absence| covers(absence.since_ms)) {
            self.clear();
        }
        self.last_present = observed;
        self.present_until = self.present_until.max(until);
    }

    /// When the absence that is being checked began. `None` if that is unknown.
    pub(super) fn checked_since_ms(&self) -> Option<EpochMs> {
        self.absence.map(|absence| absence.since_ms).filter(|since_ms| *since_ms != UNKNOWN_START)
    }

    /// When the last absence ended.
    pub(super) fn last_return(&self) -> Option<Moment> {
        self.absence?.end
    }

    /// Like [`Self::last_return`], if sends from that time may still arrive on any connection.
    pub(super) fn recent_return(&self, now: Duration) -> Option<Moment> {
        self.last_return().filter(|end| now < end.since_boot + LATE_ARRIVAL)
    }

    /// The last absence, if sends from that time may still arrive.
    pub(super) fn past_absence(&self, now: Duration) -> Option<PastAbsence> {
        let ended_ms = self.recent_return(now)?.wall_ms;
        Some(PastAbsence { since_ms: self.checked_since_ms(), ended_ms })
    }

    /// Continues to expect the late sends of an earlier process.
    pub(super) fn resume_absence(&mut self, past: PastAbsence, now: Moment) {
        let elapsed_ms = now.wall_ms.saturating_sub(past.ended_ms).try_into().unwrap_or(0);
        let elapsed = Duration::from_millis(elapsed_ms);
        if self.is_enabled && elapsed < LATE_ARRIVAL {
            let since_boot = now.since_boot.saturating_sub(elapsed);
            let end = Some(Moment { since_boot, wall_ms: past.ended_ms });
            self.absence = Some(Absence { since_ms: past.since_ms.unwrap_or(UNKNOWN_START), end });
        }
    }

    /// Ends all checks, and starts none before the next takeover.
    pub(super) fn skip(&mut self) {
        self.clear();
        self.present_until = Duration::MAX;
    }

    fn clear(&mut self) {
        self.sends.clear();
        self.search = None;
        self.absence = None;
    }

    // === Messages ===

    /// Later searches skip the ids before this one, which are journaled.
    pub(super) fn exclude_before(&mut self, id: u64) {
        self.first_id = id;
    }

    /// Stops deliveries until the sends with ids before `end` have been checked.
    pub(super) fn start_search(&mut self, end: u64, now: Duration) {
        if !self.is_enabled {
            return;
        }
        let is_relevant = self.is_checking() || self.recent_return(now).is_some();
        let new = Absence { since_ms: self.last_present.wall_ms, end: None };
        self.absence = Some(match self.absence.filter(|_| is_relevant) {
            Some(old) => Absence { since_ms: old.since_ms.min(new.since_ms), ..old },
            None => new,
        });
        self.searches += 1;
        let start = self.first_id;
        self.search =
            Some(Search { number: self.searches, start, end, after: None, is_listed: false });
        self.wakeup.notify_one();
    }

    pub(super) fn search(&self) -> Option<Search> {
        self.search
    }

    /// Adds the next page of `search`, unless another search has replaced it.
    pub(super) fn add_page(
        &mut self,
        search: Search,
        sends: Vec<UncheckedSend>,
        next: Option<Place>,
    ) {
        if let Some(current) = self.search.as_mut().filter(|it| it.number == search.number) {
            current.after = next;
            current.is_listed = next.is_none();
            self.sends.extend(sends);
        }
    }

    /// Call it when all sends that `search` has listed are checked.
    pub(super) fn end_search(&mut self, search: Search) {
        self.search.take_if(|it| it.number == search.number && search.is_listed);
    }

    /// Adds the records that a search may miss, because they were being written when it began.
    /// Returns whether there are any.
    pub(super) fn add_in_flight(&mut self, records: &[StoredRecord<'_>], now: Duration) -> bool {
        let Some(end) = self.recent_return(now) else { return false };
        let may_be_missed = |record: &&StoredRecord<'_>| match record.id.0 == record.lsn.0 {
            true => record.hold.accepted_ms <= end.wall_ms,
            false => self.search.is_some_and(|search| search.includes(record.id)),
        };
        let missed = records.iter().filter(may_be_missed).filter(|it| may_have_retry(it.hold));
        let missed: Vec<_> = missed.map(|record| (record.hold.due_ms, record.id)).collect();
        if missed.is_empty() {
            return false;
        }
        self.sends.extend(missed);
        self.wakeup.notify_one();
        true
    }

    pub(super) fn is_checking(&self) -> bool {
        self.search.is_some() || !self.sends.is_empty()
    }

    /// Whether the message may still have to be checked.
    pub(super) fn may_include(&self, message: &Held) -> bool {
        let is_searched = self.search.is_some_and(|search| search.includes(message.id));
        (is_searched && may_have_retry(&message.hold))
            || self.sends.contains(&(message.hold.due_ms, message.id))
    }

    pub(super) fn earliest(&self, limit: usize) -> Vec<UncheckedSend> {
        self.sends.iter().copied().take(limit).collect()
    }

    pub(super) fn remove(&mut self, sends: &[UncheckedSend]) {
        for send in sends {
            self.sends.remove(send);
        }
    }

    /// Nothing may be delivered from this due time on.
    pub(super) fn first_due_ms(&self) -> Option<EpochMs> {
        let listing = self.search.filter(|search| !search.is_listed);
        let unlisted_ms = listing.map(|it| it.after.map_or(EpochMs::MIN, |(due_ms, _)| due_ms));
        self.sends.first().map(|(due_ms, _)| *due_ms).into_iter().chain(unlisted_ms).min()
    }
}

/// A message from another proxy's store has been checked there.
pub(super) fn may_have_retry(hold: &Hold) -> bool {
    let has_key = !hold.unique_key.is_empty() || !hold.keys.is_empty();
    has_key && !hold.has_origin()
}
