//! The store operations that only a journal needs.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::cancel_reschedule::Changed;
use super::error::HoldError;
use super::handle::Store;
use super::message::{LaneKey, Lsn};
use super::query::history::HistoryRecord;
use super::query::list::by_broker::{BrokerSelection, BrokerTotals};
use super::query::list::with_bodies::MessagePage;
use super::query::{Found, LookupError};
use super::queues::to_writer::{CommitQueue, DurableCallback};
use super::replication::ChangeConfirmation;

impl Store {
    /// See [`super::Replicator::begin_change`]. `None` without a journal.
    pub(crate) fn begin_change(
        &self,
        lane: &LaneKey,
    ) -> Result<Option<ChangeConfirmation>, String> {
        self.shared.replicator.as_ref().map(|it| it.begin_change(lane)).transpose()
    }

    /// Lists a page of the pending messages with one value of [`LaneKey::broker`].
    pub(crate) async fn list_by_broker(
        &self,
        selection: BrokerSelection,
    ) -> Result<MessagePage, LookupError> {
        self.shared.finder.list_by_broker(&self.shared.queue, selection).await
    }

    /// Counts the pending messages by [`LaneKey::broker`], and those for which `select` is true.
    pub(crate) async fn totals_by_broker(
        &self,
        select: impl Fn(&str, Lsn) -> bool + Send + 'static,
    ) -> Result<BTreeMap<String, BrokerTotals>, LookupError> {
        self.shared.finder.totals_by_broker(&self.shared.queue, select).await
    }

    /// Completes a message without telling the journal. The request is queued when this returns.
    pub(crate) fn discard(
        &self,
        found: &Found,
        record: HistoryRecord,
    ) -> BoxFuture<'static, Result<Changed, HoldError>> {
        let removal = self.removal(&found.held, found.lsn);
        let complete = move |_: &CommitQueue, due, _, reply: DurableCallback| {
            removal.complete_locally(due, record, reply);
        };
        let hold = &found.held.hold;
        let target = (found.held.id, (hold.due_ms, found.lsn));
        self.withdraw_then(target, hold.lane.topic.clone(), false, complete).boxed()
    }

    /// Adds the completion of a message at another proxy to the history.
    pub(crate) fn insert_history(&self, record: &HistoryRecord) {
        self.shared.history.insert(record);
    }
}
