//! Records the cancels and reschedules by key that a silent proxy has missed.
//!
//! Its journal lacks the messages that it has accepted without journaling them. When it returns,
//! [`super::retry_check`] sets those aside that a recorded request selects.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::key_request_budget::Needed;
use super::outbox::Mode;
use super::queue::Queue;
use super::service::{Journal, NO_REPLICATED_QUEUE};
use crate::peers::FanOut;
use crate::store::{CancelRecord, KeyRequest, Replicated};

/// Beyond the budget, one record stands for all requests of this long.
const ANY_REQUEST_PERIOD_MS: i64 = 10_000;
/// A bulk cancel has up to 100,000 keys.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Call it after the round that has changed the matches. Fails unless each proxy that has not
/// responded will learn of the requests before it delivers.
pub(crate) async fn record_missed_requests(
    journal: Option<&Journal>,
    peers: &mut FanOut,
    requests: &[KeyRequest],
) -> Result<(), String> {
    let silent = peers.silent_journals();
    if silent.is_empty() || requests.is_empty() {
        return Ok(());
    }
    let record = async {
        let journal = journal.ok_or("this proxy has no --journal")?;
        journal.record_key_requests(&silent, requests).await?;
        if !silent.iter().all(|name| journal.will_check_requests(name)) {
            return Err(
                "it ran an earlier release; start it, or run `peers --remove NAME`".to_owned()
            );
        }
        // A proxy that has returned meanwhile may have searched for the records too early.
        peers.check_still_silent(&silent).await
    };
    let recorded = Box::pin(record).await;
    recorded.map_err(|cause| {
        let names = Vec::from_iter(silent).join(", ");
        format!(
            "{names} may have unjournaled matches, and the request cannot be saved for its return: \
             {cause}"
        )
    })
}

impl Journal {
    /// Also true for a proxy that will not return with its disk.
    fn will_check_requests(&self, name: &String) -> bool {
        let parts = &self.context.parts;
        let mut members = parts.peers.members.all().into_values();
        // The peer's last response takes precedence, because it may have been downgraded.
        match members.find(|member| member.journal.as_ref() == Some(name)) {
            Some(member) => member.checks_requests,
            None => parts.overrides.snapshot().membership(name).is_some(),
        }
    }

    /// Returns when the store and the writable queues have the records. `silent` has the journals
    /// of the proxies that have missed the requests.
    async fn record_key_requests(
        &self,
        silent: &BTreeSet<String>,
        requests: &[KeyRequest],
    ) -> Result<(), String> {
        let now_ms = self.context.wall_ms();
        let until_ms = now_ms.saturating_add(ANY_REQUEST_PERIOD_MS);
        let mut records = Vec::new();
        let mut exhausted = Vec::new();
        for journal in silent {
            let record =
                |it: KeyRequest, ms| CancelRecord::of_key_request(it.missed_by(journal), ms);
            let needed = self.key_request_budgets.lock().of(journal).take(requests.len(), now_ms);
            match needed {
                Needed::EachRequest => {
                    records.extend(requests.iter().map(|it| record(*it, now_ms)))
                }
                Needed::AnyRequest => {
                    records.push(record(KeyRequest::any(), until_ms));
                    exhausted.push(journal);
                }
                Needed::Nothing => {}
            }
        }
        if !records.is_empty() {
            let saved = timeout(TIMEOUT, self.save_records(records)).await;
            saved.map_err(|_| "the disk or a broker has not responded")??;
        }
        for journal in exhausted {
            self.key_request_budgets.lock().of(journal).covered_until_ms = until_ms;
        }
        Ok(())
    }

    /// The store gets them first, so that a compaction pass that starts meanwhile has them.
    async fn save_records(&self, records: Vec<CancelRecord>) -> Result<(), String> {
        self.context.store().add_cancels(records.clone()).await.map_err(|err| err.to_string())?;
        let queues = self.queues.all();
        let appended = try_join_all(queues.iter().map(|queue| append(queue, &records))).await?;
        if appended.contains(&true) { Ok(()) } else { Err(NO_REPLICATED_QUEUE.into()) }
    }
}

/// Returns false if the queue is not writable or not replicated. After a retire, the store is enough.
async fn append(queue: &Queue, records: &[CancelRecord]) -> Result<bool, String> {
    let (sender, appended) = oneshot::channel();
    {
        let mut outbox = queue.outbox.lock();
        if !outbox.is_writable() {
            return Ok(queue.is_own() && *outbox.mode() == Mode::Retired);
        }
        outbox.add_cancels(records, Box::new(|result| drop(sender.send(result))));
    }
    queue.wakeup.notify_one();
    match appended.await {
        Ok(Replicated::Done) => Ok(!queue.is_slave_behind()),
        _ => Err(queue.unavailable()),
    }
}
