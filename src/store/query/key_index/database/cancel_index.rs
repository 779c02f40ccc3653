//! The part of the key index that leads to cancel records. It is a column family of its own, so
//! that a sweep of the messages does not rewrite it.
//!
//! ```text
//! u64 hash of a search │ u32 cancel file │ u64 offset of a block ─► nothing
//! 24 bytes of 0xFF ─► per cancel file: u32 number │ u64 indexed length
//! ```
//!
//! A search reads the blocks found in the index, and all blocks that are not indexed yet. An
//! outdated or missing index therefore affects only its speed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rocksdb::compaction_filter::Decision;
use rocksdb::{ColumnFamilyDescriptor, Options, ReadOptions};

use super::KeyDatabase;
use crate::disk::failure::database_error;
use crate::store::cancel_record::{CancelRecord, CancelSearch};
use crate::store::directory::data_dir::DataDir;
use crate::store::encoding::{PutFields, u32_at, u64_at};
use crate::store::far::{CancelBlocks, CancelFile};

const FAMILY: &str = "cancels";
/// Records are indexed once this many bytes are waiting. Below that, scanning them is cheaper.
pub(in crate::store) const MIN_INDEXED_BYTES: u64 = 256 << 10;
/// The bytes indexed per step: about 600,000 records.
const MAX_STEP_BYTES: u64 = 32 << 20;
/// Sorts after all other keys.
const PROGRESS_KEY: &[u8] = &[0xFF; 24];

type BlockKey = [u8; 20];

fn block_key(hash: u64, file: u32, offset: u64) -> BlockKey {
    let mut key = [0; 20];
    key[..8].copy_from_slice(&hash.to_be_bytes());
    key[8..12].copy_from_slice(&file.to_be_bytes());
    key[12..].copy_from_slice(&offset.to_be_bytes());
    key
}

/// The file number and the offset. `None` for the progress key.
fn block_of(key: &[u8]) -> Option<(u32, u64)> {
    let (file, offset) = key.get(8..)?.split_first_chunk()?;
    Some((u32::from_be_bytes(*file), u64::from_be_bytes(offset.try_into().ok()?)))
}

/// The numbers of the cancel files that have not expired. `None` until they are known.
pub(super) type LiveCancelFiles = ArcSwapOption<BTreeSet<u32>>;

/// Any compaction removes the entries of expired files. RocksDB runs one at least monthly.
pub(super) fn descriptor(base: &Options, live: &Arc<LiveCancelFiles>) -> ColumnFamilyDescriptor {
    let live = Arc::clone(live);
    let mut options = base.clone();
    options.set_compaction_filter("expired", move |_, key, _| {
        match (&*live.load(), block_of(key)) {
            (Some(live), Some((file, _))) if !live.contains(&file) => Decision::Remove,
            _ => Decision::Keep,
        }
    });
    ColumnFamilyDescriptor::new(FAMILY, options)
}

impl KeyDatabase {
    fn indexed_cancels(&self) -> io::Result<BTreeMap<u32, u64>> {
        let bytes = self.db.get_cf(self.family(FAMILY)?, PROGRESS_KEY).map_err(database_error)?;
        let bytes = bytes.unwrap_or_default();
        Ok(bytes.chunks(12).filter_map(|it| u32_at(it, 0).zip(u64_at(it, 4))).collect())
    }

    pub(in super::super) fn locate_cancels(
        &self,
        searches: &[CancelSearch],
    ) -> io::Result<CancelBlocks> {
        // The progress is read first, so the entries are at least as new.
        let mut blocks = CancelBlocks { indexed: self.indexed_cancels()?, ..Default::default() };
        if blocks.indexed.is_empty() {
            return Ok(blocks);
        }
        let mut options = ReadOptions::default();
        options.set_prefix_same_as_start(true);
        let mut entries = self.db.raw_iterator_cf_opt(self.family(FAMILY)?, options);
        for hash in searches.iter().map(|search| search.hash()).collect::<BTreeSet<_>>() {
            entries.seek(hash.to_be_bytes());
            while let Some(key) = entries.key() {
                blocks.matches.extend(block_of(key));
                entries.next();
            }
            entries.status().map_err(database_error)?;
        }
        Ok(blocks)
    }

    /// Indexes the next records. Returns whether more are waiting. It stops at a damaged block, so
    /// every search reads that block and notices.
    pub(in super::super) fn index_cancels(
        &self,
        files: &[CancelFile],
        dir: &DataDir,
    ) -> io::Result<bool> {
        let files: Vec<_> = files.iter().filter(|file| !file.is_transient).collect();
        let numbers = files.iter().map(|file| file.number).collect::<BTreeSet<_>>();
        self.live_cancel_files.store(Some(numbers.into()));
        let indexed = self.indexed_cancels()?;
        let start_of = |file: &CancelFile| indexed.get(&file.number).copied().unwrap_or_default();
        let waiting: u64 = files.iter().map(|file| file.len.saturating_sub(start_of(file))).sum();
        if waiting < MIN_INDEXED_BYTES || self.is_in_memory() || !self.has_room() {
            return Ok(false);
        }
        let mut keys = Vec::new();
        let mut progress = Vec::new();
        let mut remaining = MAX_STEP_BYTES;
        for file in files {
            let start = start_of(file);
            let mut end = start;
            if start < file.len && remaining > 0 {
                let mut add = |offset, record: &CancelRecord| {
                    keys.extend(
                        record.searches().map(|it| block_key(it.hash(), file.number, offset)),
                    );
                };
                // The search that needs an unreadable file reports the error.
                end = file.read(dir, start..start + remaining, &mut add).unwrap_or(start);
                remaining = remaining.saturating_sub(end - start);
            }
            progress.put_u32s([file.number]);
            progress.put_u64s([end]);
        }
        if remaining < MAX_STEP_BYTES {
            keys.sort_unstable();
            keys.dedup();
            self.ingest(FAMILY, |file| {
                keys.iter().try_for_each(|key| file.put(key, b""))?;
                file.put(PROGRESS_KEY, &progress)
            })?;
        }
        Ok(remaining == 0)
    }
}
