//! What the store tells of messages that are due, and which of them have to wait all the same.

use std::collections::HashMap;
use std::fmt;

use bytes::Bytes;

use crate::clock::EpochMs;
use crate::store::message::{Due, LaneKey, Lsn, Place};

/// What the store tells whoever sends its messages, in this order.
#[derive(Debug)]
pub enum Notice {
    /// They may leave. In order of (due, LSN), among all that are in memory.
    Due(Vec<Due>),
    /// All that is due before this has been told, or waits behind a stop of its lane.
    Horizon(EpochMs),
    /// What the lane has from there on waits on disk for room in memory. `None`: not any more.
    Stop(LaneKey, Option<Place>),
    /// Memory is short: wait for some of them on disk.
    Shed(Shed),
    /// A message is wanted back that nobody has had so far.
    Withdraw(Withdrawal),
}

/// Asks for messages back that wait for their broker.
pub struct Shed {
    /// Messages that each lane keeps, the first ones.
    pub keep: usize,
    before: Lsn,
    back: Box<dyn FnOnce(Vec<Due>) + Send>,
}

impl Shed {
    /// Files have what stood in the log before `before`. What is given back goes to `back`, which must
    /// not block.
    pub fn new(keep: usize, before: Lsn, back: impl FnOnce(Vec<Due>) + Send + 'static) -> Self {
        Self { keep, before, back: Box::new(back) }
    }

    /// Whether a file has it to come back from.
    pub fn takes(&self, due: &Due) -> bool {
        due.lsn < self.before || !due.home.is_log()
    }

    /// Gives them back. Nothing behind the first of a lane may leave from now on, until a
    /// [`Notice::Stop`] says otherwise.
    pub fn give(self, dues: Vec<Due>) {
        (self.back)(dues);
    }
}

impl fmt::Debug for Shed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shed").field("keep", &self.keep).finish_non_exhaustive()
    }
}

/// Keeps lanes in order while some of their messages are not in memory. That these are being taken in is
/// waited for in ordered lanes only: a disk that hangs must not hold up the others.
#[derive(Debug)]
pub struct Stops {
    horizon: EpochMs,
    lanes: HashMap<LaneKey, Place>,
}

impl Default for Stops {
    fn default() -> Self {
        Self { horizon: EpochMs::MAX, lanes: HashMap::new() }
    }
}

impl Stops {
    /// See [`Notice::Horizon`].
    pub fn set_horizon(&mut self, horizon: EpochMs) {
        self.horizon = horizon;
    }

    /// See [`Notice::Stop`].
    pub fn set(&mut self, lane: LaneKey, from: Option<Place>) {
        match from {
            Some(from) => drop(self.lanes.insert(lane, from)),
            None => drop(self.lanes.remove(&lane)),
        }
    }

    /// As [`Stops::set`], unless the lane stops earlier.
    pub fn lower(&mut self, lane: &LaneKey, from: Place) {
        let stop = self.lanes.entry(lane.clone()).or_insert(from);
        *stop = from.min(*stop);
    }

    /// The first place of a lane from which on nothing may leave.
    pub fn of(&self, lane: &LaneKey) -> Place {
        let all = (if lane.ordered { self.horizon } else { EpochMs::MAX }, Lsn(0));
        self.lanes.get(lane).map_or(all, |own| all.min(*own))
    }
}

/// A message is wanted back.
pub struct Withdrawal {
    /// By which it is known: due time and LSN.
    pub place: Place,
    /// Of the message, for the counts.
    pub(crate) topic: Bytes,
    reply: Reply,
}

enum Reply {
    Withdraw(Box<dyn FnOnce(Withdrawn) + Send>),
    /// The owner keeps the message and reports that it is pending.
    Probe(Box<dyn FnOnce(bool) + Send>),
}

/// What became of a [`Withdrawal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withdrawn {
    /// Nobody has it any more but the one who asked.
    Here {
        /// The message.
        due: Due,
        /// Whether a broker may have it all the same: it did not answer when it was sent the message.
        maybe_sent: bool,
    },
    /// It has ended before.
    Gone,
}

impl Withdrawal {
    /// `found` must not block.
    pub fn new(place: Place, found: impl FnOnce(Withdrawn) + Send + 'static) -> Self {
        Self { place, topic: Bytes::new(), reply: Reply::Withdraw(Box::new(found)) }
    }

    /// Takes the same path as a withdrawal, but only finds out whether the message is pending.
    pub(crate) fn probe(place: Place, is_pending: impl FnOnce(bool) + Send + 'static) -> Self {
        Self { place, topic: Bytes::new(), reply: Reply::Probe(Box::new(is_pending)) }
    }

    pub(crate) fn is_probe(&self) -> bool {
        matches!(self.reply, Reply::Probe(_))
    }

    /// Ends a probe.
    pub(crate) fn report(self, is_pending: bool) {
        if let Reply::Probe(reply) = self.reply {
            reply(is_pending);
        }
    }

    pub(crate) fn of_topic(self, topic: Bytes) -> Self {
        Self { topic, ..self }
    }

    /// Ends the request.
    pub fn answer(self, found: Withdrawn) {
        match self.reply {
            Reply::Withdraw(reply) => reply(found),
            Reply::Probe(reply) => reply(found != Withdrawn::Gone),
        }
    }
}

impl fmt::Debug for Withdrawal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Withdrawal").field("place", &self.place).finish_non_exhaustive()
    }
}
