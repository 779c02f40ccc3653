//! Lists pending messages with their bodies, for export and transfer.

use std::collections::BinaryHeap;
use std::sync::Arc;

use super::{Filter, Page, behind};
use crate::store::message::{Held, Lsn, Place};
use crate::store::query::{Finder, LookupError};
use crate::store::queues::to_writer::{CommitQueue, CutFor};
use crate::util::background::step_further_back;

/// Maximum record bytes per page. A larger message gets its own page.
const BYTES: u64 = 16 << 20;

/// A page of messages with bodies, in (due, LSN) order.
#[derive(Debug, Default)]
pub(crate) struct Whole {
    pub(crate) messages: Vec<(Lsn, Held)>,
    /// The cursor for the next page, or `None` on the last page.
    pub(crate) next: Option<Place>,
}

impl Finder {
    /// See [`crate::store::Store::list_whole`].
    pub(crate) async fn list_whole<T: Send + 'static>(
        &self,
        queue: &Arc<CommitQueue>,
        filter: &Filter,
        (after, limit): (Option<Place>, usize),
        make: impl FnOnce(Whole) -> T + Send + 'static,
    ) -> Result<T, LookupError> {
        let (filter, queue) = (filter.clone(), Arc::clone(queue));
        let from = after.map_or(filter.from(), |after| behind(after).max(filter.from()));
        let look = move |finder: &Self| {
            step_further_back();
            let whole = finder.try_often(&queue, CutFor::Look, &|cut| {
                let mut page = Page { filter: &filter, limit, first: BinaryHeap::new() };
                finder.tell_pending(cut, from, &mut page)?;
                let mut listed = page.first.into_sorted_vec();
                let count = listed.len();
                let mut bytes = 0;
                let fit = listed.iter().take_while(|one| {
                    bytes += u64::from(one.len);
                    bytes <= BYTES || bytes == u64::from(one.len)
                });
                listed.truncate(fit.count());
                let has_more = count == limit || listed.len() < count;
                let next = listed.last().filter(|_| has_more).map(|last| last.place);
                let messages = finder.read_listed(&listed, |held, lsn| (lsn, held))?;
                Ok(Whole { messages, next })
            });
            whole.map(make)
        };
        self.in_background(look).await
    }
}
