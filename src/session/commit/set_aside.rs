//! Saves the message of a commit that stays undecided, before its broker deletes the half message.
//! It may have been cancelled, so only an operator can send it.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::EpochMs;
use crate::config::Policy;
use crate::disk::{Disk, access};
use crate::intercept::half_message::committed_message;
use crate::intercept::hold::record;
use crate::remoting::broker_message::BrokerMessage;
use crate::store::{Held, TimerId};
use crate::task::spawn_blocking;
use crate::timers::write_backup;

/// Brokers keep a half message for 72 hours by default, and for 48 with the sample configuration.
const MAX_HALF_AGE_MS: i64 = 24 * 3_600_000;
/// After a long outage, the peers need time to start too.
const MIN_WAIT_MS: i64 = 600_000;
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

/// When an undecided commit is set aside. A broker stores the half message again at a check-back.
pub(super) fn set_aside_at_ms(half: &BrokerMessage, undecided_since_ms: EpochMs) -> EpochMs {
    let expiry_ms = half.stored_ms.saturating_add(MAX_HALF_AGE_MS);
    expiry_ms.max(undecided_since_ms.saturating_add(MIN_WAIT_MS))
}

/// Includes the broker, because offsets are unique only per broker. Its name is hashed, because it
/// may contain any character.
fn file_name(stored_ms: EpochMs, broker: &str, log_offset: impl Display) -> String {
    format!("{stored_ms}-{:016x}-{log_offset}.jsonl", xxh3_64(broker.as_bytes()))
}

pub(super) struct SetAsideCommits {
    disk: Disk,
    dir: PathBuf,
    /// The number of files at the last count.
    files: AtomicUsize,
    gauge: Gauge,
}

impl SetAsideCommits {
    pub(super) fn new(disk: Disk, data_dir: &Path, gauge: Gauge) -> Self {
        Self { disk, dir: data_dir.join("undecided-commits"), files: AtomicUsize::new(0), gauge }
    }

    pub(super) fn file_count(&self) -> usize {
        self.files.load(Ordering::Relaxed)
    }

    /// Writes a file for `send --from`. Saving the same half message again replaces it.
    pub(super) async fn save(
        &self,
        half: &BrokerMessage,
        broker: &str,
        policy: &Policy,
    ) -> io::Result<PathBuf> {
        // Use a time before the due time, so that an overdue message is converted too.
        let accepted_ms = half.born_ms.min(half.stored_ms);
        let message = committed_message(half, accepted_ms, policy)
            .or_else(|| committed_message(half, 0, policy))
            .ok_or_else(|| io::Error::other("the half message has no valid delay"))?;
        let hold = record(&message.send, broker, message.due_ms, accepted_ms, String::new(), false);
        let held = Held { id: TimerId(0), hold };
        let path = self.dir.join(file_name(half.stored_ms, broker, half.log_offset));
        let (disk, target) = (self.disk.clone(), path.clone());
        spawn_blocking(move || write_backup(&disk, &target, None, vec![held])).await??;
        self.count().await;
        Ok(path)
    }

    /// Updates the gauge periodically, because an operator may delete files. Never returns.
    pub(super) async fn run_gauge_updates(&self) -> anyhow::Result<()> {
        loop {
            self.count().await;
            sleep(COUNT_INTERVAL).await;
        }
    }

    /// After an error, the last count stays.
    async fn count(&self) {
        let dir = self.dir.clone();
        // `send --from` renames the files that it has sent.
        let list = move || access::list(&dir, |name| name.ends_with(".jsonl").then_some(()));
        if let Ok(Ok(unsent)) = spawn_blocking(list).await.map(access::if_exists) {
            let files = unsent.unwrap_or_default().len();
            self.files.store(files, Ordering::Relaxed);
            self.gauge.set(files.try_into().unwrap_or(i64::MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::file_name;

    #[test]
    fn half_messages_of_different_brokers_get_different_files() {
        assert_ne!(file_name(5, "a", 0), file_name(5, "b", 0));
        assert!(!file_name(5, "../a", 0).contains('/'));
    }
}
