//! The durable state of handoffs, in `handoffs/` of the data directory.
//!
//! ```text
//! outgoing.json       the last sequence number, and the intent of an unresolved handoff
//! from-{store}.json   the receipt of the last handoff from that store
//! activity.json       a time after the last transfer or import, and one after the last handoff
//! ```
//!
//! Each file is replaced atomically. A damaged one is never treated as absent.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::api::transfer::ImportOutcome;
use crate::clock::EpochMs;
use crate::disk::state_file::{self, LoadError, Policy, StateFile};
use crate::task::spawn_blocking;
use crate::timers::TimerService;

const OUTGOING: &str = "outgoing.json";
const ACTIVITY: &str = "activity.json";
/// `activity.json` is dated ahead, so that it is rewritten at most this often.
const ACTIVITY_STEP_MS: i64 = 3_600_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Outgoing {
    pub(super) sequence: i64,
    pub(super) intent: Option<Intent>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Intent {
    pub(super) target: String,
    /// Missing for a migration, and for a handoff to release 0.1.0.
    pub(super) target_store: Option<String>,
    pub(super) started_ms: EpochMs,
    /// Later than `started_ms` if the clock has been set back.
    pub(super) attempted_until_ms: Option<EpochMs>,
    pub(super) ids: Vec<u64>,
    /// Lets recovery find the messages without the key index.
    pub(super) due_ms: Range<EpochMs>,
}

impl Intent {
    /// No message of the handoff was attempted after this time.
    pub(super) fn last_attempt_ms(&self) -> EpochMs {
        self.attempted_until_ms.unwrap_or(self.started_ms)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct HandoffReceipt {
    pub(super) sequence: i64,
    /// Keyed by the message's id at the source.
    pub(super) outcomes: BTreeMap<String, ImportOutcome>,
    /// Messages that were about to be written: the source's id, the topic and the origin mark.
    pub(super) unsettled: Vec<[String; 3]>,
    /// Their records, if any, have at least this log position.
    pub(super) position: u64,
    /// False if the receipt was written by release 0.2.0 (format 3), which did not import cancel
    /// records.
    #[serde(default)]
    pub(super) has_cancels: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Activity {
    until_ms: EpochMs,
    /// Missing up to release 0.6.0, where `until_ms` stands for both.
    handoffs_until_ms: Option<EpochMs>,
}

pub(crate) struct HandoffFiles {
    dir: PathBuf,
    timers: Arc<TimerService>,
    activity_writer: Semaphore,
}

impl HandoffFiles {
    pub(crate) fn open(data_dir: &Path, timers: Arc<TimerService>) -> Result<Self, LoadError> {
        let dir = data_dir.join("handoffs");
        let files = Self { dir, timers, activity_writer: Semaphore::new(1) };
        let file = files.file::<Activity>(ACTIVITY);
        let activity = match file.load() {
            Err(err @ LoadError::Damaged { .. }) => {
                tracing::error!(%err, "assuming that messages were transferred just now");
                let just_now =
                    Activity { until_ms: files.timers.now_ms(), handoffs_until_ms: None };
                // Replace the damaged file, or the next start would make the same assumption.
                drop(file.save_blocking(&just_now));
                Some(just_now)
            }
            loaded => loaded?,
        };
        if let Some(activity) = activity {
            files.publish(activity);
        }
        Ok(files)
    }

    fn publish(&self, Activity { until_ms, handoffs_until_ms }: Activity) {
        self.timers.transfers_until_ms.store(until_ms, Ordering::Release);
        self.timers
            .handoffs_until_ms
            .store(handoffs_until_ms.unwrap_or(until_ms), Ordering::Release);
    }

    fn file<T>(&self, name: &str) -> StateFile<T> {
        StateFile::new(self.timers.store.disk().clone(), self.dir.join(name), Policy::Required)
    }

    /// Call before messages change their owner.
    pub(super) async fn record_handoff(&self) -> io::Result<()> {
        self.record_activity(true).await
    }

    /// Call before the messages of a file are held. They leave no proxy, so none is in transit.
    pub(super) async fn record_import(&self) -> io::Result<()> {
        self.record_activity(false).await
    }

    async fn record_activity(&self, is_handoff: bool) -> io::Result<()> {
        let _permit = self.activity_writer.acquire().await;
        let transfers_ms = self.timers.transfers_until_ms.load(Ordering::Acquire);
        let handoffs_ms = self.timers.handoffs_until_ms.load(Ordering::Acquire);
        let now_ms = self.timers.now_ms();
        if (if is_handoff { handoffs_ms } else { transfers_ms }) >= now_ms + ACTIVITY_STEP_MS {
            return Ok(());
        }
        let until_ms = transfers_ms.max(now_ms + 2 * ACTIVITY_STEP_MS);
        let handoffs_until_ms = Some(if is_handoff { until_ms } else { handoffs_ms });
        let activity = Activity { until_ms, handoffs_until_ms };
        self.write(ACTIVITY, activity).await?;
        self.publish(activity);
        Ok(())
    }

    pub(super) fn read_outgoing(&self) -> io::Result<Outgoing> {
        Ok(self.file(OUTGOING).load()?.unwrap_or_default())
    }

    pub(super) async fn write_outgoing(
        &self,
        sequence: i64,
        intent: Option<Intent>,
    ) -> io::Result<()> {
        self.write(OUTGOING, Outgoing { sequence, intent }).await
    }

    pub(super) async fn read_receipt(&self, source: u64) -> io::Result<Option<HandoffReceipt>> {
        let file = self.file(&receipt_name(source));
        Ok(spawn_blocking(move || file.load()).await??)
    }

    pub(super) async fn write_receipt(
        &self,
        source: u64,
        receipt: HandoffReceipt,
    ) -> io::Result<()> {
        self.write(&receipt_name(source), receipt).await
    }

    /// The ids of the source stores that have a receipt here.
    pub(super) async fn sources(&self) -> io::Result<Vec<u64>> {
        let source = |path: &PathBuf| {
            u64::from_str_radix(path.file_stem()?.to_str()?.strip_prefix("from-")?, 16).ok()
        };
        let dir = self.dir.clone();
        let paths = spawn_blocking(move || state_file::list(&dir)).await??;
        Ok(paths.iter().filter_map(source).collect())
    }

    async fn write<T>(&self, name: &str, contents: T) -> io::Result<()>
    where
        T: Serialize + DeserializeOwned + Send + 'static,
    {
        let dir = self.dir.clone();
        let disk = self.timers.store.disk().clone();
        let create = move || match std::fs::create_dir(&dir) {
            Err(err) if err.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created.and_then(|()| disk.sync_dir(dir.parent().unwrap_or(&dir))),
        };
        spawn_blocking(create).await??;
        self.file(name).save(contents).await
    }
}

fn receipt_name(source: u64) -> String {
    format!("from-{source:x}.json")
}
