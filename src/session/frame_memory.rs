//! The memory for frames that exceed a read buffer, shared fairly between topics.
//!
//! A frame reserves its whole length before it is received, so partly received frames cannot
//! deadlock. It may do so if its [`Share`] then has no more memory than remains free. One topic
//! therefore gets at most half, and any number of them leave room for smaller frames.
//! A quiet topic's hold that finds no room may use a small allowance, and otherwise waits in front.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::topic_demand::TopicDemand;

/// With this many, a frame of the maximum size fits beside a flood on another topic.
const CAPACITY_IN_FRAMES: usize = 8;
/// Longer frames have a share of their own, so that a topic's shorter ones do not queue behind them.
const MAX_SHORT_BYTES: usize = 1 << 20;
/// The index in [`State::used`] of the allowance for quiet topics.
const ALLOWANCE: usize = 3;

/// Each kind may use three quarters of the memory, so that it cannot stop the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum FrameKind {
    /// A send that is to be held. Only this kind may be rejected.
    Hold,
    /// A one-way send that is to be held.
    OneWay,
    /// Any other frame, which may turn out to be relayed.
    Other,
}

/// The frames that wait in one queue, and whose memory is counted together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Share {
    topic_hash: u64,
    kind: FrameKind,
    is_long: bool,
    uses_allowance: bool,
}

#[derive(Debug)]
pub(super) struct FrameMemory(Mutex<State>);

#[derive(Debug)]
struct State {
    capacity: usize,
    /// Indexed by [`Share::pool`].
    used: [usize; 4],
    /// The part of the memory of holds that slow links use.
    slow_bytes: usize,
    shares: HashMap<Share, Usage>,
    /// No queue is empty.
    queues: HashMap<Share, BTreeMap<Turn, Waiter>>,
    /// Of holds.
    demand: TopicDemand,
    next_id: u64,
}

#[derive(Debug, Default, Clone, Copy)]
struct Usage {
    bytes: usize,
    /// The frames that have their whole length reserved.
    whole_frames: usize,
}

/// Of the waiting frames that fit, the one with the lowest turn is served first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    priority: Priority,
    id: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The frame already has some memory.
    Resuming,
    Quiet,
    Normal,
}

#[derive(Debug)]
struct Waiter {
    bytes: usize,
    granted: oneshot::Sender<()>,
}

/// One frame's memory, released on drop.
#[derive(Debug)]
pub(super) struct FramePermit {
    memory: Arc<FrameMemory>,
    share: Share,
    turn: Turn,
    len: usize,
    /// The part of `len` that is not reserved.
    missing: usize,
    is_slow_hold: bool,
}

impl Share {
    /// The index of the memory that it uses: that of its kind, or the allowance.
    fn pool(self) -> usize {
        if self.uses_allowance { ALLOWANCE } else { self.kind as usize }
    }
}

impl FrameMemory {
    pub(super) fn new(max_frame_bytes: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            capacity: CAPACITY_IN_FRAMES * max_frame_bytes,
            used: [0; 4],
            slow_bytes: 0,
            shares: HashMap::new(),
            queues: HashMap::new(),
            demand: TopicDemand::new(Instant::now()),
            next_id: 0,
        })))
    }

    /// Waits for the frame's turn, and reserves its length.
    pub(super) async fn take(
        self: &Arc<Self>,
        topic: &[u8],
        kind: FrameKind,
        len: usize,
    ) -> FramePermit {
        let (share, turn) = self.0.lock().assign(xxh3_64(topic), kind, len);
        let memory = Arc::clone(self);
        let mut permit =
            FramePermit { memory, share, turn, len, missing: len, is_slow_hold: false };
        permit.restore().await;
        permit
    }

    /// Whether the memory of holds is mostly in use because of slow links, and not of the store.
    pub(super) fn is_held_by_slow_links(&self) -> bool {
        let state = self.0.lock();
        2 * state.slow_bytes > state.used[FrameKind::Hold as usize]
    }

    /// The reserved bytes, and the number of waiting frames.
    #[cfg(test)]
    pub(super) fn load(&self) -> (usize, usize) {
        let state = self.0.lock();
        (state.used.iter().sum(), state.queues.values().map(BTreeMap::len).sum())
    }
}

impl FramePermit {
    pub(super) fn kind(&self) -> FrameKind {
        self.share.kind
    }

    pub(super) fn record_slow_link(&mut self) {
        if self.share.pool() == FrameKind::Hold as usize && !self.is_slow_hold {
            self.is_slow_hold = true;
            self.memory.0.lock().slow_bytes += self.len;
        }
    }

    /// Whether a frame waits whose share has no more memory than this one's.
    pub(super) fn is_needed(&self) -> bool {
        let state = self.memory.0.lock();
        let own_bytes = state.usage(self.share).bytes;
        state.candidates().any(|(share, _, bytes)| {
            let is_affected = share.pool() == self.share.pool()
                || !state.is_fair(share, bytes, state.free_in_total());
            is_affected && state.usage(share).bytes <= own_bytes
        })
    }

