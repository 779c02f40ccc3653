//! The part of the key index that leads to cancel records. It is a column family of its own, so
//! that a sweep of the messages does not rewrite it.
//!
//! ```text
//! u64 hash of a search │ u32 cancel file │ u64 offset of a block ─► nothing
//! 24 bytes of 0xFF ─► per cancel file: u32 number │ u64 indexed length
//! ```
//!
//! A search reads the blocks that the index names, and whatever is not indexed yet. So it is only
//! slower while the index is behind or missing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use arc_swap::ArcSwapOption;

use super::database::KeyDatabase;
use crate::store::cancel_record::{CancelRecord, CancelSearch};
use crate::store::encoding::{PutFields, u32_at, u64_at};
use crate::store::far::{CancelBlocks, CancelFile};
use crate::store::log::lock_and_format::Format;

/// Fewer bytes are read faster than they are indexed.
pub(in crate::store) const MIN_INDEXED_BYTES: u64 = 256 << 10;
/// About 600,000 records. Lookups may wait for one step.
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

/// The numbers of the cancel files that have not expired.
#[derive(Debug, Default)]
pub(super) struct LiveCancelFiles(ArcSwapOption<BTreeSet<u32>>);

impl LiveCancelFiles {
    /// Always false until the files are known.
    pub(super) fn is_obsolete(&self, key: &[u8]) -> bool {
        let live = self.0.load();
        live.as_ref().zip(block_of(key)).is_some_and(|(live, (file, _))| !live.contains(&file))
    }
}

impl KeyDatabase {
    fn indexed_cancels(&self) -> io::Result<BTreeMap<u32, u64>> {
        let bytes = self.cancel_value(PROGRESS_KEY)?.unwrap_or_default();
        Ok(bytes.chunks(12).filter_map(|it| u32_at(it, 0).zip(u64_at(it, 4))).collect())
    }

    pub(super) fn locate_cancels(&self, searches: &[CancelSearch]) -> io::Result<CancelBlocks> {
        // First, because the entries are at least as new then.
        let mut blocks = CancelBlocks { indexed: self.indexed_cancels()?, ..Default::default() };
        if !blocks.indexed.is_empty() {
            let hashes: BTreeSet<_> = searches.iter().map(|search| search.hash()).collect();
            self.visit_cancel_keys(hashes, |key| blocks.matches.extend(block_of(key)))?;
        }
        Ok(blocks)
    }

    /// Indexes the next records. Returns whether more are waiting. A damaged block is never passed,
    /// so every search finds the damage.
    pub(super) fn index_cancels(
        &self,
        files: &[CancelFile],
        far_dir: &Path,
        format: &Format,
    ) -> io::Result<bool> {
        let numbers = files.iter().map(|file| file.number).collect::<BTreeSet<_>>();
        self.live_cancel_files.0.store(Some(numbers.into()));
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
                end =
                    file.read(far_dir, format, start..start + remaining, &mut add).unwrap_or(start);
                remaining = remaining.saturating_sub(end - start);
            }
            progress.put_u32s([file.number]);
            progress.put_u64s([end]);
        }
        if remaining < MAX_STEP_BYTES {
            keys.sort_unstable();
            keys.dedup();
            let entries = keys.iter().map(|key| (&key[..], &[][..]));
            self.ingest_cancels(entries.chain([(PROGRESS_KEY, &progress[..])]))?;
        }
        Ok(remaining == 0)
    }
}
