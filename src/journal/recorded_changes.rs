//! Records each cancel and reschedule in the queues that this proxy has taken over.
//!
//! Their proxy may have unjournaled messages that match. It reads the records when it returns; see
//! `worker/missed_changes.rs`.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::queue::{Queue, Queues};
use super::record::put_change;
use crate::clock::since_boot;
use crate::store::{ChangeConfirmation, KeyChange, Replicated};

/// The wait for the queues grows by `--journal-wait` for this many changes.
const CHANGES_PER_WAIT: usize = 10_000;

impl Queues {
    /// A queue without a lease is skipped. The response then says that this proxy does not own it.
    pub(super) fn record_in_taken_over(
        &self,
        changes: &dyn Fn() -> Vec<KeyChange>,
    ) -> Option<ChangeConfirmation> {
        let queues = self.taken_over();
        if queues.is_empty() {
            return None;
        }
        let changes = changes();
        let mut records = Vec::new();
        changes.iter().for_each(|change| put_change(&mut records, *change));
        let waits = u32::try_from(1 + changes.len() / CHANGES_PER_WAIT).unwrap_or(u32::MAX);
        let deadline = Instant::now() + self.wait * waits;
        let appends: Vec<_> = queues.into_iter().map(|it| append(it, records.clone())).collect();
        let confirmation = async move {
            for (queue, appended) in appends {
                if !matches!(timeout_at(deadline, appended).await, Ok(Ok(Replicated::Done))) {
                    return Err(queue.unavailable());
                }
            }
            Ok(())
        };
        Some(confirmation.boxed())
    }
}

fn append(queue: Arc<Queue>, records: Vec<u8>) -> (Arc<Queue>, oneshot::Receiver<Replicated>) {
    queue.report.lock().last_change_at = Some(since_boot());
    let appended = queue.append(records);
    (queue, appended)
}
