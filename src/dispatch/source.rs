//! The store interface that dispatch uses, so that its tests need no disk.

use std::future::Future;
use std::sync::Arc;

use crate::store::{Due, Held, Identity, LaneId, LaneKey, ReadError, Store};

/// Reads due messages and records their completion. Clones share the same state.
pub trait Source: Clone + Send + Sync + 'static {
    /// Reads records without blocking the async runtime. Returns one result each, in input order.
    fn read(
        &self,
        due: Vec<Due>,
    ) -> impl Future<Output = Vec<(Due, Result<Held, ReadError>)>> + Send;

    /// Records that a broker stored the message. Called once per message.
    fn complete(&self, due: Due, identity: Option<&Identity>);

    /// Resolves the lane id of a pending message.
    fn lane(&self, id: LaneId) -> Option<Arc<LaneKey>>;

    /// Called with `true` when a lane starts delivering due messages, and with `false` when it has
    /// none left that new messages must wait for.
    fn leaving(&self, lane: LaneId, leaving: bool);

    /// Acknowledges a [`Notice::Due`](crate::store::Notice::Due), after all its lanes have been
    /// reported through [`Source::leaving`].
    fn heard(&self);
}

impl Source for Store {
    async fn read(&self, due: Vec<Due>) -> Vec<(Due, Result<Held, ReadError>)> {
        Store::read(self, due).await
    }

    fn complete(&self, due: Due, identity: Option<&Identity>) {
        match identity {
            Some(identity) => self.complete_delivery(due, identity),
            None => Store::complete(self, due),
        }
    }

    fn lane(&self, id: LaneId) -> Option<Arc<LaneKey>> {
        Store::lane(self, id)
    }

    fn leaving(&self, lane: LaneId, leaving: bool) {
        self.set_delivering(lane, leaving);
    }

    fn heard(&self) {
        Store::ack_due_notice(self);
    }
}
