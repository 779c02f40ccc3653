//! The commit queue: work waiting for the writer thread, and the watchdog that times out holds.
//!
//! Any thread may push, even during recovery. The writer takes one batch at a time. A hold that
//! times out is rejected if it is still queued. If its write has started, it is reported as
//! unconfirmed, because it may still be delivered.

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

/// How long a completion may wait to share a write with other records.
const COMPLETE_WITHIN: Duration = Duration::from_millis(5);

/// Called when a change is durable or has failed. Must not block.
pub(crate) type Ended = Box<dyn FnOnce(Result<(), HoldError>) + Send>;

/// A withdrawn message to be stored with a new due time.
pub(crate) struct Rescheduled {
    pub(crate) id: TimerId,
    /// The entry being replaced.
    pub(crate) due: Due,
    /// The updated message; `len` is the size of its record.
    pub(crate) hold: Hold,
    pub(crate) len: u64,
    pub(crate) ended: Ended,
}

/// The work for one iteration of the writer.
#[derive(Default)]
pub(crate) struct Work {
    /// Number of queued holds.
    pub(crate) holds: usize,
    pub(crate) completes: Vec<Due>,
    pub(crate) orders: Vec<Order>,
    /// Callbacks waiting for the completions to be durable.
    pub(crate) ended: Vec<Ended>,
    pub(crate) rescheduled: Vec<Rescheduled>,
    /// Whether the queue has closed.
    pub(crate) last: bool,
}

/// An internal request to the writer, handled before the other work of an iteration.
#[derive(Debug)]
pub(crate) enum Order {
    /// Sets the boundaries for new holds. The sender is dropped once all earlier far messages are
    /// in the far inbox.
    Boundaries(Boundaries, SyncSender<Infallible>),
    /// Reports how many messages of each segment were copied to slot files.
    Materialised(BTreeMap<SegmentSeq, u64>),
    /// Reports that the far levels need no message or completion before this LSN.
    Checkpointed(Lsn),
    /// Selects old segments for compaction, if worthwhile, and from then on sends their completions
    /// to the far levels. With a backlog, any sealed segment qualifies.
    Watch(Jammed, SyncSender<Option<Old>>),
    /// Poisons the store after a disk failure in another thread.
    Fail(String),
    /// Starts a withdrawal at the writer, the first possible owner of a message.
    Withdraw(Withdrawal),
    /// Reports compaction up to this LSN, with the number of unreadable messages per segment.
    Moved(Lsn, BTreeMap<SegmentSeq, u64>),
    /// Takes a snapshot of the log that includes all completions queued earlier.
    Cut(CutFor, SyncSender<Cut>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CutFor {
    /// Listing or counting pending messages.
    Look,
    /// Initializing the topic counts. The writer counts all changes after the snapshot.
    Tally,
}

/// How long the first hold waits for others to share its sync. Producers acknowledged together send
/// again in quick succession; without lingering, the first would always be synced alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Gather {
    /// Stop waiting once this many holds are queued.
    pub(crate) holds: usize,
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
    /// The write or sync error. Never cleared.
    poisoned: Option<String>,
    holds: Holds,
    completes: Vec<Due>,
    orders: Vec<Order>,
    ended: Vec<Ended>,
    rescheduled: Vec<Rescheduled>,
    first_complete: Duration,
    /// Set while the writer sleeps. Waking it costs a system call, so it is notified only when its
    /// wake condition is met.
    writer_sleeps: Option<Sleep>,
    /// When the writer last asked for work.
    came: Duration,
    /// Whether the watchdog has no deadline and sleeps until notified.
    watch_sleeps: bool,
}

/// The wake condition of the sleeping writer.
#[derive(Debug, Clone, Copy)]
struct Sleep {
    /// Wake it when this many holds are queued.
    holds: usize,
    /// Whether its timeout is short enough that a completion need not wake it.
    is_short: bool,
}

impl State {
    /// Wakes an idle watchdog, because there is a new hold to watch.
    fn call_watch(&mut self, bell: &Condvar) {
        if std::mem::take(&mut self.watch_sleeps) {
            bell.notify_one();
        }
    }
}

/// The writer's work queue. One mutex guards all state and is never held during disk I/O.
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

    /// Wakes the writer if it sleeps. Unlocks first, because the writer needs the lock right away.
    fn call_writer(&self, mut state: MutexGuard<'_, State>) {
        let sleeps = state.writer_sleeps.take().is_some();
        drop(state);
        if sleeps {
            self.work.notify_one();
        }
    }

    // === Called by other threads ===

    /// Queues a group of holds.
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

