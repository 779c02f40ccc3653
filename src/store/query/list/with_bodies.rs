//! Lists pending messages with their bodies, for export and transfer.

use std::collections::BinaryHeap;
use std::sync::Arc;

use super::{Filter, PageCollector, PageEntry, successor};
use crate::store::message::{Held, Lsn, Place};
use crate::store::query::{Finder, LookupError};
use crate::store::queues::to_writer::{CommitQueue, SnapshotPurpose};
use crate::util::background::minimize_thread_priority;

/// Maximum record bytes per page. A larger message gets its own page.
const MAX_PAGE_BYTES: u64 = 16 << 20;

/// A page of messages with bodies, in (due, LSN) order.
#[derive(Debug, Default)]
pub(crate) struct MessagePage {
    pub(crate) messages: Vec<(Lsn, Held)>,
    /// The cursor for the next page, or `None` on the last page.
    pub(crate) next: Option<Place>,
}

/// Limits the size of a page with bodies. Returns the cursor of the next page, if there may be one.
pub(super) fn cut_page(
    listed: &mut Vec<PageEntry>,
    limit: usize,
    with_bodies: bool,
) -> Option<Place> {
    let (count, mut bytes) = (listed.len(), 0);
    let fit = listed.iter().take_while(|one| {
        bytes += u64::from(one.len);
        !with_bodies || bytes <= MAX_PAGE_BYTES || bytes == u64::from(one.len)
    });
    listed.truncate(fit.count());
    let has_more = count == limit || listed.len() < count;
    listed.last().filter(|_| has_more).map(|last| last.position)
}

impl Finder {
    /// See [`crate::store::Store::list_with_bodies`].
    pub(crate) async fn list_with_bodies<T: Send + 'static>(
        &self,
        queue: &Arc<CommitQueue>,
        filter: &Filter,
        (after, limit): (Option<Place>, usize),
        convert: impl FnOnce(MessagePage) -> T + Send + 'static,
    ) -> Result<T, LookupError> {
        let (filter, queue) = (filter.clone(), Arc::clone(queue));
        let from = after.map_or(filter.start(), |after| successor(after).max(filter.start()));
        let scan = move |finder: &Self| {
            minimize_thread_priority();
            let result = finder.scan_with_retry(&queue, SnapshotPurpose::Query, &|cut| {
                let mut page = PageCollector { filter: &filter, limit, first: BinaryHeap::new() };
                finder.scan_pending(cut, from, &mut page)?;
                let mut listed = page.first.into_sorted_vec();
                let next = cut_page(&mut listed, limit, true);
                let messages = finder.read_listed(&listed, |held, lsn| (lsn, held))?;
                Ok(MessagePage { messages, next })
            });
            result.map(convert)
        };
        self.run_scan(scan).await
    }
}
