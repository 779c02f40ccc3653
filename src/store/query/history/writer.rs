//! The thread that writes history files and enforces their retention.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;

use super::bloom::BloomFilter;
use super::file_filters::{filter_path, list_files};
use super::{BLOCK_HEADER_LEN, HEADER_LEN, History, HistoryBatch, KIND, collect_hashes};
use crate::clock::EpochMs;
use crate::disk::Disk;
use crate::store::encoding::{PutFields, i64_at, u32_of};

/// Maximum size of all files. Three days at 1,000 messages per second take 11.6 GiB.
const MAX_TOTAL_BYTES: u64 = 12 << 30;
/// The size at which a file is rolled. Retention removes whole files.
const MAX_FILE_BYTES: u64 = 32 << 20;
const MAX_FILE_AGE_MS: i64 = 3_600_000;

pub(super) fn path_of(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:012}.hist"))
}

/// State of the history thread.
pub(crate) struct HistoryWriter {
    pub(crate) history: Arc<History>,
    pub(crate) disk: Disk,
    /// How long records are kept.
    pub(crate) retention: Duration,
    /// Below this many free bytes, new records are dropped and old files are removed.
    pub(crate) min_free: u64,
    pub(crate) gauge: Gauge,
}

/// The file being appended to.
struct ActiveFile {
    file: File,
    path: PathBuf,
    len: u64,
    start_ms: EpochMs,
}

// === impl HistoryWriter ===

impl HistoryWriter {
    /// Writes batches until the history is stopped.
    pub(crate) fn run(self) {
        // The last file of the previous run has no filter yet.
        self.write_missing_filters();
        let mut active = None;
        let mut failing = false;
        while let Some(batch) = self.history.next_batch() {
            match self.write(&batch, &mut active) {
                Ok(()) => failing = false,
                // The next batch overwrites any partial write.
                Err(err) if !std::mem::replace(&mut failing, true) => {
                    let dir = self.history.dir.display();
                    tracing::warn!(%dir, %err, "cannot write message history; dropping records");
                }
                Err(_) => {}
            }
        }
    }

    fn write(&self, batch: &HistoryBatch, active: &mut Option<ActiveFile>) -> io::Result<()> {
        std::fs::create_dir_all(&self.history.dir)?;
        if self.disk.free(&self.history.dir)? < self.min_free {
            return self.remove_oldest();
        }
        let now_ms = self.history.clock.wall_ms();
        let full = |file: &ActiveFile| {
            file.len >= MAX_FILE_BYTES || !(0..MAX_FILE_AGE_MS).contains(&(now_ms - file.start_ms))
        };
        if active.as_ref().is_none_or(full) {
            *active = None;
            self.enforce_retention(now_ms)?;
            self.write_missing_filters();
            *active = Some(self.create_file(now_ms)?);
        }
        let Some(file) = active else { return Ok(()) };
        let messages = batch.block.bytes();
        // Update the filter while queries can still find the batch in memory.
        self.history.filters.add_to_active(&batch.hashes);
        let mut block = Vec::with_capacity(HEADER_LEN + BLOCK_HEADER_LEN + messages.len());
        if file.len == 0 {
            block.extend(KIND.encode_header(self.history.store_id));
            block.put_i64(file.start_ms);
        }
        block.put_u32s([u32_of(messages.len()), crc32fast::hash(&messages)]);
        block.put_i64(batch.base_ms);
        block.extend(messages);
        self.disk.write_at(&file.file, &file.path, &block, file.len)?;
        file.len += block.len() as u64;
        Ok(())
    }

    fn create_file(&self, now_ms: EpochMs) -> io::Result<ActiveFile> {
        let dir = &self.history.dir;
        let last = list_files(dir)?.last_key_value().map_or(0, |(number, _)| *number);
        let path = path_of(dir, last + 1);
        let file = self.disk.create(&path)?;
        self.history.filters.set_active(last + 1);
        Ok(ActiveFile { file, path, len: 0, start_ms: now_ms })
    }

    /// Writes the missing Bloom filters. Call only while no file is active.
    fn write_missing_filters(&self) {
        let dir = &self.history.dir;
        let write_filter = |number| {
            let (file, path) = (path_of(dir, number), filter_path(dir, number));
            if path.exists() {
                return Ok(());
            }
            let (read, mut hashes) =
                collect_hashes(|collect| self.history.read(&file, collect, &mut |_| {}));
            read?;
            hashes.sort_unstable();
            hashes.dedup();
            let mut filter = BloomFilter::new(hashes.len(), self.history.store_id);
            filter.add(&hashes);
            self.disk.replace(&path, &filter.encode())
        };
        if let Err(err) =
            list_files(dir).and_then(|files| files.into_keys().try_for_each(write_filter))
        {
            tracing::warn!(%err, "cannot write a Bloom filter; history lookups will be slower");
        }
        self.history.filters.map_sealed();
    }

    /// Removes expired files, and the oldest files while the total size is over the limit.
    fn enforce_retention(&self, now_ms: EpochMs) -> io::Result<()> {
        let files = list_files(&self.history.dir)?;
        let mut bytes: u64 = files.values().sum();
        let retention_ms = i64::try_from(self.retention.as_millis()).unwrap_or(i64::MAX);
        let mut numbers: VecDeque<_> = files.into_iter().collect();
        while let Some((number, len)) = numbers.pop_front() {
            // A file's time range ends where the next file's starts.
            let end_ms = numbers.front().and_then(|(next, _)| self.read_start_ms(*next));
            let is_old = end_ms.is_some_and(|end_ms| end_ms < now_ms.saturating_sub(retention_ms));
            if !is_old && bytes <= MAX_TOTAL_BYTES - MAX_FILE_BYTES {
                break;
            }
            self.remove(number)?;
            bytes -= len;
        }
        self.gauge.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        Ok(())
    }

    fn remove(&self, number: u64) -> io::Result<()> {
        self.disk.unlink(&path_of(&self.history.dir, number))?;
        self.history.filters.forget(number);
        self.disk.unlink(&filter_path(&self.history.dir, number))
    }

    fn read_start_ms(&self, number: u64) -> Option<EpochMs> {
        let mut header = [0; HEADER_LEN];
        File::open(path_of(&self.history.dir, number)).ok()?.read_exact(&mut header).ok()?;
        i64_at(&header, 24)
    }

    /// Frees disk space by removing the oldest file, unless it is the only one.
    fn remove_oldest(&self) -> io::Result<()> {
        let files = list_files(&self.history.dir)?;
        match files.first_key_value().filter(|_| files.len() > 1) {
            Some((number, _)) => self.remove(*number),
            None => Ok(()),
        }
    }
}