    /// Keeps only the `received` bytes until [`Self::restore`] is called.
    pub(super) fn shrink_to(&mut self, received: usize) {
        assert!(0 < received && received < self.len, "the frame is not partly received");
        if self.missing == 0 {
            self.missing = self.len - received;
            self.turn.priority = Priority::Resuming;
            let mut state = self.memory.0.lock();
            state.release(self.share, Usage { bytes: self.missing, whole_frames: 1 });
        }
    }

    /// Waits until the whole length is reserved. If this is cancelled, the permit must be dropped.
    pub(super) async fn restore(&mut self) {
        let bytes = std::mem::take(&mut self.missing);
        if bytes == 0 {
            return;
        }
        let (granted, mut grant) = oneshot::channel();
        self.memory.0.lock().enqueue(self.share, self.turn, Waiter { bytes, granted });
        // Awaiting could yield although the memory is reserved.
        if grant.try_recv().is_err() {
            assert!(grant.await.is_ok(), "only its permit removes a waiter");
        }
    }
}

impl Drop for FramePermit {
    fn drop(&mut self) {
        let mut state = self.memory.0.lock();
        if self.is_slow_hold {
            state.slow_bytes -= self.len;
        }
        let missing = state.dequeue(self.share, self.turn).map_or(self.missing, |it| it.bytes);
        let usage = Usage { bytes: self.len - missing, whole_frames: usize::from(missing == 0) };
        state.release(self.share, usage);
    }
}

impl State {
    /// Chooses the share and the turn of a new frame.
    fn assign(&mut self, topic_hash: u64, kind: FrameKind, len: usize) -> (Share, Turn) {
        self.next_id += 1;
        let id = self.next_id;
        let share =
            Share { topic_hash, kind, is_long: len > MAX_SHORT_BYTES, uses_allowance: false };
        if kind == FrameKind::Hold {
            self.demand.record(topic_hash, len, Instant::now());
        }
        if kind != FrameKind::Hold || !self.demand.is_quiet(topic_hash) {
            return (share, Turn { priority: Priority::Normal, id });
        }
        let (allowance, priority) = (Share { uses_allowance: true, ..share }, Priority::Quiet);
        let uses_allowance =
            !self.fits(share, priority, len) && self.fits(allowance, priority, len);
        (Share { uses_allowance, ..share }, Turn { priority, id })
    }

    fn usage(&self, share: Share) -> Usage {
        self.shares.get(&share).copied().unwrap_or_default()
    }

    fn free_in_total(&self) -> usize {
        self.capacity - self.used.iter().sum::<usize>()
    }

    fn is_fair(&self, share: Share, bytes: usize, free: usize) -> bool {
        self.usage(share).bytes + 2 * bytes <= free
    }

    fn fits(&self, share: Share, priority: Priority, bytes: usize) -> bool {
        let eighths = if share.uses_allowance { 1 } else { 6 };
        let free = self.free_in_total().min(self.capacity / 8 * eighths - self.used[share.pool()]);
        // Of the frames that have shrunk, the last to have been whole always fits again in the end.
        let must_proceed = priority == Priority::Resuming && self.usage(share).whole_frames == 0;
        bytes <= free && (must_proceed || self.is_fair(share, bytes, free))
    }

    /// The waiting frames that may be next, with the bytes that they need: the first of each share,
    /// and those that resume.
    fn candidates(&self) -> impl Iterator<Item = (Share, Turn, usize)> {
        self.queues.iter().flat_map(|(share, queue)| {
            let waiters = queue.iter().enumerate();
            waiters
                .take_while(|(at, (turn, _))| *at == 0 || turn.priority == Priority::Resuming)
                .map(move |(_, (turn, waiter))| (*share, *turn, waiter.bytes))
        })
    }

    fn enqueue(&mut self, share: Share, turn: Turn, waiter: Waiter) {
        self.queues.entry(share).or_default().insert(turn, waiter);
        self.grant();
    }

    fn dequeue(&mut self, share: Share, turn: Turn) -> Option<Waiter> {
        let queue = self.queues.get_mut(&share)?;
        let waiter = queue.remove(&turn);
        if queue.is_empty() {
            self.queues.remove(&share);
        }
        waiter
    }

    fn release(&mut self, share: Share, released: Usage) {
        self.used[share.pool()] -= released.bytes;
        let usage = self.shares.entry(share).or_default();
        usage.bytes -= released.bytes;
        usage.whole_frames -= released.whole_frames;
        if usage.bytes == 0 {
            self.shares.remove(&share);
        }
        self.grant();
    }

    fn next_to_grant(&self) -> Option<(Share, Turn, usize)> {
        self.candidates()
            .filter(|(share, turn, bytes)| self.fits(*share, turn.priority, *bytes))
            .min_by_key(|(_, turn, _)| *turn)
    }

