//! Lists series from their index, and runs the scans that keep it current.

use std::time::Duration;

use tokio::time::sleep;

use super::current::CurrentView;
use crate::store::handle::Store;
use crate::store::message::Lsn;
use crate::store::query::page::{PAGE_RECORDS, PageRequest};
use crate::store::query::{KeyQuery, LookupError};
use crate::store::tracking::series_index::SeriesPosition;

const SCAN_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl CurrentView<'_> {
    /// Lists only ids, so look them up next: a series may have ended, or be superseded.
    pub(crate) async fn list_series(
        self,
        topic: Option<&[u8]>,
        lane_broker: Option<&str>,
        after: Option<SeriesPosition>,
        limit: usize,
    ) -> Result<Vec<SeriesPosition>, LookupError> {
        self.load_matches(|| KeyQuery::series(topic).lookup_hashes()).await;
        if !self.store.shared.queue.series.lock().is_complete {
            self.store.scan_series().await?;
        }
        Ok(self
            .store
            .shared
            .queue
            .series
            .lock()
            .select(topic, lane_broker, after)
            .take(limit)
            .collect())
    }
}

impl Store {
    /// Reports how many results of [`CurrentView::list_series`] have ended.
    pub(crate) fn count_ended_series(&self, count: usize) {
        self.shared.queue.series.lock().maybe_ended += count;
    }

    pub(crate) async fn maintain_series_index(self) {
        loop {
            sleep(SCAN_CHECK_INTERVAL).await;
            let needs_scan = self.shared.queue.series.lock().needs_scan();
            if needs_scan && let Err(err) = self.scan_series().await {
                tracing::debug!(%err, "cannot index the series");
            }
        }
    }

    pub(in crate::store) async fn scan_series(&self) -> Result<(), LookupError> {
        let scan = self.shared.queue.series.lock().start_scan();
        let mut from = Lsn(0);
        loop {
            let first = PageRequest::first(KeyQuery::series(None), PAGE_RECORDS);
            let request = PageRequest { from, skips_completed: true, ..first };
            let page = self.shared.finder.read_page_of(request).await?;
            let mut index = self.shared.queue.series.lock();
            page.found.iter().for_each(|it| index.insert(it.held.id, &it.held.hold));
            // A skipped record may have been replaced since the page was located.
            if page.is_last && (page.skipped == 0 || page.next == from) {
                index.finish_scan(scan);
                return Ok(());
            }
            from = page.next;
        }
    }
}
