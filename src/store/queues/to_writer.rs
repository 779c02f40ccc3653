//! The queue in front of the log: what waits for the next commit, and the patience of those who wait.
//!
//! Any thread pushes, also while the log is still being read; then the writer thread takes a batch at a
//! time. A hold that has waited longer than the stall limit is answered: "not now" if it is still queued,
//! which drops it, and "not confirmed" if the disk has it, since then it may still be delivered.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::watch;

use super::holds::{Holds, News, Offered, QueuedHold, Waiter};
use crate::clock::Clock;
use crate::store::counts::Counts;
use crate::store::error::HoldError;
use crate::store::hold_outcome::Outcome;
use crate::store::level::Boundaries;
use crate::store::log::segment::SegmentSeq;
use crate::store::log::segment_index::Cut;
use crate::store::log::timerlog::{Jammed, Old};
use crate::store::message::{Due, Hold, Lsn, TimerId};
use crate::store::near::order_gate::Withdrawal;

/// How long a COMPLETE may wait for a commit to go out with.
const COMPLETE_WITHIN: Duration = Duration::from_millis(5);

/// Called once it lasts that a message has ended, or when that has failed; must not block.
pub(crate) type Ended = Box<dyn FnOnce(Result<(), HoldError>) + Send>;

/// A message that was taken back to be sent at another time.
pub(crate) struct Rescheduled {
    pub(crate) id: TimerId,
    /// As it was.
    pub(crate) due: Due,
    /// As it will be, with the bytes of its record.
    pub(crate) hold: Hold,
    pub(crate) len: u64,
    pub(crate) ended: Ended,
}

/// What one round of the writer has to do.
#[derive(Default)]
pub(crate) struct Work {
    /// How many holds wait.
    pub(crate) holds: usize,
    pub(crate) completes: Vec<Due>,
    pub(crate) orders: Vec<Order>,
    /// Who waits for it to last that some of the completes have ended.
    pub(crate) ended: Vec<Ended>,
    pub(crate) rescheduled: Vec<Rescheduled>,
    /// Nothing will come after this.
    pub(crate) last: bool,
}

/// What others than clients want of the writer, before it does anything else of the round.
#[derive(Debug)]
pub(crate) enum Order {
    /// Holds are told apart by these from now on. Answered when all far messages accepted before are
    /// in the inbox, by dropping the sender.
    Boundaries(Boundaries, SyncSender<Infallible>),
    /// Files have so many messages of these segments.
    Materialised(BTreeMap<SegmentSeq, u64>),
    /// Before this the far levels need no far message and no end of one.
    Checkpointed(Lsn),
    /// Says which old segments are worth emptying, if any are, and tells the far levels of every end
    /// in them from then on. Of a log that is jammed every full one is worth it.
    Watch(Jammed, SyncSender<Option<Old>>),
    /// The disk has failed them: nothing more is to be accepted.
    Fail(String),
    /// A message is wanted back: the first who may have it is the writer itself.
    Withdraw(Withdrawal),
    /// Files have the messages of the old segments, but for so many that could not be read.
    Moved(Lsn, BTreeMap<SegmentSeq, u64>),
    /// Says what the log has, with all ends that were queued before.
    Cut(CutFor, SyncSender<Cut>),
}

/// Why somebody wants to know what the log has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CutFor {
    /// To look through it.
    Look,
    /// To count it: what changes from then on is counted by the writer.
    Tally,
}

/// How long the first hold may wait for others to share its sync. Those who were answered together
/// send again one after the other: without this, the first would get a sync of its own each time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Gather {
    /// Enough to go on at once.
    pub(crate) holds: usize,
    /// And this long at most.
    pub(crate) within: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Recovering,
    Open,
    Closing,
}

struct State {
    phase: Phase,
    /// A failed write or sync, for good.
    poisoned: Option<String>,
    holds: Holds,
    completes: Vec<Due>,
    orders: Vec<Order>,
    ended: Vec<Ended>,
    rescheduled: Vec<Rescheduled>,
    first_complete: Duration,
    /// A condition variable makes a system call of every notice, so that one is given only to a sleeper, and
    /// only when it has what it waits for.
    writer_sleeps: Option<Sleep>,
    /// When the writer last came for work.
    came: Duration,
    /// The watch has nothing to wait for and sleeps until it is called.
    watch_sleeps: bool,
}

/// The writer, asleep.
#[derive(Debug, Clone, Copy)]
struct Sleep {
    /// Until so many holds wait.
    holds: usize,
    /// It wakes by itself in time for a complete.
    is_short: bool,
}

