//! The messages of a queue that wait for [`super::retry_check`]. Does no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::clock::EpochMs;
use crate::remoting::send::Send;
use crate::remoting::stored;
use crate::store::{Hold, Place, StoredRecord, TimerId};

/// How long after a takeover is discovered a send from before it may still arrive. TCP retransmits
/// at least this often.
const LATE_ARRIVAL: Duration = Duration::from_secs(120);
/// No producer retries a send, and no peer stops waiting for a response, sooner than this.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A born time that is further ahead says nothing about when the send was made.
const MAX_CLOCK_LEAD_MS: i64 = 1_000;

/// A due time and a local id.
pub(super) type UncheckedSend = (EpochMs, TimerId);

/// A search of the store for unjournaled sends, in due order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Search {
    /// Tells a search from the one that it has replaced.
    number: u64,
    /// It is for the ids before this one.
    pub(super) end: u64,
    pub(super) after: Option<Place>,
    pub(super) is_listed: bool,
}

/// Sends that arrive late are checked too.
#[derive(Debug, Clone, Copy)]
struct LateArrivals {
    born_before_ms: EpochMs,
    until: Duration,
}

#[derive(Default)]
pub(super) struct UncheckedSends {
    /// False for another proxy's queue, and without peers. Nothing is checked then.
    is_enabled: bool,
    sends: BTreeSet<UncheckedSend>,
    search: Option<Search>,
    searches: u64,
    /// The number of the search that the start of the process has caused.
    startup_search: Option<u64>,
    late: Option<LateArrivals>,
    /// When this proxy was last known to respond, before the takeovers and pauses that are being
    /// checked.
    silent_ms: Option<EpochMs>,
    /// When the process was last seen running, while this proxy does not own the queue.
    running_at: Option<Duration>,
    /// How far a producer's clock has been seen ahead of this proxy's.
    clock_lead_ms: i64,
}

