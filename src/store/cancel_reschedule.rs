//! Takes a message back before its time.
//!
//! ```text
//! cancel ─► writer ─► far levels ─► wheel ─► whoever sends
//!             └◄── ends the message ◄──┴─ the one that has it
//! ```
//!
//! A request follows the way of the message. Each of them owns the messages that it has, looks among
//! those, and passes on what it does not find behind all that it has passed on before: the message
//! cannot slip past, and nobody else can have it when one says that it is taken back. Of what the writer has passed on
//! before it need not be asked.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use tokio::sync::oneshot;

use super::error::HoldError;
use super::handle::Store;
use super::log::record::{self, FORMER_LEN};
use super::message::{Due, Hold, Place, TimerId};
use super::near::order_gate::{Withdrawal, Withdrawn};
use super::query::history::{End, Identity};
use super::query::key_index::NotReady;
use super::query::{Found, LookupError};
use super::queues::to_writer::{CommitQueue, Ended, Rescheduled};
use crate::clock::EpochMs;

/// What became of the wish to cancel a message, or to have it at another time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    /// It will not be sent as it was, after a restart either.
    Done {
        /// See [`Withdrawn::Here`].
        maybe_sent: bool,
    },
    /// It was delivered or cancelled before.
    TooLate,
    /// No such message is known: there never was one, or it has ended long ago.
    Unknown,
}

