//! Begins and resumes exports. See [`super::export_tracker`].

use std::ops::Range;

use super::export_tracker::{ExportId, ExportTracker};
use super::handle::Store;
use super::loss::Loss;
use super::message::{Lsn, Place, TimerId};
use super::query::LookupError;
use super::query::scan::{Filter, Scan};
use crate::clock::EpochMs;

/// An export lists the messages that were pending at the log position `start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunningExport {
    pub(crate) id: ExportId,
    pub(crate) start: Lsn,
}

impl Store {
    pub(crate) fn exports(&self) -> &ExportTracker {
        &self.shared.queue.exports
    }

    pub(crate) fn begin_export(
        &self,
        due_ms: Range<EpochMs>,
        after: Option<Place>,
    ) -> Result<RunningExport, LookupError> {
        self.shared.at_start.log_end.get().ok_or(LookupError::NotReady)?;
        let (id, start) = self.exports().begin(due_ms, after, || self.log_end());
        Ok(RunningExport { id, start })
    }

    /// Prepares for the page after a cursor. An export that is no longer tracked is checked for
    /// reschedules and gets a new id. The returned losses are the data that this check could not
    /// read. Returns `None` if resuming could miss a message.
    pub(crate) async fn resume_export(
        &self,
        export: RunningExport,
        filter: &Filter,
        after: Place,
    ) -> Result<Option<(RunningExport, Vec<Loss>)>, LookupError> {
        if self.exports().advance(export.id, after) {
            return Ok(Some((export, Vec::new())));
        }
        let recovered_end = *self.shared.at_start.log_end.get().ok_or(LookupError::NotReady)?;
        // Reject a cursor from another directory, or from a part of the log that was lost in a
        // crash.
        let recovered = self.shared.finder.files().format.ids_before(recovered_end);
        let is_in_log = (recovered.start..=recovered.end).contains(&TimerId(export.start.0));
        if !is_in_log && !self.exports().has_issued(export.id) {
            return Ok(None);
        }
        let (id, start) = self.exports().begin(filter.due_ms.clone(), Some(after), || export.start);
        let checked = self.check_none_rescheduled(filter, start).await;
        if !matches!(checked, Ok(Some(_))) {
            self.exports().end(id);
        }
        Ok(checked?.map(|losses| (RunningExport { id, start }, losses)))
    }

    /// `None` if a pending message from before `start` may have a later record.
    async fn check_none_rescheduled(
        &self,
        filter: &Filter,
        start: Lsn,
    ) -> Result<Option<Vec<Loss>>, LookupError> {
        let at_any_time = Filter { topic: filter.topic.clone(), ..Filter::default() };
        let mut losses = Vec::new();
        let mut from = Some(start);
        while let Some(lsn) = from {
            let page = self.scan(Scan::since(&at_any_time, lsn)).await?;
            if page
                .messages
                .iter()
                .any(|(_, held)| held.id.0 < start.0 || held.hold.reassignments() > 0)
            {
                return Ok(None);
            }
            losses.extend(page.losses);
            from = page.next.map(|(_, last)| Lsn(last.0 + 1));
        }
        Ok(Some(losses))
    }
}
