//! Messages that are withdrawn from delivery for a transfer to another proxy.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::cancel_reschedule::Rewrite;
use super::completion::Completion;
use super::error::HoldError;
use super::handle::Store;
use super::message::{Due, Held, Lsn};
use super::queues::to_writer::{CommitQueue, DurableCallback, QueuedReschedule};
use super::removal::Removal;
use super::withdrawn::WithdrawnGuard;

/// A message that is not delivered until it is put back or the store is reopened. Dropping it does
/// not put it back, because another proxy may have it by then.
#[must_use]
pub(crate) struct WithdrawnMessage {
    held: Held,
    due: Due,
    /// The length of the record that puts it back.
    len: u64,
    marked_len: u64,
    guard: WithdrawnGuard,
    queue: Arc<CommitQueue>,
    removal: Removal,
}

impl Store {
    /// Waits for the result of a delivery in flight. `None`: the message has completed, or another
    /// request is changing it. `maybe_sent`: a broker may have it already.
    pub(crate) async fn withdraw_for_transfer(
        &self,
        lsn: Lsn,
        held: Held,
        maybe_sent: bool,
    ) -> Result<Option<WithdrawnMessage>, HoldError> {
        let (id, topic, position) =
            (held.id, held.hold.lane.topic.clone(), (held.hold.due_ms, lsn));
        let (queue, removal) = (Arc::clone(&self.shared.queue), self.removal(&held, lsn));
        let rewrite = Rewrite::new(held.hold, self.shared.max_record_bytes)?;
        let marked_len = rewrite.marked_len;
        let (sender, mut receiver) = oneshot::channel();
        let withdrawn = Arc::clone(&self.shared.withdrawn);
        let then = move |_: &CommitQueue, due, maybe_sent, done: DurableCallback| {
            let ((hold, len), guard) = (rewrite.finish(maybe_sent), withdrawn.insert(id, lsn));
            let message = WithdrawnMessage {
                held: Held { id, hold },
                due,
                len,
                marked_len,
                guard,
                queue,
                removal,
            };
            sender.send(message).unwrap_or_else(WithdrawnMessage::put_back);
            done(Ok(()));
        };
        self.withdraw_then((id, position), topic, maybe_sent, then).await?;
        Ok(receiver.try_recv().ok())
    }

    /// Writes the history entry of [`WithdrawnMessage::transferred_to`] again.
    pub(crate) fn record_transfer(&self, held: &Held, proxy: &str) {
        let mut identity = self.shared.history.identity_of(held);
        identity.set_new_owner(proxy);
        self.shared.history.record(&identity, Completion::Transferred);
    }
}

impl WithdrawnMessage {
    pub(crate) fn held(&self) -> &Held {
        &self.held
    }

    /// Completes the message here. It is durable once [`Store::is_withdrawn`] is false.
    pub(crate) fn transferred_to(self, proxy: &str) {
        let Self { removal, due, guard, .. } = self;
        removal.transfer(due, proxy, Box::new(move |_| drop(guard)));
    }

    /// For a message of which a copy may be delivered elsewhere.
    pub(crate) fn put_back_as_maybe_sent(mut self) {
        self.held.hold.set_maybe_sent();
        self.len = self.marked_len;
        self.put_back();
    }

    pub(crate) fn put_back(self) {
        let Self { held: Held { id, hold }, due, len, guard, queue, .. } = self;
        let maybe_sent = hold.is_maybe_sent();
        queue.reschedule(QueuedReschedule {
            id,
            due,
            hold,
            len,
            on_durable: Box::new(move |result| guard.release(result.is_ok(), maybe_sent)),
        });
    }
}