/// Why nothing was changed, though the message may be pending.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ChangeError {
    /// The index of messages that are due later is being built.
    #[error(transparent)]
    NotReady(#[from] NotReady),
    /// The store cannot make it last. The message may stay away until the next start.
    #[error(transparent)]
    Store(#[from] HoldError),
}

impl From<LookupError> for ChangeError {
    fn from(err: LookupError) -> Self {
        Self::NotReady(err.into())
    }
}

/// The next record of a message, checked against the size limit before the message is withdrawn.
pub(super) struct Rewrite {
    hold: Hold,
    len: u64,
    marked_len: u64,
}

impl Rewrite {
    pub(super) fn new(hold: Hold, limit: u64) -> Result<Self, HoldError> {
        let mut marked = hold.clone();
        marked.set_maybe_sent();
        let marked_len = record::hold_len(&marked)? + FORMER_LEN;
        if marked_len > limit {
            return Err(HoldError::TooLarge { len: marked_len, limit });
        }
        Ok(Self { len: record::hold_len(&hold)? + FORMER_LEN, hold, marked_len })
    }

    /// The record and its length. It remembers an unconfirmed delivery for a later cancel.
    pub(super) fn finish(mut self, maybe_sent: bool) -> (Hold, u64) {
        if maybe_sent {
            self.hold.set_maybe_sent();
        }
        (self.hold, if maybe_sent { self.marked_len } else { self.len })
    }
}

/// Of a request to take a message back.
type Outcome = BoxFuture<'static, Result<Changed, HoldError>>;

impl Store {
    /// Ends a message that is not under way to its broker; waits for the outcome of a try that is.
    ///
    /// # Errors
    ///
    /// See [`ChangeError`]: then it is not known to be cancelled.
    pub async fn cancel(&self, id: TimerId) -> Result<Changed, ChangeError> {
        match self.find(id).await? {
            Some(found) => Ok(self.cancel_found(&found, false).await?),
            None => self.ended_or_unknown(id).await,
        }
    }

    /// As [`Store::cancel`], all messages with this unique key or with it among their keys, `limit` at
    /// most; returns what became of each that was pending.
    ///
    /// # Errors
    ///
    /// As [`Store::cancel`]; some may be cancelled by then.
    pub async fn cancel_key(
        &self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<(TimerId, Changed)>, ChangeError> {
        let mut cancelled = Vec::new();
        for found in self.find_key(topic, key, limit).await? {
            match self.cancel_found(&found, false).await? {
                Changed::TooLate => {}
                outcome => cancelled.push((found.held.id, outcome)),
            }
        }
        Ok(cancelled)
    }

    /// Holds a message for another time that is not under way to its broker; the id stays. Otherwise as
    /// [`Store::cancel`].
    ///
    /// # Errors
    ///
    /// See [`ChangeError`].
    pub async fn reschedule(&self, id: TimerId, due_ms: EpochMs) -> Result<Changed, ChangeError> {
        self.reschedule_with(id, due_ms, false).await
    }

    /// `maybe_sent`: the caller knows that a broker may have the message already.
    pub(crate) async fn reschedule_with(
        &self,
        id: TimerId,
        due_ms: EpochMs,
        maybe_sent: bool,
    ) -> Result<Changed, ChangeError> {
        let Some((lsn, held)) = self.shared.finder.held(id).await? else {
            return self.ended_or_unknown(id).await;
        };
        let (place, topic) = ((held.hold.due_ms, lsn), held.hold.lane.topic.clone());
        let maybe_sent = maybe_sent || held.hold.is_maybe_sent();
        let rewrite = Rewrite::new(Hold { due_ms, ..held.hold }, self.shared.largest_record)?;
        let anew = move |queue: &CommitQueue, due, maybe_sent, ended| {
            let (hold, len) = rewrite.finish(maybe_sent);
            queue.reschedule(Rescheduled { id, due, hold, len, ended });
        };
        Ok(self.take_back((id, place), topic, maybe_sent, anew).await?)
    }

    async fn ended_or_unknown(&self, id: TimerId) -> Result<Changed, ChangeError> {
        Ok(self.ended(id).await?.map_or(Changed::Unknown, |_| Changed::TooLate))
    }

    /// As [`Store::cancel`], for those who have looked for it. The request is on its way when this returns.
    pub(crate) fn cancel_found(&self, found: &Found, maybe_sent: bool) -> Outcome {
        let (history, mut identity) = (Arc::clone(&self.shared.history), Identity::of(&found.held));
        let end = move |queue: &CommitQueue, due, maybe_sent, told: Ended| {
            // Whoever asks again is to be told the same.
            if maybe_sent {
                identity.maybe_sent();
            }
            let ended = move |outcome: Result<(), HoldError>| {
                if outcome.is_ok() {
                    history.note(&identity, End::Cancelled);
                }
                told(outcome);
            };
            queue.end(due, Box::new(ended));
        };
        let hold = &found.held.hold;
        let target = (found.held.id, (hold.due_ms, found.lsn));
        self.take_back(target, hold.lane.topic.clone(), maybe_sent || hold.is_maybe_sent(), end)
    }

    /// Whether a record is waiting for delivery. If not, its message has completed, has a newer
    /// record, or [`Store::is_withdrawn`]. The request is queued when this returns.
    pub(crate) fn is_pending(&self, found: &Found) -> BoxFuture<'static, Result<bool, HoldError>> {
        self.request(|reply| {
            let place = (found.held.hold.due_ms, found.lsn);
            self.route(Withdrawal::probe(place, |is_pending| drop(reply.send(Ok(is_pending)))));
        })
    }

    /// Whether a cancel, reschedule or transfer of the message is in progress.
    pub(crate) fn is_withdrawn(&self, id: TimerId) -> bool {
        self.shared.withdrawn.contains(id)
    }

    /// Returns when all earlier holds and completions are durable, whatever the flush mode.
    pub(crate) async fn sync(&self) -> Result<(), HoldError> {
        self.request(|reply| self.shared.queue.sync(Box::new(|done| drop(reply.send(done))))).await
    }

    pub(super) fn take_back(
        &self,
        (id, place): (TimerId, Place),
        topic: Bytes,
        maybe_sent_earlier: bool,
        then: impl FnOnce(&CommitQueue, Due, bool, Ended) + Send + 'static,
    ) -> Outcome {
        let (queue, withdrawn) =
            (Arc::clone(&self.shared.queue), Arc::clone(&self.shared.withdrawn));
        self.request(|reply| {
            // The change completes even if the caller has given up.
            let found = move |found| match found {
                Withdrawn::Gone => drop(reply.send(Ok(Changed::TooLate))),
                Withdrawn::Here { due, maybe_sent } => {
                    let (maybe_sent, guard) =
                        (maybe_sent || maybe_sent_earlier, withdrawn.insert(id));
                    let ended = Box::new(move |ended: Result<_, _>| {
                        drop(guard);
                        drop(reply.send(ended.map(|()| Changed::Done { maybe_sent })));
                    });
                    then(&queue, due, maybe_sent, ended);
                }
            };
            self.route(Withdrawal::new(place, found).of_topic(topic));
        })
    }

    fn route(&self, wanted: Withdrawal) {
        match self.shared.far.upgrade() {
            // Nobody has to wait for what the writer is at.
            Some(far) if far.knows(wanted.place.1) => far.withdraw(wanted),
            _ => self.shared.queue.withdraw(wanted),
        }
    }

    /// Starts a request to the store's threads, and returns its result as a future.
    fn request<T: Send + 'static>(
        &self,
        start: impl FnOnce(oneshot::Sender<Result<T, HoldError>>),
    ) -> BoxFuture<'static, Result<T, HoldError>> {
        if let Err(why) = self.shared.queue.takes_changes() {
            return ready(Err(why)).boxed();
        }
        let (reply, outcome) = oneshot::channel();
        start(reply);
        let mut ended = self.shared.ended.clone();
        let outcome = async move {
            tokio::select! {
                biased;
                outcome = outcome => outcome.unwrap_or(Err(HoldError::Closed)),
                // Nobody is left to answer.
                _ = ended.wait_for(|ended| *ended) => Err(HoldError::Closed),
            }
        };
        outcome.boxed()
    }
}
