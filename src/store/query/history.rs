//! The history records how messages completed. Its files are append-only; a new one is started
//! every hour and at startup.
//!
//! ```text
//! history/{number}.hist, numbered in ascending order; times are epoch ms
//!  0 "RMQTHIST" │ 8 u32 version 4 │ 12 u32 header bytes 32 │ 16 u64 store id │ 24 i64 start time
//! 32 blocks: u32 data bytes │ u32 CRC-32 of the rest │ i64 base time │ data, see `record`
//! history/{number}.names: Bloom filter of the ids and keys in a sealed file, see `bloom`
//! ```
//!
//! Version 3 has no labels. In version 2 the checksum also covers only the data. Version 1 also has
//! no base time.
//!
//! Writes are asynchronous, and synced only when a file is sealed: a crash may lose the last second,
//! a power failure the last 30 seconds. The files are the first to go when disk space is low.

mod actor_table;
mod bloom;
mod file_filters;
mod file_reader;
mod files;
mod identity;
mod labels;
mod record;
mod search;
mod varint;
mod version_1;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;

use self::file_filters::{FileFilters, list_files};
use self::files::HistoryFiles;
pub(crate) use self::files::{HistoryGap, verify};
pub use self::identity::Identity;
pub(crate) use self::labels::{EncodedLabels, TagReader};
use self::record::HistoryBlock;
pub use self::record::HistoryRecord;
pub(crate) use self::record::{ChangedBy, Completed, HistoryDetails};
pub(super) use self::search::HistoryLookup;
pub(crate) use self::writer::{HistoryWriter, MAX_REPLACED_BYTES, MAX_TOTAL_BYTES};
use crate::clock::{Clock, EpochMs, millis};
use crate::config::topic_scope::TopicScope;
use crate::domain::ending::EndedAs;
use crate::store::completion::Completion;
use crate::store::encoding::u64_at;
use crate::store::keys::hash::{key_hash, unique_key_hash};
use crate::store::message::{Held, TimerId};

/// The directories of the main history and [`History::replaced`], relative to the data directory.
pub(crate) const DIRS: [&str; 2] = ["history", "history/replaced"];
/// A block of this size is written immediately.
const BLOCK_BYTES: usize = 256 << 10;
/// A query with at most this many hashes is first checked against the filters alone.
const FEW_HASHES: usize = 16;
/// Records are dropped while this many bytes are waiting to be written.
const MAX_BUFFERED_BYTES: usize = 8 << 20;
/// How long a batch waits for more records.
const LINGER: Duration = Duration::from_secs(1);
/// How often an idle writer looks for expired files, unless the retention is shorter.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// Selects history records by id or key, or selects the most recent ones.
#[derive(Debug, Default)]
pub struct HistoryQuery {
    ids: BTreeSet<TimerId>,
    /// Key hashes, as in [`Identity`].
    keys: BTreeSet<u64>,
    filter: Option<HistoryFilter>,
    test: Option<Box<dyn HistoryTest>>,
    due_ms: Option<Range<EpochMs>>,
    /// The records with one of these ids or keys that a takeover has not loaded yet.
    pub(in crate::store) unloaded: Vec<HistoryRecord>,
    /// Leaves out [`History::replaced`].
    pub(crate) skips_replaced: bool,
}

/// A further condition for the records of a list.
pub(crate) trait HistoryTest: std::fmt::Debug + Send + Sync {
    fn matches_completed(&self, details: &HistoryDetails) -> bool;
}

/// The completions that a [`HistoryFilter`] selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Delivered,
    /// Also if a broker may have the message.
    Cancelled,
}

/// Selects the most recent records with a given kind of completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HistoryFilter {
    pub(crate) end: End,
    /// If set, only these of the cancelled messages match.
    pub(crate) ended_as: Option<EndedAs>,
    pub(crate) topics: TopicScope,
    /// The range of completion times.
    pub(crate) at_ms: Range<EpochMs>,
    /// Pagination cursor: only earlier records match.
    pub(crate) before: Option<(EpochMs, TimerId)>,
}