    /// Serves the waiting frames that fit.
    fn grant(&mut self) {
        while let Some((share, turn, _)) = self.next_to_grant()
            && let Some(waiter) = self.dequeue(share, turn)
        {
            self.used[share.pool()] += waiter.bytes;
            let usage = self.shares.entry(share).or_default();
            usage.bytes += waiter.bytes;
            usage.whole_frames += 1;
            // Without a receiver, the permit is about to be dropped, which releases the memory.
            waiter.granted.send(()).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::FrameKind::{Hold, OneWay, Other};
    use super::*;

    const MIB: usize = 1 << 20;

    fn try_take(
        memory: &Arc<FrameMemory>,
        topic: usize,
        kind: FrameKind,
        len: usize,
    ) -> Option<FramePermit> {
        memory.take(&topic.to_be_bytes(), kind, len).now_or_never()
    }

    /// Offers 60 frames of 4 MiB, spread over the `topics`.
    fn flood(memory: &Arc<FrameMemory>, topics: usize, kind: FrameKind) -> Vec<FramePermit> {
        (0..60).filter_map(|it| try_take(memory, it % topics, kind, 4 * MIB)).collect()
    }

    #[test]
    fn a_flood_leaves_room_for_other_topics_and_kinds() {
        for (topics, admitted, largest_other) in [(1, 12, 16), (5, 20, 8), (60, 23, 2)] {
            for (kind, other_kind) in [(Hold, Other), (OneWay, Hold), (Other, Hold)] {
                let memory = FrameMemory::new(16 * MIB);
                let permits = flood(&memory, topics, kind);
                assert_eq!(permits.len(), admitted);
                assert!(try_take(&memory, 99, kind, largest_other * MIB).is_some());
                assert!(try_take(&memory, 0, kind, MIB).is_some());
                assert!(try_take(&memory, 0, other_kind, 16 * MIB).is_some());
                drop(permits);
                assert_eq!(memory.load(), (0, 0));
                assert!(memory.0.lock().shares.is_empty());
            }
        }
    }

    #[test]
    fn quiet_topics_use_the_allowance_and_then_wait_in_front() {
        let memory = FrameMemory::new(16 * MIB);
        (0..3).for_each(|_| drop(flood(&memory, 60, Hold)));
        let mut permits = flood(&memory, 60, Hold);
        let quiet = Vec::from_iter((90..99).filter_map(|it| try_take(&memory, it, Hold, 4 * MIB)));
        assert_eq!((permits.len(), quiet.len()), (23, 3));
        assert!(try_take(&memory, 0, Hold, MIB).is_some());
        assert!(try_take(&memory, 0, Other, 8 * MIB).is_some());

        let topics = [59usize, 99].map(usize::to_be_bytes);
        let mut waiting = topics.each_ref().map(|it| Box::pin(memory.take(it, Hold, 4 * MIB)));
        assert!(waiting.iter_mut().all(|it| it.as_mut().now_or_never().is_none()));
        permits.pop();
        let granted = waiting.each_mut().map(|it| it.as_mut().now_or_never());
        assert_eq!(granted.map(|it| it.is_some()), [false, true]);
    }

    #[test]
    fn a_frame_is_not_overtaken_within_its_share() {
        let memory = FrameMemory::new(16 * MIB);
        let mut permits = flood(&memory, 1, OneWay);
        let topic = 0usize.to_be_bytes();
        let mut first = Box::pin(memory.take(&topic, OneWay, 8 * MIB));
        assert!(first.as_mut().now_or_never().is_none());
        permits.pop();
        let mut second = Box::pin(memory.take(&topic, OneWay, 2 * MIB));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }

    #[test]
    fn a_flood_does_not_need_the_memory_of_a_smaller_share() {
        let memory = FrameMemory::new(16 * MIB);
        let quiet = try_take(&memory, 99, Hold, 4 * MIB).unwrap();
        let permits = flood(&memory, 1, Hold);
        assert!(!permits[0].is_needed());
        let topic = 0usize.to_be_bytes();
        let mut waiting = Box::pin(memory.take(&topic, Hold, 4 * MIB));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!((permits[0].is_needed(), quiet.is_needed()), (true, false));
    }

    #[test]
    fn frames_that_have_shrunk_can_all_finish() {
        for topics in [1, 7, 1_000] {
            let memory = FrameMemory::new(16 * MIB);
            let mut shrunk = Vec::new();
            while let Some(mut permit) = try_take(&memory, shrunk.len() % topics, Other, 4 * MIB) {
                permit.shrink_to(MIB / 2);
                shrunk.push(permit);
            }
            assert!(shrunk.len() > 80, "{}", shrunk.len());
            let finish = |mut permit: FramePermit| async move { permit.restore().await };
            let mut frames = Vec::from_iter(shrunk.into_iter().map(|it| Box::pin(finish(it))));
            while !frames.is_empty() {
                let before = frames.len();
                frames.retain_mut(|it| it.as_mut().now_or_never().is_none());
                assert!(frames.len() < before, "{before} frames wait for each other");
            }
            assert_eq!(memory.load(), (0, 0));
        }
    }
}
