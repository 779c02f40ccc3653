//! What the writer tells the far levels: new far messages, ends of old ones, and how far the log is
//! synced.

use std::collections::HashMap;
use std::sync::Arc;

use super::mailbox::Mailbox;
use crate::clock::{Alarm, EpochMs};
use crate::store::counts::Counts;
use crate::store::level::Fresh;
use crate::store::message::{Due, Lsn, Place};
use crate::store::near::order_gate::Withdrawal;

/// News that do not wait for their time: so many bytes of records, or messages, or as many as a
/// quarter of what memory takes.
const ENOUGH_BYTES: u64 = 64 << 20;
const ENOUGH: u64 = 256 << 10;

/// The writer's end, and the thread's.
pub(crate) struct Inbox {
    news: Mailbox<News>,
    counts: Arc<Counts>,
}

/// What has come since the last look.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// By LSN.
    pub(crate) fresh: Vec<Fresh>,
    pub(crate) ended: Vec<(EpochMs, Lsn)>,
    /// All far messages and ends before this have been told.
    pub(crate) position: Lsn,
    /// Where the oldest segment of the log begins.
    pub(crate) oldest: Lsn,
    bytes: u64,
    /// When the first of them came.
    pub(crate) since_ms: Option<EpochMs>,
    /// Wakes the thread when near messages have ended.
    starved: bool,
    /// Whether the thread knows that memory is short since brokers take nothing.
    jammed: bool,
    /// Messages that whoever sends them has given back.
    given: Option<Vec<Due>>,
    withdrawals: Vec<Withdrawal>,
    /// What was wanted back and is not any more.
    returned: Vec<Place>,
    pub(crate) stopped: bool,
}

/// What there is to know of the news before they are taken.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Glance {
    /// When the first of them came.
    pub(crate) since_ms: Option<EpochMs>,
    /// They need not wait for more.
    pub(crate) are_enough: bool,
    /// It is time to end.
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

    /// So many messages do not wait for others.
    pub(crate) fn enough(&self) -> usize {
        ENOUGH.min(self.counts.limit / 4).max(1) as usize
    }

    /// The log is synced up to `position`; these are the far messages and ends since the last call.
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

    /// Near messages have ended: there may be room for more.
    pub(crate) fn released(&self) {
        self.news.put(|news| std::mem::take(&mut news.starved));
    }

    /// The answer to a [`crate::store::near::order_gate::Shed`].
    pub(crate) fn give(&self, dues: Vec<Due>) {
        self.news.tell(|news| news.given = Some(dues));
    }

    /// That answer, once.
    pub(crate) fn take_given(&self) -> Option<Vec<Due>> {
        self.news.lock().given.take()
    }

    /// Whether the writer has told of the message at `lsn`: it need not be asked for it.
    pub(crate) fn knows(&self, lsn: Lsn) -> bool {
        lsn < self.news.lock().position
    }

    /// A message is wanted back that the writer does not have.
    pub(crate) fn withdraw(&self, withdrawal: Withdrawal) {
        self.news.put(|news| {
            news.withdrawals.push(withdrawal);
            news.withdrawals.len() == 1
        });
    }

    /// What is wanted back, and the messages of these that are among the news.
    pub(crate) fn take_withdrawals(&self) -> (Vec<Withdrawal>, HashMap<Lsn, Due>) {
        let mut news = self.news.lock();
        let wanted = std::mem::take(&mut news.withdrawals);
        let found = take_out(&mut news.fresh, &wanted);
        (wanted, found)
    }

    /// Whether a message is among the news.
    pub(crate) fn has_fresh(&self, lsn: Lsn) -> bool {
        self.news.lock().fresh.binary_search_by_key(&lsn, Fresh::lsn).is_ok()
    }

    /// A message that was taken out of a file has not ended.
    pub(crate) fn give_back(&self, place: Place) {
        self.news.tell(|news| news.returned.push(place));
    }

    /// Those, once.
    pub(crate) fn take_returned(&self) -> Vec<Place> {
        std::mem::take(&mut self.news.lock().returned)
    }

    /// Ends the thread.
    pub(crate) fn stop(&self) {
        self.news.tell(|news| news.stopped = true);
    }

    /// Takes the news.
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

    /// Whether there are more than enough messages, with so many that have been taken.
    pub(crate) fn piles_up(&self, taken: usize) -> bool {
        let news = self.news.lock();
        self.is_enough(&news) || taken + news.fresh.len() > self.enough()
    }

    /// Whether memory is short since brokers take nothing.
    pub(crate) fn is_jammed(&self) -> bool {
        self.news.lock().jammed
    }

    /// Something was done about it: another time is news.
    pub(crate) fn relieved(&self) {
        self.news.lock().jammed = false;
    }

    /// The first far message among the news.
    pub(crate) fn first_fresh(&self) -> Option<Lsn> {
        self.news.lock().fresh.first().map(Fresh::lsn)
    }

    /// From now on [`Inbox::released`] wakes the thread once.
    pub(crate) fn starve(&self) {
        self.news.lock().starved = true;
    }

    /// Sleeps until `until`, or until there is something to look at.
    pub(crate) fn wait(&self, until: Option<EpochMs>) {
        self.news.wait(until);
    }
}

/// Takes what is wanted out of messages in order of LSN.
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