impl State {
    /// Wakes the watch if it sleeps: somebody waits whom it may not have seen.
    fn call_watch(&mut self, bell: &Condvar) {
        if std::mem::take(&mut self.watch_sleeps) {
            bell.notify_one();
        }
    }
}

/// The queue. Shared by reference; all state is behind one mutex that is never held over a system
/// call of the disk.
pub(crate) struct CommitQueue {
    state: Mutex<State>,
    work: Condvar,
    patience: Condvar,
    failed: watch::Sender<bool>,
    stall: Duration,
    clock: Arc<dyn Clock>,
}

impl CommitQueue {
    pub(crate) fn new(clock: Arc<dyn Clock>, stall: Duration, counts: Arc<Counts>) -> Self {
        let state = State {
            phase: Phase::Recovering,
            poisoned: None,
            holds: Holds::new(counts),
            completes: Vec::new(),
            orders: Vec::new(),
            ended: Vec::new(),
            rescheduled: Vec::new(),
            first_complete: Duration::ZERO,
            writer_sleeps: None,
            came: Duration::ZERO,
            watch_sleeps: false,
        };
        let (work, patience) = (Condvar::new(), Condvar::new());
        let failed = watch::Sender::new(false);
        Self { state: Mutex::new(state), work, patience, failed, stall, clock }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Wakes the writer if it sleeps, with the lock given back: it wants it at once.
    fn call_writer(&self, mut state: MutexGuard<'_, State>) {
        let sleeps = state.writer_sleeps.take().is_some();
        drop(state);
        if sleeps {
            self.work.notify_one();
        }
    }

    // === callers' side ===

    /// Queues messages that came together.
    pub(crate) fn push(&self, offered: impl ExactSizeIterator<Item = Offered>) {
        let mut state = self.lock();
        let refusal = match (state.phase, &state.poisoned) {
            (_, Some(why)) => HoldError::Poisoned(why.clone()),
            (Phase::Closing, None) => HoldError::Closed,
            (Phase::Recovering | Phase::Open, None) => {
                let news = state.holds.push(offered, self.clock.monotonic());
                state.call_watch(&self.patience);
                if state.writer_sleeps.is_some_and(|sleep| state.holds.len() >= sleep.holds) {
                    self.call_writer(state);
                } else {
                    drop(state);
                }
                news.tell();
                return;
            }
        };
        drop(state);
        offered.for_each(|(_, _, tell)| tell(Outcome::Refused(refusal.clone())));
    }

    pub(crate) fn complete(&self, due: Due) {
        let mut state = self.lock();
        state.completes.push(due);
        if state.completes.len() == 1 {
            state.first_complete = self.clock.monotonic();
            if state.writer_sleeps.is_some_and(|sleep| !sleep.is_short) {
                self.call_writer(state);
            }
        }
    }

    /// As [`CommitQueue::complete`], for a message that was taken back: `ended` is told.
    pub(crate) fn end(&self, due: Due, ended: Ended) {
        let mut state = self.lock();
        state.completes.push(due);
        state.ended.push(ended);
        // In front of this nothing waits for others.
        state.first_complete = Duration::ZERO;
        self.call_writer(state);
    }

    /// Calls back when everything written or ended before is durable.
    pub(crate) fn sync(&self, done: Ended) {
        let mut state = self.lock();
        state.ended.push(done);
        self.call_writer(state);
    }

    /// Ends a message that was taken back, and holds it anew.
    pub(crate) fn reschedule(&self, one: Rescheduled) {
        let mut state = self.lock();
        state.rescheduled.push(one);
        self.call_writer(state);
    }

    /// Sends a request on its way.
    pub(crate) fn withdraw(&self, withdrawal: Withdrawal) {
        self.order(Order::Withdraw(withdrawal));
    }

    /// Whether what messages are to be can be changed, and the change lasts.
    pub(crate) fn takes_changes(&self) -> Result<(), HoldError> {
        if let Some(why) = self.poisoned() {
            // It could not last.
            return Err(HoldError::Poisoned(why));
        }
        if self.lock().phase == Phase::Recovering {
            return Err(HoldError::Recovering);
        }
        Ok(())
    }

    /// Returns when the writer tells messages apart by `boundaries`, or when it has ended.
    pub(crate) fn move_boundaries(&self, boundaries: Boundaries) {
        let (done, applied) = std::sync::mpsc::sync_channel(1);
        self.order(Order::Boundaries(boundaries, done));
        let _dropped = applied.recv();
    }

    pub(crate) fn materialised(&self, by_segment: BTreeMap<SegmentSeq, u64>) {
        if !by_segment.is_empty() {
            self.order(Order::Materialised(by_segment));
        }
    }

    pub(crate) fn checkpointed(&self, position: Lsn) {
        self.order(Order::Checkpointed(position));
    }

    /// For other threads than the writer's, which alone knows what it has under way.
    pub(crate) fn fail(&self, why: &str) {
        self.order(Order::Fail(why.to_owned()));
    }

    /// The old segments, if they are worth emptying; see [`Order::Watch`].
    pub(crate) fn watch_old(&self, jammed: Jammed) -> Option<Old> {
        let (tell, told) = std::sync::mpsc::sync_channel(1);
        self.order(Order::Watch(jammed, tell));
        told.recv().ok().flatten()
    }

    pub(crate) fn moved(&self, upto: Lsn, unread: BTreeMap<SegmentSeq, u64>) {
        self.order(Order::Moved(upto, unread));
    }

    /// What the log has once the ends that are queued now are written; `None` if nothing is written any
    /// more. Waits for the writer, and so for the disk, that long at most.
    pub(crate) fn cut(
        &self,
        what_for: CutFor,
        patience: Duration,
    ) -> Result<Option<Cut>, RecvTimeoutError> {
        let (tell, told) = std::sync::mpsc::sync_channel(1);
        self.order(Order::Cut(what_for, tell));
        match told.recv_timeout(patience) {
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            cut => cut.map(Some),
        }
    }

    fn order(&self, order: Order) {
        let mut state = self.lock();
        if state.phase != Phase::Closing {
            state.orders.push(order);
            self.call_writer(state);
        }
    }

    /// The log has been read: what waits can be written.
    pub(crate) fn open(&self) {
        let mut state = self.lock();
        if state.phase != Phase::Recovering {
            return;
        }
        state.phase = Phase::Open;
        let news = state.holds.count();
        drop(state);
        news.tell();
    }

    /// No new holds; the writer finishes what waits and ends. If it has not begun, it has nothing to finish.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        let news = match state.phase {
            Phase::Recovering => state.holds.refuse(usize::MAX, &HoldError::Closed),
            Phase::Open | Phase::Closing => News::default(),
        };
        state.phase = Phase::Closing;
        self.call_writer(state);
        self.patience.notify_one();
        news.tell();
    }

    /// Whether a failed write or sync has ended the acceptance of holds.
    pub(crate) fn poisoned(&self) -> Option<String> {
        self.lock().poisoned.clone()
    }

    /// Becomes true when the disk fails.
    pub(crate) fn failed(&self) -> watch::Receiver<bool> {
        self.failed.subscribe()
    }

    // === the writer's side ===

    /// Waits for work: until `gather` says that enough holds wait, 5 ms when only completions do,
    /// `idle_limit` when nothing does.
    pub(crate) fn take(&self, idle_limit: Option<Duration>, gather: Gather) -> Work {
        let now = self.clock.monotonic();
        let mut state = self.lock();
        // While work comes that often, completes go with it, and need not wake anybody.
        let mut naps = now.saturating_sub(state.came) < COMPLETE_WITHIN;
        state.came = now;
        let mut gathered = false;
        loop {
            let closing = state.phase == Phase::Closing;
            let completes_in = (!state.completes.is_empty()).then(|| {
                let waited = self.clock.monotonic().saturating_sub(state.first_complete);
                COMPLETE_WITHIN.saturating_sub(waited)
            });
            let enough = gathered || state.holds.len() >= gather.holds;
            let waiting = state.holds.len() > 0;
            let ordered = !state.orders.is_empty()
                || !state.rescheduled.is_empty()
                || !state.ended.is_empty();
            if closing || ordered || (waiting && enough) || completes_in == Some(Duration::ZERO) {
                return take_all(&mut state, closing);
            }
            gathered = waiting;
            let gather_in = waiting.then_some(gather.within);
            let limit = completes_in.into_iter().chain(idle_limit).chain(gather_in).min();
            naps &= limit.is_none_or(|limit| limit > COMPLETE_WITHIN);
            let limit = if naps { Some(COMPLETE_WITHIN) } else { limit };
            state.writer_sleeps = Some(Sleep {
                holds: if waiting { gather.holds } else { 1 },
                is_short: limit.is_some_and(|limit| limit <= COMPLETE_WITHIN),
            });
            let Some(limit) = limit else {
                self.work.wait(&mut state);
                continue;
            };
            let timeout = self.work.wait_for(&mut state, limit);
            state.writer_sleeps = None;
            if timeout.timed_out() {
                if naps && state.completes.is_empty() {
                    naps = false;
                    continue;
                }
                let closing = state.phase == Phase::Closing;
                return take_all(&mut state, closing);
            }
        }
    }

    /// Takes holds out of the queue that the writer puts into its batch at once: nobody whose hold it
    /// has can be refused any more. See [`Holds::take`].
    pub(crate) fn take_holds(&self, most: usize, room: u64) -> Option<Vec<QueuedHold>> {
        self.lock().holds.take(most, room)
    }

    /// These are about to be written, under these ids.
    pub(crate) fn give_to_disk(&self, taken: impl Iterator<Item = (TimerId, Waiter)>) {
        let mut state = self.lock();
        state.holds.give_to_disk(taken);
        state.call_watch(&self.patience);
    }

    /// Tells those who still wait for what the disk had; returns how many they were.
    pub(crate) fn end_holds(&self, outcome: impl Fn(TimerId) -> Outcome) -> u64 {
        let news = self.lock().holds.end(outcome);
        news.tell()
    }

    /// Refuses the next holds of the queue; returns how many waited.
    pub(crate) fn refuse(&self, most: usize, why: &HoldError) -> u64 {
        let news = self.lock().holds.refuse(most, why);
        news.tell()
    }

    /// The disk failed: nothing is accepted until a restart. What the writer had given to the disk has its
    /// outcome by then.
    pub(crate) fn poison(&self, why: &str) {
        let mut state = self.lock();
        state.poisoned = Some(why.to_owned());
        self.failed.send_replace(true);
        let news = state.holds.refuse(usize::MAX, &HoldError::Poisoned(why.to_owned()));
        drop(state);
        news.tell();
    }

    // === the watch ===

    /// Answers holds whose wait has passed the stall limit; returns when the queue closes.
    pub(crate) fn watch(&self) {
        let mut state = self.lock();
        while state.phase != Phase::Closing {
            let Some(oldest) = state.holds.oldest() else {
                state.watch_sleeps = true;
                self.patience.wait(&mut state);
                continue;
            };
            let now = self.clock.monotonic();
            let left = self.stall.saturating_sub(now.saturating_sub(oldest));
            if left.is_zero() {
                let news = state.holds.take_impatient(now.saturating_sub(self.stall), self.stall);
                drop(state);
                news.tell();
                state = self.lock();
                continue;
            }
            self.patience.wait_for(&mut state, left);
        }
    }
}

