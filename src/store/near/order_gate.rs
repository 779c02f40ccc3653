//! Notices from the store to the dispatcher, and the gate that preserves order within a lane.

use std::collections::HashMap;
use std::fmt;

use bytes::Bytes;

use crate::clock::EpochMs;
use crate::store::message::{Due, LaneKey, Lsn, Place};

/// A notice from the store to the dispatcher. Notices must be processed in order.
#[derive(Debug)]
pub enum Notice {
    /// These messages are due. They are sorted by (due, LSN) among the messages in memory.
    Due(Vec<Due>),
    /// Every message due before this time has been announced or is behind a stop of its lane.
    Horizon(EpochMs),
    /// The lane's messages from this position on wait on disk for memory. `None` clears the stop.
    Stop(LaneKey, Option<Place>),
    /// Memory is low: the dispatcher should return part of its backlog to disk.
    Shed(SpillRequest),
    /// A withdrawal for a message that no earlier stage owns.
    Withdraw(Withdrawal),
}

/// Asks the dispatcher to return overdue messages to the store, to free memory.
pub struct SpillRequest {
    /// How many of its earliest messages each lane keeps.
    pub keep: usize,
    before: Lsn,
    reply: Box<dyn FnOnce(Vec<Due>) + Send>,
}

impl SpillRequest {
    /// Creates a request. Messages with an LSN below `before` have a copy in slot files. `reply`
    /// receives the returned messages and must not block.
    pub fn new(keep: usize, before: Lsn, reply: impl FnOnce(Vec<Due>) + Send + 'static) -> Self {
        Self { keep, before, reply: Box::new(reply) }
    }

    /// Whether the message may be spilled, because it can be reloaded from a slot file.
    pub fn takes(&self, due: &Due) -> bool {
        due.lsn < self.before || !due.home.is_log()
    }

    /// Returns the messages to the store. A lane must not deliver past its first returned message
    /// until a [`Notice::Stop`] allows it.
    pub fn give(self, dues: Vec<Due>) {
        (self.reply)(dues);
    }
}

impl fmt::Debug for SpillRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpillRequest").field("keep", &self.keep).finish_non_exhaustive()
    }
}

/// Keeps lanes in order while some of their messages are not in memory. Only ordered lanes wait for
/// the horizon, so that a stalled disk does not block the others.
#[derive(Debug)]
pub struct OrderGate {
    horizon: EpochMs,
    lanes: HashMap<LaneKey, Place>,
}

impl Default for OrderGate {
    fn default() -> Self {
        Self { horizon: EpochMs::MAX, lanes: HashMap::new() }
    }
}

impl OrderGate {
    /// Applies a [`Notice::Horizon`].
    pub fn set_horizon(&mut self, horizon: EpochMs) {
        self.horizon = horizon;
    }

    /// Applies a [`Notice::Stop`].
    pub fn set(&mut self, lane: LaneKey, from: Option<Place>) {
        match from {
            Some(from) => drop(self.lanes.insert(lane, from)),
            None => drop(self.lanes.remove(&lane)),
        }
    }

    /// Like [`OrderGate::set`], but keeps an existing earlier stop.
    pub fn lower(&mut self, lane: &LaneKey, from: Place) {
        let stop = self.lanes.entry(lane.clone()).or_insert(from);
        *stop = from.min(*stop);
    }

    /// Returns the first position that the lane must not deliver yet.
    pub fn of(&self, lane: &LaneKey) -> Place {
        let horizon = (if lane.ordered { self.horizon } else { EpochMs::MAX }, Lsn(0));
        self.lanes.get(lane).map_or(horizon, |own| horizon.min(*own))
    }
}

/// A request to take a message from its current owner, to cancel, reschedule or transfer it.
pub struct Withdrawal {
    /// The due time and LSN that identify the message.
    pub place: Place,
    /// The message's topic, for the per-topic counts.
    pub(crate) topic: Bytes,
    /// For a probe: a message that a broker may have does not count as pending.
    pub(crate) requires_unsent: bool,
    reply: WithdrawalReply,
}

enum WithdrawalReply {
    Withdraw(Box<dyn FnOnce(Withdrawn) + Send>),
    /// The owner keeps the message and reports that it is pending.
    Probe(Box<dyn FnOnce(bool) + Send>),
}

/// The result of a [`Withdrawal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withdrawn {
    /// The message was withdrawn, and the requester now owns it.
    Here {
        /// The message.
        due: Due,
        /// Whether a broker may already have it, because a delivery attempt got no response.
        maybe_sent: bool,
    },
    /// The message has already completed.
    Gone,
}

impl Withdrawal {
    /// Creates a request. `reply` receives the result and must not block.
    pub fn new(place: Place, reply: impl FnOnce(Withdrawn) + Send + 'static) -> Self {
        Self::with_reply(place, WithdrawalReply::Withdraw(Box::new(reply)))
    }

    /// Takes the same path as a withdrawal, but only finds out whether the message is pending.
    pub(crate) fn probe(place: Place, is_pending: impl FnOnce(bool) + Send + 'static) -> Self {
        Self::with_reply(place, WithdrawalReply::Probe(Box::new(is_pending)))
    }

    fn with_reply(place: Place, reply: WithdrawalReply) -> Self {
        Self { place, topic: Bytes::new(), requires_unsent: false, reply }
    }

    pub(crate) fn only_unsent(self) -> Self {
        Self { requires_unsent: true, ..self }
    }

    pub(crate) fn is_probe(&self) -> bool {
        matches!(self.reply, WithdrawalReply::Probe(_))
    }

    /// Replies to a probe.
    pub(crate) fn reply_to_probe(self, is_pending: bool) {
        if let WithdrawalReply::Probe(reply) = self.reply {
            reply(is_pending);
        }
    }

    pub(crate) fn with_topic(self, topic: Bytes) -> Self {
        Self { topic, ..self }
    }

    /// Replies to the request.
    pub fn answer(self, result: Withdrawn) {
        match self.reply {
            WithdrawalReply::Withdraw(reply) => reply(result),
            WithdrawalReply::Probe(reply) => reply(result != Withdrawn::Gone),
        }
    }
}

impl fmt::Debug for Withdrawal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Withdrawal").field("place", &self.place).finish_non_exhaustive()
    }
}
