//! Records the cancels and reschedules by key that a silent proxy has missed.
//!
//! Its journal lacks the messages that it has accepted without journaling them. When it returns,
//! [`super::retry_check`] sets those aside that a recorded request selects.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::key_request_budget::Needed;
use super::outbox::Mode;
use super::queue::Queue;
use super::service::Journal;
use crate::store::{CancelRecord, KeyRequest, Replicated};

/// Beyond the budget, one record stands for all requests of this long.
const ANY_REQUEST_PERIOD_MS: i64 = 10_000;
/// A bulk cancel has up to 100,000 keys.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Journal {
    /// Returns when the store and one queue have the records. `silent` has the journals of the
    /// proxies that have missed the requests.
    pub(crate) async fn record_key_requests(
        &self,
        silent: &BTreeSet<String>,
        requests: &[KeyRequest],
    ) -> Result<(), String> {
        let queue = self.writable_queue().ok_or("no journal queue is writable")?;
        let record = |request, ms| CancelRecord::of_key_request(request, ms, &queue.lane_broker);
        let now_ms = self.context.wall_ms();
        let until_ms = now_ms.saturating_add(ANY_REQUEST_PERIOD_MS);
        let mut each: &[KeyRequest] = &[];
        let mut exhausted = Vec::new();
        for journal in silent {
            match self.key_request_budgets.lock().of(journal).take(requests.len(), now_ms) {
                Needed::EachRequest => each = requests,
                Needed::AnyRequest => exhausted.push(journal),
                Needed::Nothing => {}
            }
        }
        let mut records: Vec<_> = each.iter().map(|request| record(*request, now_ms)).collect();
        records.extend(exhausted.iter().map(|journal| record(KeyRequest::any(journal), until_ms)));
        if !records.is_empty() {
            let saved = timeout(TIMEOUT, self.save_records(&queue, records)).await;
            saved.map_err(|_| format!("the disk or {} has not responded", queue.broker))??;
        }
        for journal in exhausted {
            self.key_request_budgets.lock().of(journal).covered_until_ms = until_ms;
        }
        Ok(())
    }

    /// Prefers an own queue, which no handback takes away.
    fn writable_queue(&self) -> Option<Arc<Queue>> {
        let mut queues = self.queues.all();
        queues.sort_by_key(|queue| !queue.is_own());
        let writable = queues.iter().find(|queue| queue.outbox.lock().is_writable());
        let is_retired = |queue: &&Arc<Queue>| queue.is_own() && queue.mode() == Mode::Retired;
        writable.or_else(|| queues.iter().find(is_retired)).cloned()
    }

    /// The store gets them first, so that a compaction pass that starts meanwhile has them.
    async fn save_records(&self, queue: &Queue, records: Vec<CancelRecord>) -> Result<(), String> {
        let mode_changes = queue.outbox.lock().mode_changes;
        self.context.store().add_cancels(records.clone()).await.map_err(|err| err.to_string())?;
        let (sender, appended) = oneshot::channel();
        queue.outbox.lock().add_cancels(&records, Box::new(|result| drop(sender.send(result))));
        queue.wakeup.notify_one();
        let is_appended = appended.await == Ok(Replicated::Done);
        let is_same_mode = queue.outbox.lock().mode_changes == mode_changes;
        if is_appended && is_same_mode { Ok(()) } else { Err(queue.unavailable()) }
    }
}
