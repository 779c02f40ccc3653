//! Decides when the next synchronization with the peers starts.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

const INTERVAL: Duration = Duration::from_secs(2);
/// Far more than a group has proxies. A process that is forgotten causes one early synchronization.
const MAX_PROCESSES: NonZeroUsize = NonZeroUsize::new(1_024).unwrap();

/// A synchronization is needed after the start, and whenever a peer has started. Others follow at
/// an interval.
pub(super) struct SyncSchedule {
    /// How often one has been needed.
    requested: watch::Sender<u64>,
    /// The value of `requested` when the last finished synchronization began.
    served: AtomicU64,
    /// The hashes of their ids.
    known_processes: Mutex<LruCache<u64, ()>>,
}

impl SyncSchedule {
    pub(super) fn new() -> Self {
        Self {
            requested: watch::Sender::new(1),
            served: AtomicU64::new(0),
            known_processes: Mutex::new(LruCache::new(MAX_PROCESSES)),
        }
    }

    /// Peers introduce themselves in each synchronization, so only a new process needs another.
    pub(super) fn on_introduction(&self, process: &str) {
        if self.known_processes.lock().put(xxh3_64(process.as_bytes()), ()).is_none() {
            self.requested.send_modify(|count| *count += 1);
        }
    }

    pub(super) fn is_requested(&self) -> bool {
        self.served.load(Ordering::Acquire) < *self.requested.borrow()
    }

    /// Returns the argument for [`Self::finish_and_wait`].
    pub(super) fn begin(&self) -> u64 {
        *self.requested.borrow()
    }

    /// Returns when the next synchronization is due.
    pub(super) async fn finish_and_wait(&self, served: u64) {
        self.served.store(served, Ordering::Release);
        let mut requested = self.requested.subscribe();
        drop(timeout(INTERVAL, requested.wait_for(|count| *count > served)).await);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_new_process_shortens_the_interval() {
        let schedule = SyncSchedule::new();
        assert!(schedule.is_requested());
        for (process, pause) in [("a", Duration::ZERO), ("a", INTERVAL), ("b", Duration::ZERO)] {
            let started = Instant::now();
            let served = schedule.begin();
            schedule.on_introduction(process);
            schedule.finish_and_wait(served).await;
            assert_eq!(started.elapsed(), pause);
            assert_eq!(schedule.is_requested(), pause.is_zero());
        }
    }
}