impl HistoryFilter {
    fn matches_ending(&self, Completed { id, at_ms, completion }: Completed) -> bool {
        let has_end = match self.end {
            End::Delivered => completion == Completion::Delivered,
            End::Cancelled => completion.is_cancel(),
        };
        has_end
            && self.at_ms.contains(&at_ms)
            && self.before.is_none_or(|before| (at_ms, id) < before)
    }

    fn matches(&self, record: &HistoryRecord) -> bool {
        let has_topic = |details: &HistoryDetails| self.topics.contains(&details.topic);
        self.matches_ending(record.ending)
            && self.ended_as.is_none_or(|wanted| record.ended_as() == Some(wanted))
            && (!self.topics.is_limited() || record.details.as_ref().is_some_and(has_topic))
    }
}

impl HistoryQuery {
    /// Selects the records of these messages.
    pub fn ids(ids: impl IntoIterator<Item = TimerId>) -> Self {
        Self { ids: ids.into_iter().collect(), ..Self::default() }
    }

    /// Matches any of `ids`, or any of the hashes from [`HistoryQuery::hashes_of`].
    pub(crate) fn new(
        ids: impl IntoIterator<Item = TimerId>,
        keys: impl IntoIterator<Item = u64>,
    ) -> Self {
        Self { keys: keys.into_iter().collect(), ..Self::ids(ids) }
    }

    pub(crate) fn recent(filter: HistoryFilter) -> Self {
        Self {
            skips_replaced: filter.end == End::Delivered,
            filter: Some(filter),
            ..Self::default()
        }
    }

    /// Returns the hashes of `key` as a unique key and as a message key in `topic`.
    pub(crate) fn hashes_of(topic: Option<&[u8]>, key: &[u8]) -> impl Iterator<Item = u64> {
        [unique_key_hash(key)].into_iter().chain(topic.map(|topic| key_hash(topic, key)))
    }

    /// Also matches `key` as a unique key or as a message key in `topic`.
    pub(crate) fn or_key(mut self, topic: Option<&[u8]>, key: &[u8]) -> Self {
        self.keys.extend(Self::hashes_of(topic, key));
        self
    }

    /// Matches only the records that pass `test`.
    pub(crate) fn passing(self, test: impl HistoryTest + 'static) -> Self {
        Self { test: Some(Box::new(test)), ..self }
    }

    /// Matches only the records with a due time in this range.
    pub(crate) fn due_in(self, due_ms: Range<EpochMs>) -> Self {
        Self { due_ms: Some(due_ms), ..self }
    }

    fn matches(&self, ending: Completed, keys: &[u8]) -> bool {
        let has = |key: &[u8]| u64_at(key, 0).is_some_and(|key| self.keys.contains(&key));
        match &self.filter {
            Some(filter) => filter.matches_ending(ending),
            None => self.ids.contains(&ending.id) || keys.chunks(8).any(has),
        }
    }

    /// Applies the conditions that need the decoded record.
    fn accepts(&self, record: &HistoryRecord) -> bool {
        let times = self.due_ms.as_ref().zip(record.details.as_ref());
        times.is_none_or(|(range, details)| range.contains(&details.due_ms))
            && self.filter.as_ref().is_none_or(|filter| filter.matches(record))
            && self.passes_test(record)
    }

    fn passes_test(&self, record: &HistoryRecord) -> bool {
        let Some(test) = &self.test else { return true };
        record.details.as_ref().is_some_and(|details| test.matches_completed(details))
    }

    /// Whether it selects the most recent records, and no id or key.
    pub(crate) fn is_list(&self) -> bool {
        self.filter.is_some()
    }

