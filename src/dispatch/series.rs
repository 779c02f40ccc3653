//! Advances a series: reschedules it to its next occurrence instead of completing it.

use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc};

use super::permit::PermitGuard;
use super::send_attempt::{Occurrence, SendOutcome};
use crate::acl::{Acl, Signer};
use crate::api::names::TopicAndName;
use crate::clock::{EpochMs, since_boot};
use crate::intercept::recurrence::Recurrence;
use crate::store::{Due, Held, Store};
use crate::util::log_limit::LogLimiter;

/// Limits the records of the occurrences that are in flight, or whose advance is not synced.
const MEMORY_BYTES: usize = 128 << 20;
/// A series has its name checked for other series at most once in this time.
const NAME_CHECK_INTERVAL_MS: i64 = 60_000;

pub(crate) struct SeriesAdvancer {
    store: Store,
    acl: Acl,
    names_to_check: mpsc::Sender<TopicAndName>,
    memory: Arc<Semaphore>,
    log: LogLimiter,
}

impl SeriesAdvancer {
    pub(crate) fn new(store: Store, acl: Acl, names_to_check: mpsc::Sender<TopicAndName>) -> Self {
        let memory = Arc::new(Semaphore::new(MEMORY_BYTES));
        Self { store, acl, names_to_check, memory, log: LogLimiter::default() }
    }

    /// Fails with the outcome of the job if the occurrence may not be sent now.
    pub(super) fn prepare(&self, held: &Held, record_len: u32) -> Result<Occurrence, SendOutcome> {
        let unreadable = |error| SendOutcome::Unreadable { error };
        let (header, signer) =
            Signer::decode(&held.hold.header).map_err(|err| unreadable(err.to_string()))?;
        let rule = Recurrence::of(&header).map_err(unreadable)?;
        // The broker checks only the proxy's account.
        if signer.grant().is_some() {
            self.acl.check_sender(header).map_err(|remark| SendOutcome::Denied { remark })?;
        }
        // Without its advance, the occurrence would be sent again and again.
        let memory = Arc::clone(&self.memory).try_acquire_many_owned(record_len);
        let Some(memory) = memory.ok().filter(|_| self.store.can_advance()) else {
            if let Some(unlogged) = self.log.may_log("disk", since_boot()) {
                tracing::warn!(unlogged, "series wait, because the disk is full, slow or failed");
            }
            return Err(SendOutcome::AwaitsDisk);
        };
        Ok(Occurrence { held: held.clone(), rule, memory })
    }

    /// Moves the series to its first occurrence after both `due` and `after_ms`. Returns false if
    /// there is none; the caller then completes it.
    pub(super) fn advance(
        &self,
        Occurrence { held, rule, memory }: Occurrence,
        due: Due,
        after_ms: EpochMs,
        permit: &mut Option<PermitGuard>,
    ) -> bool {
        let Some(next_ms) = rule.next_after(after_ms.max(due.due_ms)) else { return false };
        let needs_check = next_ms / NAME_CHECK_INTERVAL_MS != due.due_ms / NAME_CHECK_INTERVAL_MS;
        let name = held.hold.name().filter(|_| needs_check).map(|name| TopicAndName {
            topic: String::from_utf8_lossy(&held.hold.lane.topic).into_owned(),
            name: name.to_owned(),
        });
        let names_to_check = self.names_to_check.clone();
        // The journal is not released while the permit is in use, so it gets the advance first.
        let reserved = (permit.take(), memory);
        let done = move |_| {
            drop(reserved);
            if let Some(name) = name {
                // If the queue is full, a later advance tries again.
                drop(names_to_check.try_send(name));
            }
        };
        self.store.advance(due, held, next_ms, Box::new(done));
        true
    }
}
