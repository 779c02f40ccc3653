//! A standby's copies of one queue, in a RocksDB database under `journal/copies/`. They are derived
//! from the queue, so the database has no write-ahead log and does not survive a restart.
//!
//! ```text
//! 'm' due time, key ─► the hold record       'k' key ─► due time
//! 'h' ring position ─► a tombstone record    't' hash of a transaction mark ─► acceptance time
//! 'c' latest due time, key ─► the tombstone record of a cancel
//! 'w' hash in the cancel record of a transaction ─► the time until which it is needed
//! ```

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rocksdb::compaction_filter::Decision;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompactionStyle, DBCompressionType,
    Options, WriteBatch,
};
use tokio::runtime::Handle;

use super::record::{Record, has_details, is_repeated_cancel, take_record};
use crate::clock::{Clock, EpochMs};
use crate::disk::Disk;
use crate::intercept::transaction_marks::is_transaction_mark;
use crate::store::{CancelRecord, HistoryQuery, HistoryRecord, MessageKey};
use crate::sync::Mutex;
use crate::util::database::{check_room, limit_log};

pub(super) const MESSAGES: u8 = b'm';
pub(super) const TOMBSTONES: u8 = b'h';
const CANCELS: u8 = b'c';
const DUE_TIMES: u8 = b'k';
const TRANSACTIONS: u8 = b't';
const WITHDRAWN_TRANSACTIONS: u8 = b'w';

/// The latest tombstones become the history of a new owner.
const MAX_TOMBSTONES: u64 = 1_000_000;
/// Brokers stop checking a transaction back after about 15 minutes.
const TRANSACTION_TTL_MS: i64 = 24 * 3_600_000;
/// The last record written may be the short-lived one, whose counterpart lasts this much longer.
const WITHDRAWN_TRANSACTION_TTL_MS: i64 = 72 * 3_600_000;
/// How long a cancel is kept after its latest due time.
pub(super) const CANCEL_TTL_MS: i64 = 3_600_000;
/// Each data directory issues ascending ids from a random start.
const ID_RANGE_BITS: u32 = 40;
const MAX_ID_RANGES: usize = 4_096;
const MEMTABLE_BYTES: usize = 16 << 20;
const CACHE_BYTES: usize = 8 << 20;
/// Larger values go to blob files, which RocksDB never rewrites. They need no garbage collection,
/// because each compaction pass of the journal replaces every message.
const MIN_BLOB_BYTES: u64 = 256;
/// Loading reads the blob files in no order. A million messages of 1 KiB have about 90.
const MAX_OPEN_FILES: i32 = 128;
const PAGE_BYTES: usize = 4 << 20;

/// All methods block on the disk.
pub(super) struct Copies {
    /// `None` only while it is dropped.
    database: Option<Database>,
    messages: AtomicU64,
    tombstones: AtomicU64,
    /// The highest id so far in each range. A new message exceeds it, and so needs no lookup.
    highest_ids: Mutex<HashMap<u64, u64>>,
}

/// Fields are dropped in order: the database closes before its files are deleted.
struct Database {
    db: DB,
    _dir: DirGuard,
}

struct DirGuard(PathBuf);

impl Copies {
    pub(super) fn create(dir: PathBuf, clock: Arc<dyn Clock>) -> anyhow::Result<Self> {
        check_room(&Disk::default(), &dir)?;
        let dir = DirGuard(dir);
        let database = Database { db: DB::open(&options(clock)?, &dir.0)?, _dir: dir };
        let (messages, tombstones, highest_ids) = Default::default();
        Ok(Self { database: Some(database), messages, tombstones, highest_ids })
    }

    fn db(&self) -> anyhow::Result<&DB> {
        self.database.as_ref().map(|it| &it.db).ok_or_else(|| anyhow::anyhow!("closed"))
    }

