//! Lists, scans, searches and exports the pending messages of the current view.

use std::ops::Range;

use super::current::CurrentView;
use crate::clock::EpochMs;
use crate::store::{
    ExportId, Filter, Found, Held, LookupError, Loss, Lsn, MessagePage, PageCheck, Place,
    PreviewId, RequestId, Scan, Search, SearchPosition, SearchStep, TimerId,
};

/// Limits the memory and scan size of a listing that encounters many unreadable records.
const MAX_LISTED_LOSSES: usize = 10_000;

/// An export lists the messages that were pending at the log position `start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunningExport {
    pub(crate) id: ExportId,
    pub(crate) start: Lsn,
}

/// The earliest matches of a preview.
pub(crate) struct PreviewedPage {
    /// The preview, and its end of the log.
    pub(crate) begun: (PreviewId, Lsn),
    /// Some may have been stored after the preview began.
    pub(crate) records: Vec<Found>,
    pub(crate) losses: Vec<Loss>,
}

impl CurrentView<'_> {
    /// Lists up to `limit` pending messages in (due, LSN) order, starting after the cursor `after`.
    /// A shorter page is the last one. Also returns what it has left out.
    ///
    /// A message that stays pending throughout is listed exactly once, and one that completed
    /// earlier is never listed. Corrupt records are omitted, and a concurrently rescheduled message
    /// may be. After a disk failure, this lists what a restart would deliver.
    ///
    /// Scans the indexes of all pending messages: up to 0.4 s per million. Requires a runtime.
    ///
    /// # Errors
    ///
    /// Recovery is in progress, a file cannot be read, or the disk does not respond within 2 s.
    pub(crate) async fn list_page(
        self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Result<(Vec<Found>, Vec<Loss>), LookupError> {
        let page_check = self.load_page(filter, after, limit).await;
        self.list_loaded_page(filter, after, limit, page_check).await
    }

    async fn list_loaded_page(
        self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
        page_check: Option<PageCheck>,
    ) -> Result<(Vec<Found>, Vec<Loss>), LookupError> {
        let mut found = Vec::new();
        let mut losses = Vec::new();
        let mut cursor = after;
        // Corrupt records are omitted, so repeat until the page is full.
        while found.len() < limit {
            let wanted = limit - found.len();
            let page =
                self.store.raw().scan(Scan::new(filter, cursor, wanted.max(losses.len()))).await?;
            let messages = page.messages.into_iter().filter(|(_, held)| self.includes(held));
            found.extend(messages.take(wanted).map(|(lsn, held)| Found { lsn, held }));
            losses.extend(page.losses);
            losses.truncate(MAX_LISTED_LOSSES);
            let Some(next) = page.next else { break };
            cursor = Some(next);
        }
        if let Some(check) = page_check {
            let last = if found.len() == limit { found.last() } else { None };
            check(last.map(|it| it.held.hold.due_ms));
        }
        Ok((found, losses))
    }

    /// Reads a page of pending messages. Consistency and cost are as for [`Self::list_page`].
    ///
    /// The caller needs every message, so this starts the load of all that a takeover has deferred.
    /// It does not wait for them: the journal's scope shows whether the load had ended.
    pub(crate) async fn scan(self, scan: Scan) -> Result<MessagePage, LookupError> {
        self.load_all();
        let mut page = self.store.raw().scan(scan).await?;
        page.superseded = page.messages.extract_if(.., |(_, held)| !self.includes(held)).collect();
        Ok(page)
    }

    /// Runs one step of a search. A message that is rescheduled meanwhile may be omitted.
    /// Like [`Self::scan`], it starts the load of all messages.
    pub(crate) async fn search(
        self,
        search: Search,
        position: SearchPosition,
    ) -> Result<SearchStep, LookupError> {
        self.load_all();
        self.search_previewed(search, position).await
    }

    /// Like [`Self::search`], for the records of a preview, which has loaded them.
    pub(crate) async fn search_previewed(
        self,
        search: Search,
        position: SearchPosition,
    ) -> Result<SearchStep, LookupError> {
        let mut set_aside = self.store.set_aside_losses()?;
        set_aside.retain(|loss| loss.overlaps(&search.filter.due_ms));
        let replicator = self.store.shared.replicator.clone();
        let is_superseded =
            move |broker: &str| replicator.as_ref().is_some_and(|it| it.is_superseded(broker));
        let mut step = self.store.shared.finder.search(search, position, is_superseded).await?;
        step.losses.extend(set_aside);
        Ok(step)
    }

    /// Starts following the matches of `filter`, which has a topic. Returns the end of the log.
    /// Like [`Self::scan`], it starts the load of all messages.
    pub(crate) fn begin_preview(
        self,
        request: RequestId,
        filter: &Filter,
    ) -> Result<(PreviewId, Lsn), LookupError> {
        self.load_all();
        self.follow(request, filter)
    }

    /// Begins a preview, and lists its first `limit` matches. Needs only those to be loaded.
    pub(crate) async fn preview_page(
        self,
        request: RequestId,
        filter: &Filter,
        limit: usize,
    ) -> Result<PreviewedPage, LookupError> {
        // The load comes first, because a preview covers only the records before its end of the log.
        let page_check = self.load_page(filter, None, limit).await;
        let begun = self.follow(request, filter)?;
        let (records, losses) = self.list_loaded_page(filter, None, limit, page_check).await?;
        Ok(PreviewedPage { begun, records, losses })
    }

    fn follow(self, request: RequestId, filter: &Filter) -> Result<(PreviewId, Lsn), LookupError> {
        self.store.shared.at_start.log_end.get().ok_or(LookupError::NotReady)?;
        let topic = filter.topic.clone().unwrap_or_default();
        Ok(self.store.previews().begin(request, topic, &filter.due_ms, || self.store.log_end()))
    }

    pub(crate) fn begin_export(
        self,
        due_ms: Range<EpochMs>,
        after: Option<Place>,
    ) -> Result<RunningExport, LookupError> {
        self.store.shared.at_start.log_end.get().ok_or(LookupError::NotReady)?;
        let (id, start) = self.store.exports().begin(due_ms, after, || self.store.log_end());
        Ok(RunningExport { id, start })
    }

    /// Prepares for the page after a cursor. An export that is no longer tracked is checked for
    /// reschedules and gets a new id. The returned losses are the data that this check could not
    /// read. Returns `None` if resuming could miss a message.
    pub(crate) async fn resume_export(
        self,
        export: RunningExport,
        filter: &Filter,
        after: Place,
    ) -> Result<Option<(RunningExport, Vec<Loss>)>, LookupError> {
        if self.store.exports().advance(export.id, after) {
            return Ok(Some((export, Vec::new())));
        }
        let recovered_end =
            *self.store.shared.at_start.log_end.get().ok_or(LookupError::NotReady)?;
        // Reject a cursor from another directory, or from a part of the log that was lost in a
        // crash.
        let recovered = self.store.shared.finder.files.dir.format.ids_before(recovered_end);
        let is_in_log = (recovered.start..=recovered.end).contains(&TimerId(export.start.0));
        if !is_in_log && !self.store.exports().has_issued(export.id) {
            return Ok(None);
        }
        let (id, start) =
            self.store.exports().begin(filter.due_ms.clone(), Some(after), || export.start);
        let checked = self.check_none_rescheduled(filter, start).await;
        if !matches!(checked, Ok(Some(_))) {
            self.store.exports().end(id);
        }
        Ok(checked?.map(|losses| (RunningExport { id, start }, losses)))
    }

    /// `None` if a pending message from before `start` may have a later record.
    async fn check_none_rescheduled(
        self,
        filter: &Filter,
        start: Lsn,
    ) -> Result<Option<Vec<Loss>>, LookupError> {
        let at_any_time = Filter { due_ms: EpochMs::MIN..EpochMs::MAX, ..filter.clone() };
        let mut losses = Vec::new();
        let mut from = Some(start);
        while let Some(lsn) = from {
            let page = self.store.raw().scan(Scan::since(&at_any_time, lsn)).await?;
            let has_moved = |held: &Held| held.id.0 < start.0 || held.hold.reassignments() > 0;
            if page.messages.iter().any(|(_, held)| has_moved(held)) {
                return Ok(None);
            }
            losses.extend(page.losses);
            from = page.next.map(|(_, last)| Lsn(last.0 + 1));
        }
        Ok(Some(losses))
    }

    /// See [`crate::store::Replicator::load_page`].
    async fn load_page(
        self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Option<PageCheck> {
        let mut rest = filter.clone();
        if let Some((due_ms, _)) = after {
            rest.due_ms.start = rest.due_ms.start.max(due_ms);
        }
        Some(self.store.shared.replicator.as_ref()?.load_page(&rest, limit)?.await)
    }

    fn load_all(self) {
        if let Some(replicator) = &self.store.shared.replicator {
            replicator.load_all();
        }
    }
}
