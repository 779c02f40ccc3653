//! The inbox of the far thread: new far messages, completions, withdrawals and the synced position.

use std::collections::HashMap;
use std::sync::Arc;

use super::mailbox::Mailbox;
use crate::clock::{Alarm, EpochMs};
use crate::store::counts::Counts;
use crate::store::level::Fresh;
use crate::store::message::{Due, Lsn, Place};
use crate::store::near::order_gate::Withdrawal;

/// Updates are processed without further delay once they reach this many record bytes, this many
/// entries, or a quarter of the memory budget.
const ENOUGH_BYTES: u64 = 64 << 20;
const ENOUGH: u64 = 256 << 10;

/// Shared by the writer and the far thread.
pub(crate) struct Inbox {
    news: Mailbox<News>,
    counts: Arc<Counts>,
}

/// The updates accumulated since the far thread last took them.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// New far messages, sorted by LSN.
    pub(crate) fresh: Vec<Fresh>,
    pub(crate) ended: Vec<(EpochMs, Lsn)>,
    /// All far messages and completions before this LSN have been reported.
    pub(crate) position: Lsn,
    /// The first LSN of the oldest segment.
    pub(crate) oldest: Lsn,
    bytes: u64,
    /// When the oldest update arrived.
    pub(crate) since_ms: Option<EpochMs>,
    /// Whether the far thread must be woken when completions free memory.
    starved: bool,
    /// Whether the far thread has been notified that a delivery backlog is filling memory.
    jammed: bool,
    /// Messages that the dispatcher returned in a spill.
    given: Option<Vec<Due>>,
    withdrawals: Vec<Withdrawal>,
    /// Withdrawn messages that are pending again.
    returned: Vec<Place>,
    pub(crate) stopped: bool,
}

/// A summary of the waiting updates.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Glance {
    /// When the oldest update arrived.
    pub(crate) since_ms: Option<EpochMs>,
    /// Whether the updates have reached a flush threshold.
    pub(crate) are_enough: bool,
    /// Whether shutdown was requested.
    pub(crate) stopped: bool,
}

impl Inbox {
    pub(crate) fn new(alarm: Arc<dyn Alarm>, counts: Arc<Counts>) -> Self {
        Self { news: Mailbox::new(News::default(), alarm), counts }
    }

    fn is_enough(&self, news: &News) -> bool {
        let count = (news.fresh.len() + news.ended.len()) as u64;
        news.bytes >= ENOUGH_BYTES || count >= self.enough() as u64
    }

    /// The number of updates that triggers an immediate flush.
    pub(crate) fn enough(&self) -> usize {
        ENOUGH.min(self.counts.limit / 4).max(1) as usize
    }

    /// Adds new far messages and completions. The log must be synced up to `position`.
    pub(crate) fn push(
        &self,
        fresh: &mut Vec<Fresh>,
        ended: &mut Vec<Due>,
        position: Lsn,
        oldest: Lsn,
        now_ms: EpochMs,
    ) {
        self.news.put(|news| {
            news.position = position;
            news.oldest = oldest;
            let jam = !news.jammed && self.counts.is_jammed();
            news.jammed |= jam;
            if fresh.is_empty() && ended.is_empty() {
                return jam;
            }
            news.bytes += fresh.iter().map(|one| u64::from(one.due.len)).sum::<u64>();
            news.fresh.append(fresh);
            news.ended.extend(ended.drain(..).map(|due| (due.due_ms, due.lsn)));
            let first = news.since_ms.is_none();
            news.since_ms.get_or_insert(now_ms);
            jam || first || self.is_enough(news)
        });
    }

    /// Signals that completions have freed memory.
    pub(crate) fn released(&self) {
        self.news.put(|news| std::mem::take(&mut news.starved));
    }

    /// Passes on the reply to a [`crate::store::near::order_gate::SpillRequest`].
    pub(crate) fn give(&self, dues: Vec<Due>) {
        self.news.tell(|news| news.given = Some(dues));
    }

    pub(crate) fn take_given(&self) -> Option<Vec<Due>> {
        self.news.lock().given.take()
    }

    /// Whether the writer has already passed on the message at `lsn`, so withdrawals can skip it.
    pub(crate) fn knows(&self, lsn: Lsn) -> bool {
        lsn < self.news.lock().position
    }

