//! The view of the store that serves the journal and recovery.

use std::collections::BTreeSet;

use crate::store::handle::Store;
use crate::store::{
    BulkQuery, Found, Held, LookupError, Lsn, MessagePage, OnCorrupt, Scan, TimerId,
};

/// Reads the records as they are stored. It lacks the messages that a takeover has not loaded yet,
/// and has those of superseded queues. So a user's request needs [`Store::current`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawView<'a> {
    pub(super) store: &'a Store,
}

impl Store {
    /// The view for the journal and for recovery.
    pub(crate) fn raw(&self) -> RawView<'_> {
        RawView { store: self }
    }
}

impl RawView<'_> {
    /// See [`super::current::CurrentView::find_all`].
    pub(crate) async fn find_all(
        self,
        query: BulkQuery,
        limit: usize,
        on_corrupt: OnCorrupt,
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        self.store.shared.finder.find_all(query.into(), limit, on_corrupt).await
    }

    /// See [`super::current::CurrentView::find_with_body`].
    pub(crate) async fn find_with_body(self, id: TimerId) -> Result<Option<Held>, LookupError> {
        Ok(self.find_record(id).await?.map(|(_, held)| held))
    }

    /// Like [`Self::find_with_body`], with the position of the message's latest record.
    pub(crate) async fn find_record(self, id: TimerId) -> Result<Option<(Lsn, Held)>, LookupError> {
        self.store.shared.finder.find_with_body(id).await
    }

    /// Reads a page of pending messages. Consistency and cost are as for
    /// [`super::current::CurrentView::list_page`].
    pub(crate) async fn scan(self, scan: Scan) -> Result<MessagePage, LookupError> {
        self.store.shared.finder.scan_page(scan, self.store.set_aside_losses()?).await
    }
}