    /// Returns the hashes to test Bloom filters with.
    pub(crate) fn hashes(&self) -> Vec<u64> {
        self.ids.iter().map(|id| bloom::hash_id(*id)).chain(self.keys.iter().copied()).collect()
    }

    /// The hashes of a small query by id or key, for [`History::may_contain`].
    pub(super) fn few_hashes(&self) -> Option<Vec<u64>> {
        let is_small = self.filter.is_none() && self.ids.len() + self.keys.len() <= FEW_HASHES;
        is_small.then(|| self.hashes())
    }
}

/// The result of a query.
#[derive(Debug, Default)]
pub(crate) struct HistoryMatches {
    /// Newest first.
    pub(crate) records: Vec<HistoryRecord>,
    /// If set, further records may have matched. A read error takes precedence over damage.
    pub(crate) gap: Option<HistoryGap>,
}

/// The shared handle that records completions and serves history queries.
pub(crate) struct History {
    files: HistoryFiles,
    retention: Duration,
    clock: Arc<dyn Clock>,
    buffer: Mutex<WriteBuffer>,
    wakeup: Condvar,
    written: Condvar,
    filters: FileFilters,
    tag_reader: OnceLock<TagReader>,
    /// A separate, small history of replaced messages, so that frequent replacements do not evict
    /// deliveries. It has its own writer, and queries include it.
    pub(in crate::store) replaced: Option<Arc<Self>>,
}

#[derive(Default)]
struct WriteBuffer {
    /// Whether the writer thread accepts records.
    running: bool,
    batch: HistoryBatch,
    /// The batch being written.
    in_flight: Arc<HistoryBatch>,
}

/// Records that are written as one block.
#[derive(Default)]
struct HistoryBatch {
    base_ms: EpochMs,
    block: HistoryBlock,
    /// The Bloom filter hashes of its records.
    hashes: Vec<u64>,
    /// Whether a caller is waiting in [`History::flush`].
    is_awaited: bool,
}

// === impl History ===

impl History {
    /// Creates a history that discards records until [`History::start`] is called.
    pub(crate) fn new(
        data_dir: &Path,
        store_id: u64,
        clock: Arc<dyn Clock>,
        retention: Duration,
        damage_count: Counter,
    ) -> Self {
        let [main, replaced] = DIRS.map(|dir| Self {
            filters: FileFilters::new(data_dir.join(dir), store_id),
            files: HistoryFiles::new(data_dir.join(dir), store_id, damage_count.clone()),
            retention,
            clock: Arc::clone(&clock),
            buffer: Mutex::default(),
            wakeup: Condvar::new(),
            written: Condvar::new(),
            tag_reader: OnceLock::new(),
            replaced: None,
        });
        Self { replaced: Some(replaced.into()), ..main }
    }

    pub(crate) fn start(&self) {
        self.buffer.lock().running = true;
    }

    /// Makes the writer thread write the buffered records and exit.
    pub(crate) fn stop(&self) {
        self.buffer.lock().running = false;
        self.wakeup.notify_one();
        self.replaced.iter().for_each(|it| it.stop());
    }

    pub(crate) fn set_tag_reader(&self, read_tag: TagReader) {
        self.tag_reader.get_or_init(|| read_tag);
    }

    pub(crate) fn identity_of(&self, held: &Held) -> Identity {
        match self.tag_reader.get() {
            Some(read_tag) => Identity::with_tag(held, *read_tag),
            None => Identity::of(held),
        }
    }

    /// Records that a message has just completed.
    pub(crate) fn record(&self, identity: &Identity, completion: Completion) {
        let ending = Completed { id: identity.id, at_ms: self.now_ms(), completion };
        self.add(ending, &identity.details, &identity.keys);
    }

    /// Adds a record from a journal.
    pub(crate) fn insert(&self, record: &HistoryRecord) {
        if let Some(details) = &record.details {
            self.add(record.ending, details, &record.keys);
        }
    }

    pub(crate) fn now_ms(&self) -> EpochMs {
        self.clock.wall_ms()
    }