impl UncheckedSends {
    pub(super) fn enable(&mut self) {
        self.is_enabled = true;
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Stops deliveries until the sends with ids before `end` have been checked.
    pub(super) fn start_search(&mut self, end: u64) {
        self.searches += 1;
        let search = Search { number: self.searches, end, after: None, is_listed: false };
        self.search = Some(search).filter(|_| self.is_enabled);
    }

    /// Starts the search for the sends of earlier processes, whose end is not known yet.
    pub(super) fn start_startup_search(&mut self) {
        self.start_search(u64::MAX);
        self.startup_search = self.search.map(|search| search.number);
    }

    /// Excludes the ids from `end` on from that search.
    pub(super) fn limit_startup_search(&mut self, end: u64) {
        if let Some(search) =
            self.search.as_mut().filter(|it| Some(it.number) == self.startup_search)
        {
            search.end = search.end.min(end);
        }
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

    /// Call it when this proxy turns out to have been silent from `silent_ms` on.
    pub(super) fn record_silence(&mut self, silent_ms: EpochMs, now_ms: EpochMs, now: Duration) {
        if self.is_enabled {
            self.silent_ms = self.silent_ms.into_iter().chain([silent_ms]).min();
            self.late = Some(LateArrivals { born_before_ms: now_ms, until: now + LATE_ARRIVAL });
        }
    }

    pub(super) fn silent_ms(&self) -> Option<EpochMs> {
        self.silent_ms
    }

    /// Call it often. Without a lease, nothing else shows that a standby may have responded in place
    /// of this proxy. `unowned_end` is the end of the log while this proxy does not own the queue.
    pub(super) fn record_running(
        &mut self,
        unowned_end: Option<u64>,
        now_ms: EpochMs,
        now: Duration,
    ) {
        self.late.take_if(|late| now >= late.until);
        if self.late.is_none() && self.search.is_none() && self.sends.is_empty() {
            self.silent_ms = None;
        }
        if let Some((end, running_at)) = unowned_end.zip(self.running_at)
            && self.is_paused(now)
        {
            let pause_ms = i64::try_from(now.saturating_sub(running_at).as_millis());
            self.record_silence(now_ms.saturating_sub(pause_ms.unwrap_or(i64::MAX)), now_ms, now);
            self.start_search(end);
        }
        self.running_at = Some(now).filter(|_| self.is_enabled && unowned_end.is_some());
    }

    fn is_paused(&self, now: Duration) -> bool {
        now >= self.expiry()
    }

    /// Deliveries stop at this time, unless the process is seen running before.
    pub(super) fn expiry(&self) -> Duration {
        self.running_at.map_or(Duration::MAX, |at| at + MAX_PAUSE)
    }

    /// Adds the sends that were under way during a takeover. Returns whether there may be any.
    pub(super) fn add_late(&mut self, records: &[StoredRecord<'_>], now: Duration) -> bool {
        if self.late.is_none() {
            return false;
        }
        for record in records.iter().filter(|it| it.id.0 == it.lsn.0 && may_have_retry(it.hold)) {
            if born_ms(record.hold)
                .is_some_and(|born_ms| self.is_late(born_ms, record.hold.accepted_ms, now))
            {
                self.sends.insert((record.hold.due_ms, record.id));
            }
        }
        true
    }

    pub(super) fn set_clock_lead(&mut self, lead_ms: i64) {
        self.clock_lead_ms = lead_ms;
    }

    /// Whether a send may have been made before this proxy's silence ended.
    pub(super) fn is_late(&self, born_ms: EpochMs, arrival_ms: EpochMs, now: Duration) -> bool {
        let is_born_before = |late: LateArrivals| {
            born_ms < late.born_before_ms.saturating_add(self.clock_lead_ms)
                || born_ms > arrival_ms.saturating_add(MAX_CLOCK_LEAD_MS)
        };
        self.is_paused(now) || self.late.is_some_and(is_born_before)
    }

    pub(super) fn earliest(&self, limit: usize) -> Vec<UncheckedSend> {
        self.sends.iter().copied().take(limit).collect()
    }

    pub(super) fn remove(&mut self, sends: &[UncheckedSend]) {
        for send in sends {
            self.sends.remove(send);
        }
    }

    /// Lets all messages be delivered unchecked.
    pub(super) fn clear(&mut self) {
        self.sends.clear();
        self.search = None;
    }

    /// Nothing may be delivered from this due time on.
    pub(super) fn first_due_ms(&self) -> Option<EpochMs> {
        let listing = self.search.filter(|search| !search.is_listed);
        let unlisted_ms = listing.map(|it| it.after.map_or(EpochMs::MIN, |(due_ms, _)| due_ms));
        self.sends.first().map(|(due_ms, _)| *due_ms).into_iter().chain(unlisted_ms).min()
    }

    pub(super) fn count(&self) -> usize {
        self.sends.len()
    }
}

/// A message from another proxy's store has been checked there.
pub(super) fn may_have_retry(hold: &Hold) -> bool {
    hold.original_id().is_none() && hold.journal_id().is_none() && !hold.unique_key.is_empty()
}

fn born_ms(hold: &Hold) -> Option<EpochMs> {
    Send::of(&stored::decode(&hold.header).ok()?)?.born_ms()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Lsn;

    const SECOND: Duration = Duration::from_secs(1);

    fn enabled() -> UncheckedSends {
        let mut unchecked = UncheckedSends::default();
        unchecked.enable();
        unchecked
    }

    #[test]
    fn a_search_blocks_the_messages_that_it_has_not_listed() {
        let mut unchecked = enabled();
        unchecked.start_search(100);
        assert_eq!(unchecked.first_due_ms(), Some(EpochMs::MIN));
        let first = unchecked.search().unwrap();
        unchecked.add_page(first, vec![(5, TimerId(1))], Some((9, Lsn(2))));
        assert_eq!(unchecked.first_due_ms(), Some(5));
        unchecked.remove(&[(5, TimerId(1))]);
        unchecked.end_search(unchecked.search().unwrap());
        assert_eq!(unchecked.first_due_ms(), Some(9));

        unchecked.add_page(first, Vec::new(), None);
        let listed = unchecked.search().unwrap();
        unchecked.start_search(200);
        unchecked.add_page(first, Vec::new(), None);
        unchecked.end_search(listed);
        assert_eq!(unchecked.first_due_ms(), Some(EpochMs::MIN), "the new search starts anew");
    }

    #[test]
    fn a_pause_of_the_process_starts_a_search_unless_it_has_a_lease() {
        let mut unchecked = enabled();
        unchecked.record_running(Some(100), 0, Duration::ZERO);
        unchecked.record_running(Some(100), 500, SECOND / 2);
        assert_eq!((unchecked.search(), unchecked.expiry()), (None, SECOND * 3 / 2));
        assert!(!unchecked.is_late(0, 0, SECOND) && unchecked.is_late(0, 0, 2 * SECOND));

        unchecked.record_running(Some(200), 9_000, 9 * SECOND);
        assert_eq!(unchecked.search().map(|it| it.end), Some(200));
        assert_eq!(unchecked.silent_ms(), Some(500));
        let late = |it: &UncheckedSends| {
            [8_999, 9_000, 15_000, 21_001].map(|born_ms| it.is_late(born_ms, 20_000, 9 * SECOND))
        };
        assert_eq!(late(&unchecked), [true, false, false, true]);
        unchecked.set_clock_lead(6_000);
        assert_eq!(late(&unchecked), [true, true, false, true]);

        unchecked.clear();
        unchecked.record_running(None, 200_000, 200 * SECOND);
        assert_eq!((unchecked.search(), unchecked.expiry()), (None, Duration::MAX));
        assert!(!unchecked.is_late(0, 0, 200 * SECOND));
        assert_eq!(unchecked.silent_ms(), None);
    }
}