fn take_all(state: &mut State, last: bool) -> Work {
    let completes = std::mem::take(&mut state.completes);
    let orders = std::mem::take(&mut state.orders);
    let ended = std::mem::take(&mut state.ended);
    let rescheduled = std::mem::take(&mut state.rescheduled);
    Work { holds: state.holds.len(), completes, orders, ended, rescheduled, last }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use crate::metrics::Metrics;
    use crate::store::hold_outcome::Tell;
    use crate::store::tests::hold;

    /// While the writer encodes what it has taken, nobody seems to wait.
    #[test]
    fn a_watch_that_slept_while_holds_were_encoded_sees_them_with_the_disk() {
        let (clock, stall) = (ManualClock::new(0), Duration::from_millis(30));
        let counts = Arc::new(Counts::new(1, &Metrics::new()));
        let queue = Arc::new(CommitQueue::new(Arc::new(clock.clone()), stall, counts));
        queue.open();
        let (told, outcome) = std::sync::mpsc::channel();
        let tell: Tell = Box::new(move |outcome| told.send(outcome).unwrap());
        queue.push(std::iter::once((hold(0, b""), 8, tell)));
        let taken = queue.take_holds(1, 8).unwrap();
        let watch = Arc::clone(&queue);
        let watch = std::thread::spawn(move || watch.watch());
        while !queue.lock().watch_sleeps {
            std::thread::yield_now();
        }
        queue.give_to_disk(taken.into_iter().map(|one| (TimerId(7), one.waiter)));
        clock.advance(stall);
        let stalled = Outcome::Unconfirmed { id: TimerId(7), why: HoldError::Stalled(30) };
        assert_eq!(outcome.recv_timeout(Duration::from_secs(20)), Ok(stalled));
        queue.close();
        watch.join().unwrap();
    }
}