    /// The completion time of the oldest record that has not expired.
    fn oldest_ms(&self) -> EpochMs {
        self.now_ms().saturating_sub(millis(self.retention))
    }

    fn add(&self, ending: Completed, details: &HistoryDetails, keys: &[u64]) {
        let mut buffer = self.buffer.lock();
        let before = buffer.batch.block.len();
        if !buffer.running || before >= MAX_BUFFERED_BYTES {
            return;
        }
        let HistoryBatch { base_ms, block, hashes, .. } = &mut buffer.batch;
        if block.is_empty() {
            *base_ms = self.now_ms();
        }
        block.add(ending, details, keys, *base_ms);
        hashes.extend(keys);
        hashes.push(bloom::hash_id(ending.id));
        let should_wake = before == 0 || (before < BLOCK_BYTES && block.len() >= BLOCK_BYTES);
        drop(buffer);
        if should_wake {
            self.wakeup.notify_one();
        }
    }

    /// Blocks until all buffered records are written, for at most one second.
    pub(crate) fn flush(&self) {
        let mut buffer = self.buffer.lock();
        buffer.batch.is_awaited = !buffer.batch.block.is_empty();
        self.wakeup.notify_one();
        let is_unwritten =
            |it: &mut WriteBuffer| it.batch.is_awaited || !it.in_flight.block.is_empty();
        self.written.wait_while_for(&mut buffer, is_unwritten, LINGER);
    }

    /// Waits until a batch is large or old enough to write. Returns an empty one while idle, and
    /// `None` after shutdown.
    fn next_batch(&self) -> Option<Arc<HistoryBatch>> {
        let mut buffer = self.buffer.lock();
        buffer.in_flight = Arc::default();
        self.written.notify_all();
        let is_idle = |buffer: &mut WriteBuffer| buffer.running && buffer.batch.block.is_empty();
        let interval = self.retention.clamp(LINGER, EXPIRY_INTERVAL);
        self.wakeup.wait_while_for(&mut buffer, is_idle, interval);
        if buffer.batch.block.is_empty() {
            return if buffer.running { Some(Arc::default()) } else { None };
        }
        let should_linger = |buffer: &mut WriteBuffer| {
            buffer.running && !buffer.batch.is_awaited && buffer.batch.block.len() < BLOCK_BYTES
        };
        self.wakeup.wait_while_for(&mut buffer, should_linger, LINGER);
        buffer.in_flight = Arc::new(std::mem::take(&mut buffer.batch));
        Some(Arc::clone(&buffer.in_flight))
    }

    /// Whether any record may have one of `hashes`. Reads no history file.
    pub(super) fn may_contain(&self, hashes: &[u64]) -> io::Result<bool> {
        let has = |batch: &HistoryBatch| hashes.iter().any(|hash| batch.hashes.contains(hash));
        // Search memory first: a batch is only dropped from memory once it is in a file.
        let buffer = self.buffer.lock();
        if has(&buffer.batch) || has(&buffer.in_flight) {
            return Ok(true);
        }
        drop(buffer);
        if self.filters.numbers()?.iter().any(|number| self.filters.may_contain(*number, hashes)) {
            return Ok(true);
        }
        self.replaced.as_ref().map_or(Ok(false), |it| it.may_contain(hashes))
    }

    /// The size of each file, by the number that [`History::scrub`] takes.
    pub(crate) fn file_sizes(&self) -> BTreeMap<u64, u64> {
        list_files(&self.files.dir).unwrap_or_default()
    }

    /// Reads a file and its filter, and reports any damage.
    pub(crate) fn scrub(&self, number: u64) {
        let read = self.files.read(number, &|_, _| false, &mut |_| {});
        if let Err(err) = read.and_then(|_| self.files.check_filter(number)) {
            tracing::warn!(number, %err, "scrub cannot read a history file");
        }
    }
}

#[cfg(test)]
mod tests;