    /// Queues a withdrawal for a message that the writer no longer owns.
    pub(crate) fn withdraw(&self, withdrawal: Withdrawal) {
        self.news.put(|news| {
            news.withdrawals.push(withdrawal);
            news.withdrawals.len() == 1
        });
    }

    /// Takes the queued withdrawals, and those of their messages that are still in the inbox.
    pub(crate) fn take_withdrawals(&self) -> (Vec<Withdrawal>, HashMap<Lsn, Due>) {
        let mut news = self.news.lock();
        let wanted = std::mem::take(&mut news.withdrawals);
        let found = take_out(&mut news.fresh, &wanted);
        (wanted, found)
    }

    /// Whether the message is still in the inbox.
    pub(crate) fn has_fresh(&self, lsn: Lsn) -> bool {
        self.news.lock().fresh.binary_search_by_key(&lsn, Fresh::lsn).is_ok()
    }

    /// Undoes the withdrawal of a message that is in a slot file.
    pub(crate) fn give_back(&self, place: Place) {
        self.news.tell(|news| news.returned.push(place));
    }

    pub(crate) fn take_returned(&self) -> Vec<Place> {
        std::mem::take(&mut self.news.lock().returned)
    }

    /// Stops the far thread.
    pub(crate) fn stop(&self) {
        self.news.tell(|news| news.stopped = true);
    }

    /// Takes the new messages and completions. Other requests stay in the inbox.
    pub(crate) fn take(&self) -> News {
        let mut news = self.news.lock();
        let fresh = News {
            position: news.position,
            oldest: news.oldest,
            stopped: news.stopped,
            jammed: news.jammed,
            given: news.given.take(),
            withdrawals: std::mem::take(&mut news.withdrawals),
            returned: std::mem::take(&mut news.returned),
            ..News::default()
        };
        std::mem::replace(&mut news, fresh)
    }

    pub(crate) fn glance(&self) -> Glance {
        let news = self.news.lock();
        let are_enough = self.is_enough(&news);
        Glance { since_ms: news.since_ms, are_enough, stopped: news.stopped }
    }

    /// Whether the waiting updates, plus `taken` messages in progress, exceed a flush threshold.
    pub(crate) fn piles_up(&self, taken: usize) -> bool {
        let news = self.news.lock();
        self.is_enough(&news) || taken + news.fresh.len() > self.enough()
    }

    /// Whether memory is low because brokers are not accepting due messages.
    pub(crate) fn is_jammed(&self) -> bool {
        self.news.lock().jammed
    }

    /// Marks the backlog as handled, so that the next one wakes the thread again.
    pub(crate) fn relieved(&self) {
        self.news.lock().jammed = false;
    }

    /// The lowest LSN of the messages in the inbox.
    pub(crate) fn first_fresh(&self) -> Option<Lsn> {
        self.news.lock().fresh.first().map(Fresh::lsn)
    }

    /// Makes the next [`FarInbox::memory_released`] wake the thread.
    pub(crate) fn starve(&self) {
        self.news.lock().starved = true;
    }

    /// Sleeps until the wall time `until`, or until there is work.
    pub(crate) fn wait(&self, until: Option<EpochMs>) {
        self.news.wait(until);
    }
}

/// Removes and returns the messages that `withdrawals` ask for. `uncopied` is sorted by LSN.
pub(crate) fn take_out(fresh: &mut Vec<Fresh>, wanted: &[Withdrawal]) -> HashMap<Lsn, Due> {
    let find = |lsn| fresh.binary_search_by_key(&lsn, Fresh::lsn).ok();
    let wanted = wanted.iter().filter(|wanted| !wanted.is_probe());
    let found = wanted.filter_map(|wanted| fresh.get(find(wanted.place.1)?));
    let found: HashMap<_, _> = found.map(|one| (one.lsn(), one.due)).collect();
    if !found.is_empty() {
        let mut gone: Vec<_> = found.keys().copied().collect();
        gone.sort_unstable();
        let mut gone = gone.into_iter().peekable();
        fresh.retain(|one| gone.next_if_eq(&one.lsn()).is_none());
    }
    found
}