    /// Completes a withdrawn message, and calls `on_durable` after the sync.
    pub(crate) fn end(&self, due: Due, ended: Ended) {
        let mut state = self.lock();
        state.completes.push(due);
        state.ended.push(ended);
        // A caller is waiting, so skip the batching delay.
        state.first_complete = Duration::ZERO;
        self.call_writer(state);
    }

    /// Calls back when all earlier writes and completions are durable.
    pub(crate) fn sync(&self, done: Ended) {
        let mut state = self.lock();
        state.ended.push(done);
        self.call_writer(state);
    }

    pub(crate) fn reschedule(&self, one: Rescheduled) {
        let mut state = self.lock();
        state.rescheduled.push(one);
        self.call_writer(state);
    }

    pub(crate) fn withdraw(&self, withdrawal: Withdrawal) {
        self.order(Order::Withdraw(withdrawal));
    }

    /// Fails if a cancel or reschedule cannot be persisted now.
    pub(crate) fn takes_changes(&self) -> Result<(), HoldError> {
        if let Some(why) = self.poisoned() {
            return Err(HoldError::Poisoned(why));
        }
        if self.lock().phase == Phase::Recovering {
            return Err(HoldError::Recovering);
        }
        Ok(())
    }

    /// Blocks until the writer uses the new `boundaries` or has exited.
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

    /// Asks the writer to poison the store. Only the writer can settle its in-flight holds.
    pub(crate) fn fail(&self, why: &str) {
        self.order(Order::Fail(why.to_owned()));
    }

    /// Selects segments for compaction; see [`WriterCommand::SelectOld`].
    pub(crate) fn watch_old(&self, jammed: Jammed) -> Option<Old> {
        let (tell, told) = std::sync::mpsc::sync_channel(1);
        self.order(Order::Watch(jammed, tell));
        told.recv().ok().flatten()
    }

    pub(crate) fn moved(&self, upto: Lsn, unread: BTreeMap<SegmentSeq, u64>) {
        self.order(Order::Moved(upto, unread));
    }

    /// Takes a snapshot after the queued completions are written. Waits for the writer for up to
    /// `timeout`. Returns `None` if the store is closed or poisoned.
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

    /// Ends the recovery phase, so that queued holds can be written.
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

    /// Rejects new holds; the writer drains the queue and exits. In recovery, rejects queued ones.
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

    /// Returns the write or sync failure that made the store stop accepting holds, if any.
    pub(crate) fn poisoned(&self) -> Option<String> {
        self.lock().poisoned.clone()
    }

    /// Becomes true when the disk fails.
    pub(crate) fn failed(&self) -> watch::Receiver<bool> {
        self.failed.subscribe()
    }

    // === Called by the writer ===

    /// Waits for work. Holds wait according to `linger`, and completions for up to 5 ms. Returns
    /// after `idle_limit` even if there is no work.
    pub(crate) fn take(&self, idle_limit: Option<Duration>, gather: Gather) -> Work {
        let now = self.clock.monotonic();
        let mut state = self.lock();
        // Under load, sleep only briefly, so that completions never have to wake the writer.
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

    /// Dequeues holds, which the writer must add to its batch immediately: a timeout can no longer
    /// reject them. See [`HoldQueue::take`].
    pub(crate) fn take_holds(&self, most: usize, room: u64) -> Option<Vec<QueuedHold>> {
        self.lock().holds.take(most, room)
    }

    /// Registers holds that are about to be written, with their ids.
    pub(crate) fn give_to_disk(&self, taken: impl Iterator<Item = (TimerId, Waiter)>) {
        let mut state = self.lock();
        state.holds.give_to_disk(taken);
        state.call_watch(&self.patience);
    }

    /// Replies to the in-flight holds that have not timed out, and returns their number.
    pub(crate) fn end_holds(&self, outcome: impl Fn(TimerId) -> Outcome) -> u64 {
        let news = self.lock().holds.end(outcome);
        news.tell()
    }

    /// Rejects holds from the front of the queue, and returns their number.
    pub(crate) fn refuse(&self, most: usize, why: &HoldError) -> u64 {
        let news = self.lock().holds.refuse(most, why);
        news.tell()
    }

    /// Rejects all queued and future holds. In-flight holds must already have been finished.
    pub(crate) fn poison(&self, why: &str) {
        let mut state = self.lock();
        state.poisoned = Some(why.to_owned());
        self.failed.send_replace(true);
        let news = state.holds.refuse(usize::MAX, &HoldError::Poisoned(why.to_owned()));
        drop(state);
        news.tell();
    }

    // === Watchdog ===

    /// Times out holds that have waited too long. Returns when the queue closes.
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

    /// While the writer encodes holds, they are neither queued nor in flight.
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
