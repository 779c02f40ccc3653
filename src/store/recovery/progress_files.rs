//! Two small files that record the progress of the timerlog and the checkpoints. They are outside
//! `timerlog/` and `far/`, so they reveal an outdated copy of either directory.
//!
//! - `shutdown.json`: the end of the log at the last graceful shutdown, and the cancel records that
//!   only the log had then.
//! - `far.json`: a checkpoint generation, saved before segments are deleted on account of it.
//!
//! Without them, less is detected and repaired, but nothing is lost.

use std::io;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::disk::state_file::{Policy, StateFile};
use crate::store::cancel_record::CancelRecord;
use crate::store::directory::lock_and_format::{Format, SegmentSeq};
use crate::store::far::Checkpoint;
use crate::store::message::Lsn;

/// The maximum number of cancel records in `shutdown.json`. The newest ones are kept, and
/// `cancels_from` shows the truncation.
const MAX_CANCELS: usize = 1 << 20;

pub(in crate::store) const OUTDATED_FAR: &str = "the checkpoints are older than far.json says, and the \
    timerlog no longer has the changes since. Restore far/ or the whole directory from the latest \
    copy. To start anyway, delete far.json: later far messages are lost, and cancelled ones arrive";

#[derive(Default, Serialize, Deserialize)]
struct ShutdownFile {
    store: u64,
    log_end: u64,
    /// The encoded cancel records, in Base64.
    cancels: String,
    /// `cancels` has all cancel records from this log position on.
    #[serde(default)]
    cancels_from: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct FarFile {
    store: u64,
    /// The checkpoint's generation.
    checkpoint: u64,
}

/// What the files said at startup.
#[derive(Default)]
pub(in crate::store) struct SavedProgress {
    pub(in crate::store) log_end: Lsn,
    pub(in crate::store) cancels: Vec<CancelRecord>,
    /// No record between this position and `log_end` is missing from `cancels`.
    pub(in crate::store) cancels_from: Lsn,
    generation: u64,
}

impl SavedProgress {
    /// Whether both checkpoints are from an older copy, and the log cannot update them because its
    /// first segments are deleted. `oldest` is the start of the log.
    pub(in crate::store) fn is_outdated(
        &self,
        checkpoint: &Checkpoint,
        oldest: Lsn,
        format: &Format,
    ) -> bool {
        checkpoint.generation + 1 < self.generation && format.locate(oldest).0 > format.first
    }
}

/// The segment of a checkpoint's position, and its compaction position.
type Progress = (SegmentSeq, Lsn);

pub(in crate::store) struct ProgressFiles {
    format: Format,
    shutdown: StateFile<ShutdownFile>,
    far: StateFile<FarFile>,
    progress: Mutex<ProgressState>,
}

#[derive(Default)]
struct ProgressState {
    /// The progress of the previous checkpoint.
    previous: Option<Progress>,
    saved: Option<Progress>,
    /// The log position of the latest checkpoint.
    position: Lsn,
}

impl ProgressFiles {
    pub(in crate::store) fn new(dir: &Path, format: Format, disk: &Disk) -> Self {
        Self {
            format,
            shutdown: StateFile::new(disk.clone(), dir.join("shutdown.json"), Policy::Cache),
            far: StateFile::new(disk.clone(), dir.join("far.json"), Policy::Cache),
            progress: Mutex::default(),
        }
    }

    /// Ignores the files of another store.
    pub(in crate::store) fn load(&self) -> io::Result<SavedProgress> {
        let store = self.format.store_id;
        let shutdown = self.shutdown.load()?.filter(|it| it.store == store).unwrap_or_default();
        let far = self.far.load()?.filter(|it| it.store == store).unwrap_or_default();
        let cancels = STANDARD.decode(shutdown.cancels).unwrap_or_default();
        let cancels = CancelRecord::decode_each(&cancels).flatten();
        Ok(SavedProgress {
            log_end: Lsn(shutdown.log_end),
            cancels: cancels.collect(),
            cancels_from: Lsn(shutdown.cancels_from),
            generation: far.checkpoint,
        })
    }

    /// A segment is deleted once two checkpoints have passed it, so the second one is recorded.
    pub(in crate::store) fn record_checkpoint(&self, checkpoint: &Checkpoint) {
        let latest = (self.format.locate(checkpoint.position).0, checkpoint.compacted_before);
        let mut progress = self.progress.lock();
        progress.position = checkpoint.position;
        let previous = progress.previous.replace(latest);
        let file = FarFile { store: self.format.store_id, checkpoint: checkpoint.generation };
        if previous != progress.saved && save(&self.far, &file) {
            progress.saved = previous;
        }
    }

    /// The log must be synced up to `log_end`.
    pub(in crate::store) fn record_shutdown(&self, log_end: Lsn, cancels: &[CancelRecord]) {
        let mut bytes = Vec::new();
        for record in &cancels[cancels.len().saturating_sub(MAX_CANCELS)..] {
            record.encode(&mut bytes);
        }
        let is_complete = cancels.len() <= MAX_CANCELS;
        let file = ShutdownFile {
            store: self.format.store_id,
            log_end: log_end.0,
            cancels: STANDARD.encode(bytes),
            cancels_from: if is_complete { self.progress.lock().position.0 } else { log_end.0 },
        };
        save(&self.shutdown, &file);
    }
}

/// Returns whether it succeeded.
fn save<T: Serialize + DeserializeOwned + Send + 'static>(file: &StateFile<T>, value: &T) -> bool {
    let saved = file.save_blocking(value);
    if let Err(err) = &saved {
        tracing::warn!(%err, "cannot write {}", file.path().display());
    }
    saved.is_ok()
}