    /// The number of pending messages.
    pub(super) fn len(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// Only one thread may call this at a time.
    pub(super) fn apply(&self, records: &[(Record, Bytes)]) -> anyhow::Result<()> {
        let (db, mut batch, mut count) = (self.db()?, WriteBatch::default(), self.len());
        // The batch is not readable before it is written.
        let mut written = HashMap::<MessageKey, Option<[u8; 8]>>::with_capacity(records.len());
        for (record, encoded) in records {
            if let Record::Tombstone(key, tombstone) = record
                && tombstone.completion().is_cancel()
            {
                put_cancel(&mut batch, *key, tombstone, encoded);
            }
            let (key, due) = match record {
                // A pending message with its key has been restored from a backup since.
                Record::Tombstone(_, tombstone) if is_repeated_cancel(tombstone) => continue,
                Record::Hold(key, hold) => (*key, Some(sortable(hold.due_ms))),
                Record::Tombstone(key, _) => (*key, None),
                Record::Overrides(_) => continue,
            };
            let id = key_bytes(key);
            let (index_key, message_key) = ([&[DUE_TIMES], &id[..]].concat(), |due: [u8; 8]| {
                [&[MESSAGES], &due[..], &id].concat()
            });
            let is_new = self.is_new(key.id.0);
            let previous = match written.insert(key, due) {
                Some(previous) => previous,
                None if is_new => None,
                None => db.get_pinned(&index_key)?.and_then(|due| due.first_chunk().copied()),
            };
            count = (count + u64::from(due.is_some())).saturating_sub(previous.is_some().into());
            if let Some(previous) = previous.filter(|previous| Some(*previous) != due) {
                batch.delete(message_key(previous));
            }
            if let Some(due) = due {
                batch.put(&index_key, due);
                batch.put(message_key(due), encoded);
            }
            if let Record::Tombstone(_, tombstone) = record {
                batch.delete(&index_key);
                if has_details(tombstone) {
                    let position = self.tombstones.fetch_add(1, Ordering::Relaxed) % MAX_TOMBSTONES;
                    batch.put(numbered(TOMBSTONES, position), encoded);
                }
            }
            if let Record::Hold(_, hold) = record {
                for mark in hold.keys.split(|it| *it == b' ').filter(|it| is_transaction_mark(it)) {
                    batch.put(
                        transaction_key(&hold.lane.topic, mark),
                        hold.accepted_ms.to_be_bytes(),
                    );
                }
            }
        }
        db.write_without_wal(batch)?;
        self.messages.store(count, Ordering::Relaxed);
        Ok(())
    }

    /// Records an id. False if it may have occurred before.
    fn is_new(&self, id: u64) -> bool {
        let mut ranges = self.highest_ids.lock();
        let has_room = ranges.len() < MAX_ID_RANGES;
        match ranges.entry(id >> ID_RANGE_BITS) {
            Entry::Occupied(highest) if id <= *highest.get() => false,
            Entry::Vacant(_) if !has_room => false,
            range => {
                range.insert_entry(id);
                true
            }
        }
    }

    /// Whether the message is pending.
    pub(super) fn contains(&self, key: MessageKey) -> anyhow::Result<bool> {
        let ranges = self.highest_ids.lock();
        let is_excluded = match ranges.get(&(key.id.0 >> ID_RANGE_BITS)) {
            Some(highest) => key.id.0 > *highest,
            None => ranges.len() < MAX_ID_RANGES,
        };
        drop(ranges);
        if is_excluded {
            return Ok(false);
        }
        Ok(self.db()?.get_pinned([&[DUE_TIMES], &key_bytes(key)[..]].concat())?.is_some())
    }

    /// Whether a message with one of these marks has been in the queue, or was withdrawn from it.
    pub(super) fn has_transaction(&self, topic: &[u8], marks: &[String]) -> anyhow::Result<bool> {
        for mark in marks {
            let held = transaction_key(topic, mark.as_bytes());
            let withdrawn = CancelRecord::transaction_keys(topic, mark)
                .map(|key| numbered(WITHDRAWN_TRANSACTIONS, key.hash));
            for key in withdrawn.into_iter().chain([held]) {
                if self.db()?.get_pinned(key)?.is_some() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Reads [`MESSAGES`] by due time, or [`TOMBSTONES`]. The cursor starts as that one byte, or
    /// as [`cancels_from`].
    pub(super) fn read_page(&self, cursor: &mut Vec<u8>) -> anyhow::Result<Vec<Record>> {
        let (mut entries, kind) = (self.db()?.raw_iterator(), cursor.first().copied());
        let (mut page, mut bytes) = (Vec::new(), 0);
        entries.seek(&cursor);
        while let Some((key, value)) = entries.item()
            && key.first().copied() == kind
            && bytes < PAGE_BYTES
        {
            let record = take_record(&mut Bytes::copy_from_slice(value));
            page.push(record.ok_or_else(|| anyhow::anyhow!("a copy is corrupt"))?);
            bytes += value.len();
            cursor.clear();
            cursor.extend(key.iter().chain(&[0]));
            entries.next();
        }
        entries.status()?;
        Ok(page)
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        let database = self.database.take();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(database));
        }
    }
}

impl Drop for DirGuard {
    fn drop(&mut self) {
        // What remains is deleted at the next start.
        drop(std::fs::remove_dir_all(&self.0));
    }
}

fn put_cancel(batch: &mut WriteBatch, key: MessageKey, tombstone: &HistoryRecord, encoded: &[u8]) {
    let due_ms = tombstone.latest_due_ms().unwrap_or_default();
    batch.put([cancels_from(due_ms), key_bytes(key)].concat(), encoded);
    if CancelRecord::from_journal(key, due_ms, "", tombstone.completion()).is_transaction() {
        batch.put(numbered(WITHDRAWN_TRANSACTIONS, key.hash), due_ms.to_be_bytes());
    }
}

/// The cursor for the cancels whose latest due time is at or after `due_ms`.
pub(super) fn cancels_from(due_ms: EpochMs) -> Vec<u8> {
    [&[CANCELS], &sortable(due_ms)[..]].concat()
}

fn key_bytes(key: MessageKey) -> Vec<u8> {
    [key.id.0.to_be_bytes(), key.hash.to_be_bytes()].concat()
}

fn sortable(due_ms: EpochMs) -> [u8; 8] {
    (due_ms.cast_unsigned() ^ 1 << 63).to_be_bytes()
}

fn numbered(kind: u8, number: u64) -> Vec<u8> {
    [&[kind], &number.to_be_bytes()[..]].concat()
}

fn transaction_key(topic: &[u8], mark: &[u8]) -> Vec<u8> {
    numbered(TRANSACTIONS, HistoryQuery::hashes_of(Some(topic), mark).last().unwrap_or_default())
}

fn options(clock: Arc<dyn Clock>) -> Result<Options, rocksdb::Error> {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES)?);
    // Partitioned indexes and filters in the cache keep memory independent of the message count.
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_bloom_filter(10.0, false);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::None);
    // Every file spans all due times, so leveled compaction would keep rewriting all keys.
    options.set_compaction_style(DBCompactionStyle::Universal);
    options.set_level_zero_file_num_compaction_trigger(8);
    options.set_write_buffer_size(MEMTABLE_BYTES);
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.02);
    options.set_enable_blob_files(true);
    options.set_min_blob_size(MIN_BLOB_BYTES);
    options.set_max_open_files(MAX_OPEN_FILES);
    options.set_table_cache_num_shard_bits(0);
    options.set_bytes_per_sync(1 << 20);
    limit_log(&mut options);
    options.set_compaction_filter("expiry", move |_, key, value| {
        if key.first() == Some(&CANCELS) {
            let oldest = cancels_from(clock.wall_ms().saturating_sub(CANCEL_TTL_MS));
            return if *key < *oldest { Decision::Remove } else { Decision::Keep };
        }
        let ttl_ms = match key.first() {
            Some(&TRANSACTIONS) => TRANSACTION_TTL_MS,
            Some(&WITHDRAWN_TRANSACTIONS) => WITHDRAWN_TRANSACTION_TTL_MS,
            _ => return Decision::Keep,
        };
        let since_ms = value.first_chunk().map(|it| i64::from_be_bytes(*it));
        let age_ms = since_ms.map(|since_ms| clock.wall_ms().saturating_sub(since_ms));
        if age_ms > Some(ttl_ms) { Decision::Remove } else { Decision::Keep }
    });
    Ok(options)
}
