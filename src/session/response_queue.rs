//! Queues the proxy's own responses to one client, from the store's threads to the session.
//!
//! Permits bound the queue: a frame takes one before it is decoded, and releases it once its
//! response is written. An empty queue has no buffer allocated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::intercept::hold::Pending;
use crate::store::{HoldError, Outcome, Tell};
use crate::util::budget::Spent;

/// The limit per connection. When it is reached, reading stops until responses are written.
pub(super) const MAX_OWED: usize = 4096;

/// Responses waiting to be written.
#[derive(Debug)]
pub(super) struct Outbox {
    answers: Mutex<Vec<Owed>>,
    any: AtomicBool,
    drained: AtomicBool,
    bell: Notify,
    permits: Arc<Semaphore>,
}

/// A response and its permit, which is released on drop.
#[derive(Debug)]
pub(super) struct Owed {
    pub(super) answer: Answer,
    _permit: Permit,
}

/// The content of a queued response.
#[derive(Debug)]
pub(super) enum Answer {
    /// The outcome of holding one message.
    Held { pending: Pending, outcome: Outcome },
    /// The outcomes of holding a batch.
    AllHeld { pending: Pending, outcomes: Vec<Outcome> },
    /// A complete frame. The permit limits how many large lookup results are in memory.
    Frame { frame: Bytes, _lookup: Option<OwnedSemaphorePermit> },
}

/// Capacity for one response in the queue.
#[derive(Debug)]
pub(super) struct Permit {
    _permit: Option<OwnedSemaphorePermit>,
}

/// What decoding a frame reserves: its bytes in the memory budget, and a permit for its response.
pub(super) struct Reservation {
    pub(super) spent: Spent,
    pub(super) permit: Permit,
}

impl Outbox {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            answers: Mutex::default(),
            any: AtomicBool::new(false),
            drained: AtomicBool::new(false),
            bell: Notify::new(),
            permits: Arc::new(Semaphore::new(MAX_OWED)),
        })
    }

    /// Waits until fewer than [`MAX_PENDING_RESPONSES`] responses are outstanding.
    pub(super) async fn permit(&self) -> Permit {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        // The semaphore is never closed.
        Permit { _permit: permit.ok() }
    }

    /// Queues a response. May be called from any thread.
    pub(super) fn push(&self, answer: Answer, permit: Permit) {
        let owed = Owed { answer, _permit: permit };
        let mut answers = self.answers.lock();
        answers.push(owed);
        let first = answers.len() == 1;
        drop(answers);
        if first {
            self.any.store(true, Ordering::Release);
            self.bell.notify_one();
        }
    }

    /// A callback that queues the response to a hold. If it is dropped without being called, it
    /// reports that the store is closed, so every request gets exactly one response. The memory
    /// budget stays reserved until then.
    pub(super) fn receipt(
        self: &Arc<Self>,
        pending: Pending,
        permit: Permit,
        spent: Spent,
    ) -> Tell {
        let mut ticket =
            Ticket { outbox: Arc::clone(self), owed: Some((pending, permit)), _spent: spent };
        Box::new(move |outcome| ticket.settle(outcome))
    }

    /// Like [`Self::hold_callback`], for a batch of `count` holds with a single response.
    pub(super) fn receipts(
        self: &Arc<Self>,
        pending: Pending,
        permit: Permit,
        spent: Spent,
        count: usize,
    ) -> Vec<Tell> {
        let outcomes = vec![Outcome::Refused(HoldError::Closed); count];
        let joint = Arc::new(Joint {
            outbox: Arc::clone(self),
            owed: Some((pending, permit)),
            outcomes: Mutex::new(outcomes),
            _spent: spent,
        });
        let receipt = |at| -> Tell {
            let joint = Arc::clone(&joint);
            Box::new(move |outcome| joint.note(at, outcome))
        };
        (0..count).map(receipt).collect()
    }

    /// Removes and returns all queued responses.
    pub(super) fn take(&self) -> Vec<Owed> {
        self.any.store(false, Ordering::Release);
        let mut answers = self.answers.lock();
        std::mem::take(&mut *answers)
    }

    /// A lock-free hint that responses are queued.
    pub(super) fn any(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    /// Waits until a response is queued or [`Self::drain`] is called.
    pub(super) async fn rung(&self) {
        self.bell.notified().await;
    }

    /// Signals that reading has stopped, so no further requests will arrive.
    pub(super) fn drain(&self) {
        self.drained.store(true, Ordering::Release);
        self.bell.notify_one();
    }

    /// Whether [`Self::drain`] was called and every response has been written.
    pub(super) fn is_drained(&self) -> bool {
        self.drained.load(Ordering::Acquire) && self.permits.available_permits() == MAX_OWED
    }
}

struct Ticket {
    outbox: Arc<Outbox>,
    owed: Option<(Pending, Permit)>,
    _spent: Spent,
}

impl Ticket {
    fn settle(&mut self, outcome: Outcome) {
        if let Some((pending, permit)) = self.owed.take() {
            self.outbox.push(Answer::Held { pending, outcome }, permit);
        }
    }
}

/// Collects a batch's outcomes, and queues its response when the last callback is dropped.
struct Joint {
    outbox: Arc<Outbox>,
    owed: Option<(Pending, Permit)>,
    outcomes: Mutex<Vec<Outcome>>,
    _spent: Spent,
}

impl Joint {
    fn note(&self, at: usize, outcome: Outcome) {
        let mut outcomes = self.outcomes.lock();
        if let Some(place) = outcomes.get_mut(at) {
            *place = outcome;
        }
    }
}

impl Drop for Joint {
    fn drop(&mut self) {
        let outcomes = self.outcomes.get_mut();
        let outcomes = std::mem::take(outcomes);
        if let Some((pending, permit)) = self.owed.take() {
            self.outbox.push(Answer::AllHeld { pending, outcomes }, permit);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.settle(Outcome::Refused(HoldError::Closed));
    }
}
