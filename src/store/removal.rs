//! Completes a withdrawn message: first in the journal, then on disk, then in the history. This is
//! the only way to do so, which gives every such message a cancel record.

use std::sync::Arc;

use super::cancel_record::{CancelCause, CancelRecord};
use super::completion::Completion;
use super::error::HoldError;
use super::handle::Store;
use super::message::{Due, Held, LaneKey, Lsn};
use super::message_key::{KeyFields, MessageKey};
use super::query::history::{History, HistoryRecord, Identity};
use super::queues::to_writer::{CommitQueue, QueuedCancel};
use super::replication::{Replicated, Replicator};

pub(super) struct Removal {
    identity: Identity,
    /// Their cause is set when they are written.
    cancels: Vec<CancelRecord>,
    transaction: Option<CancelRecord>,
    queue: Arc<CommitQueue>,
    history: Arc<History>,
    journal: Option<(Arc<dyn Replicator>, LaneKey)>,
}

impl Store {
    /// Prepares the removal of the message whose record is at `lsn`.
    pub(super) fn removal(&self, held: &Held, lsn: Lsn) -> Removal {
        let shared = &self.shared;
        let hold = &held.hold;
        let message = KeyFields::of(held.id, hold);
        let place = (hold.due_ms, lsn);
        let cancels = CancelRecord::all_of(message, place, &hold.lane.broker, CancelCause::Unknown);
        let now_ms = shared.history.now_ms();
        Removal {
            identity: Identity::of(held),
            cancels: cancels.collect(),
            transaction: CancelRecord::of_transaction(message, &hold.lane.broker, now_ms),
            queue: Arc::clone(&shared.queue),
            history: Arc::clone(&shared.history),
            journal: shared.replicator.clone().map(|it| (it, hold.lane.clone())),
        }
    }
}

impl Removal {
    /// Sets the new owner for [`Completion::Transferred`].
    pub(super) fn set_new_owner(&mut self, proxy: &str) {
        self.identity.set_new_owner(proxy);
    }

    pub(super) fn complete(
        mut self,
        due: Due,
        completion: Completion,
        done: impl FnOnce(Result<(), HoldError>, Replicated) + Send + 'static,
    ) {
        let journal = self.journal.take().map(|it| (it, self.history_record(completion)));
        let transaction = self.transaction;
        let write = move |replicated: Replicated| {
            let completion = match &replicated {
                Replicated::Bypassed if completion.is_cancel() => Completion::MaybeDelivered,
                Replicated::Done | Replicated::Bypassed => completion,
                Replicated::OwnerChanged(owner) => {
                    self.set_new_owner(owner);
                    Completion::Transferred
                }
            };
            let (_, record) = self.history_record(completion);
            self.complete_locally(due, record, move |outcome| done(outcome, replicated));
        };
        match journal {
            Some(((replicator, lane), tombstone)) => {
                replicator.on_completion(&lane, tombstone, transaction, Box::new(write));
            }
            None => write(Replicated::Done),
        }
    }

    /// Completes the message as `record` says, without telling the journal.
    pub(super) fn complete_locally(
        self,
        due: Due,
        record: HistoryRecord,
        done: impl FnOnce(Result<(), HoldError>) + Send + 'static,
    ) {
        let Self { cancels, transaction, queue, history, .. } = self;
        let cause = CancelCause::Completed(record.completion());
        let transaction = transaction.map(|it| it.with_short_lived_copy(history.now_ms()));
        let mut records: Vec<_> = transaction.into_iter().flatten().collect();
        records.extend(cancels.into_iter().map(|record| record.with_cause(cause)));
        let last = records.len();
        // The completion goes with the last record, so it is never durable without the others.
        let queued =
            |(record, number)| QueuedCancel { due: (number == last).then_some(due), record };
        let cancels = records.into_iter().zip(1..).map(queued);
        let on_durable = move |outcome: Result<(), HoldError>| {
            if outcome.is_ok() {
                history.insert(&record);
            }
            done(outcome);
        };
        queue.complete_durably(cancels, Box::new(on_durable));
    }

    fn history_record(&self, completion: Completion) -> (MessageKey, HistoryRecord) {
        self.identity.completion(completion, self.history.now_ms())
    }
}
