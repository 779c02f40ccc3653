//! The history records how messages completed. Its files are append-only; a new one is started
//! every hour and at startup.
//!
//! ```text
//! history/{number}.hist, numbered in ascending order; times are epoch ms
//!  0 "RMQTHIST" │ 8 u32 version 2 │ 12 u32 header bytes 32 │ 16 u64 store id │ 24 i64 start time
//! 32 blocks: u32 data bytes │ u32 data CRC-32 │ i64 base time (not in v1) │ data, see `record`
//! history/{number}.names: Bloom filter of the ids and keys in a sealed file, see `bloom`
//! ```
//!
//! Writes are asynchronous and never synced: a crash may lose the last second, a power failure the
//! last 30 seconds. History files are the first to be removed when disk space is low.

mod bloom;
mod record;
mod writer;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use self::bloom::Filter;
use self::record::{Block, IsWanted, read_v1};
pub use self::record::{End, Ending};
pub(crate) use self::record::{Life, Story};
pub(crate) use self::writer::Chronicler;
use self::writer::{files, names_of, path_of};
use crate::clock::{Clock, EpochMs};
use crate::store::encoding::{FileKind, i64_at, u32_at, u64_at};
use crate::store::log::key_hash::{key_hashes, unique_hash, word_hash, words};
use crate::store::message::{Held, TimerId};

const KIND: FileKind = FileKind { magic: b"RMQTHIST", version: 2, header_len: HEADER_LEN };
/// The previous format, which is still readable.
const KIND_1: FileKind = FileKind { version: 1, ..KIND };
const HEADER_LEN: usize = 32;
const BLOCK_HEADER_LEN: usize = 16;
/// A block of this size is written immediately.
const BLOCK: usize = 256 << 10;
/// The number of hashes that the Bloom filter of the active file is sized for.
const ROOM: usize = 2_000_000;
/// Records are dropped while this many bytes are waiting to be written.
const WAITING: usize = 8 << 20;
/// How long a batch waits for more records.
const GATHER: Duration = Duration::from_secs(1);

/// Stands for any topic in key hashes. No real topic is empty.
const ANY: &[u8] = b"";

/// The id, keys and details that the history records for a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    id: TimerId,
    /// Hashes of the unique key and of each message key, the latter with and without the topic.
    keys: Vec<u64>,
    story: Box<Story>,
}

impl Identity {
    /// Extracts the history data from a held message.
    pub fn of(held: &Held) -> Self {
        let hold = &held.hold;
        Self {
            id: held.id,
            keys: key_hashes(&hold.unique_key, &hold.lane.topic, &hold.keys)
                .chain(words(&hold.keys).map(|word| word_hash(ANY, word)))
                .chain(hold.original_id().into_iter().flat_map(|id| [record::ORIGINAL_ID, id.0]))
                .collect(),
            story: Box::new(Story {
                due_ms: hold.due_ms,
                accepted_ms: hold.accepted_ms,
                topic: hold.lane.topic.clone(),
                client: Bytes::copy_from_slice(hold.client.as_bytes()),
                broker: Bytes::copy_from_slice(hold.lane.broker.as_bytes()),
                queue: hold.lane.queue,
                offset: None,
                refusals: 0,
                maybe_sent: false,
                moved: false,
            }),
        }
    }

    /// Records that a delivery attempt got no response, so the broker may have the message.
    pub(crate) fn maybe_sent(&mut self) {
        self.story.maybe_sent = true;
    }

    /// Records that the message was transferred to `proxy`.
    pub(crate) fn moved_to(&mut self, proxy: &str) {
        self.story.moved = true;
        self.story.broker = Bytes::copy_from_slice(proxy.as_bytes());
    }

    /// Records the broker, queue and offset of the delivery, and the number of earlier rejections.
    pub(crate) fn delivered_to(&mut self, broker: &str, at: Option<(i32, u64)>, refusals: u32) {
        if self.story.broker != broker {
            self.story.broker = Bytes::copy_from_slice(broker.as_bytes());
        }
        if let Some((queue, offset)) = at {
            (self.story.queue, self.story.offset) = (queue, Some(offset));
        }
        self.story.refusals = refusals;
    }
}

/// Selects history records by id or key, or selects the most recent ones.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    ids: BTreeSet<TimerId>,
    /// Key hashes, as in [`Identity`].
    keys: BTreeSet<u64>,
    last: Option<Last>,
}

/// Selects the most recent records with a given kind of completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Last {
    pub(crate) end: End,
    pub(crate) topic: Option<Bytes>,
    /// The range of completion times.
    pub(crate) at_ms: Range<EpochMs>,
    /// Pagination cursor: only earlier records match.
    pub(crate) before: Option<(EpochMs, TimerId)>,
}

impl Last {
    fn has(&self, life: &Life) -> bool {
        let Ending { id, at_ms, end } = life.ending;
        let of = |topic: &Bytes| life.story.as_ref().is_some_and(|story| story.topic == *topic);
        end == self.end
            && !life.is_moved()
            && self.at_ms.contains(&at_ms)
            && self.before.is_none_or(|before| (at_ms, id) < before)
            && self.topic.as_ref().is_none_or(of)
    }
}

impl Wanted {
    pub(crate) fn ids(ids: impl IntoIterator<Item = TimerId>) -> Self {
        Self { ids: ids.into_iter().collect(), ..Self::default() }
    }

    /// Matches any of `ids`, or any of the hashes from [`HistoryQuery::hashes_of`].
    pub(crate) fn new(
        ids: impl IntoIterator<Item = TimerId>,
        keys: impl IntoIterator<Item = u64>,
    ) -> Self {
        Self { keys: keys.into_iter().collect(), ..Self::ids(ids) }
    }

    pub(crate) fn last(last: Last) -> Self {
        Self { last: Some(last), ..Self::default() }
    }

    /// Returns the hashes of `key` as a unique key and as a message key in `topic`.
    pub(crate) fn names_of(topic: Option<&[u8]>, key: &[u8]) -> impl Iterator<Item = u64> {
        [unique_hash(key)].into_iter().chain(topic.map(|topic| word_hash(topic, key)))
    }

    /// Also matches `key` as a unique key or as a message key in `topic`.
    pub(crate) fn or_key(mut self, topic: Option<&[u8]>, key: &[u8]) -> Self {
        self.keys.extend(Self::names_of(topic, key));
        self
    }

    /// Also matches the messages that have this local or original id.
    pub(crate) fn or_id(mut self, id: TimerId) -> Self {
        self.ids.insert(id);
        self.keys.insert(id.0);
        self
    }

    /// Also matches a message key in any topic. Records from early releases lack this hash.
    pub(crate) fn or_word(mut self, word: &[u8]) -> Self {
        self.keys.insert(word_hash(ANY, word));
        self
    }

    fn has(&self, id: TimerId, keys: &[u8]) -> bool {
        let has = |key: &[u8]| u64_at(key, 0).is_some_and(|key| self.keys.contains(&key));
        self.last.is_some() || self.ids.contains(&id) || keys.chunks(8).any(has)
    }

    /// Returns the hashes to test Bloom filters with.
    fn names(&self) -> Vec<u64> {
        self.ids.iter().map(|id| bloom::of_id(*id)).chain(self.keys.iter().copied()).collect()
    }
}

/// Collects the `limit` most recent matches.
struct Lives<'a> {
    wanted: &'a Wanted,
    limit: usize,
    /// Ordered by completion time.
    known: BTreeMap<(EpochMs, TimerId), Life>,
}

impl Lives<'_> {
    fn take(&mut self, life: Life) {
        if self.wanted.last.as_ref().is_none_or(|last| last.has(&life)) {
            self.known.insert((life.ending.at_ms, life.ending.id), life);
            if self.known.len() > self.limit {
                self.known.pop_first();
            }
        }
    }

    fn into_last(self) -> Vec<Life> {
        self.known.into_values().rev().collect()
    }
}

/// The shared handle that records completions and serves history queries.
pub(crate) struct History {
    dir: PathBuf,
    store_id: u64,
    clock: Arc<dyn Clock>,
    waiting: Mutex<Unwritten>,
    bell: Condvar,
    written: Condvar,
    growing: Mutex<Names>,
}

/// The Bloom filter of the file being written.
#[derive(Default)]
struct Names {
    /// The file number, or 0 if there is no file.
    number: u64,
    filter: Option<Filter>,
}

impl Names {
    fn add(&mut self, names: &[u64], store_id: u64) {
        self.filter.get_or_insert_with(|| Filter::new(ROOM, store_id)).add(names);
    }

    /// Returns `None` if `number` is not the active file.
    fn may_have(&self, number: u64, names: &[u64]) -> Option<bool> {
        let has = || self.filter.as_ref().is_some_and(|filter| filter.may_have(names));
        (self.number == number).then(has)
    }
}

#[derive(Default)]
struct Unwritten {
    /// Whether the writer thread accepts records.
    kept: bool,
    batch: Batch,
    /// The batch being written.
    under_way: Arc<Batch>,
}

/// Records that are written as one block.
#[derive(Default)]
struct Batch {
    begun_ms: EpochMs,
    block: Block,
    /// Whether a caller is waiting in [`History::flush`].
    is_awaited: bool,
}

// === impl History ===

impl History {
    /// Creates a history that discards records until [`History::start`] is called.
    pub(crate) fn new(data_dir: &Path, store_id: u64, clock: Arc<dyn Clock>) -> Self {
        let dir = data_dir.join("history");
        Self {
            dir,
            store_id,
            clock,
            waiting: Mutex::default(),
            bell: Condvar::new(),
            written: Condvar::new(),
            growing: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Unwritten> {
        self.waiting.lock()
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        self.growing.lock()
    }

    pub(crate) fn start(&self) {
        self.lock().kept = true;
    }

    /// Makes the writer thread write the buffered records and exit.
    pub(crate) fn stop(&self) {
        self.lock().kept = false;
        self.bell.notify_one();
    }

    /// Records that a message has just completed.
    pub(crate) fn note(&self, identity: &Identity, end: End) {
        let ending = Ending { id: identity.id, at_ms: self.clock.wall_ms(), end };
        let mut waiting = self.lock();
        let before = waiting.batch.block.len();
        if !waiting.kept || before >= WAITING {
            return;
        }
        let Batch { begun_ms, block, .. } = &mut waiting.batch;
        if block.is_empty() {
            *begun_ms = ending.at_ms;
        }
        block.add(ending, &identity.story, &identity.keys, *begun_ms);
        let wakes = before == 0 || (before < BLOCK && block.len() >= BLOCK);
        drop(waiting);
        if wakes {
            self.bell.notify_one();
        }
    }

    /// Blocks until all buffered records are written, for at most one second.
    pub(crate) fn flush(&self) {
        let mut waiting = self.lock();
        waiting.batch.is_awaited = !waiting.batch.block.is_empty();
        self.bell.notify_one();
        let is_unwritten =
            |it: &mut Unwritten| it.batch.is_awaited || !it.under_way.block.is_empty();
        self.written.wait_while_for(&mut waiting, is_unwritten, GATHER);
    }

    /// Waits until a batch is large or old enough to write. Returns `None` after shutdown.
    fn next(&self) -> Option<Arc<Batch>> {
        let mut waiting = self.lock();
        waiting.under_way = Arc::default();
        self.written.notify_all();
        while waiting.batch.block.is_empty() {
            if !waiting.kept {
                return None;
            }
            self.bell.wait(&mut waiting);
        }
        let few = |waiting: &mut Unwritten| {
            waiting.kept && !waiting.batch.is_awaited && waiting.batch.block.len() < BLOCK
        };
        self.bell.wait_while_for(&mut waiting, few, GATHER);
        waiting.under_way = Arc::new(std::mem::take(&mut waiting.batch));
        Some(Arc::clone(&waiting.under_way))
    }

    /// Returns up to `limit` matching records, newest first. Blocks on disk reads.
    pub(crate) fn find(&self, wanted: &Wanted, limit: usize) -> io::Result<Vec<Life>> {
        let has = |id, keys: &[u8]| wanted.has(id, keys);
        // Search memory first: a batch is only dropped from memory once it is in a file.
        let waiting = self.lock();
        let in_memory = [&waiting.batch, &*waiting.under_way].map(|batch| {
            let block = (!batch.block.is_empty()).then(|| batch.block.bytes());
            (batch.begun_ms, block.unwrap_or_default())
        });
        drop(waiting);
        let mut found = Lives { wanted, limit, known: BTreeMap::new() };
        for (begun_ms, block) in in_memory {
            record::read(&block, begun_ms, &has, &mut |life| found.take(life));
        }
        let names = wanted.names();
        for number in files(&self.dir)?.into_keys().rev() {
            if found.known.len() >= limit {
                break;
            }
            let grows = self.names().may_have(number, &names);
            let may_have = || bloom::may_have(&names_of(&self.dir, number), &names, self.store_id);
            if wanted.last.is_some() || grows.unwrap_or_else(may_have) {
                self.read(&path_of(&self.dir, number), &has, &mut |life| found.take(life))?;
            }
        }
        Ok(found.into_last())
    }

    /// Calls `visit` with the matching records of a file, up to the first corrupt block.
    fn read(
        &self,
        path: &Path,
        is_wanted: IsWanted<'_>,
        each: &mut dyn FnMut(Life),
    ) -> io::Result<()> {
        let mut file = match File::open(path) {
            // Retention has just removed the file.
            Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => BufReader::with_capacity(BLOCK, file?),
        };
        let mut header = [0; HEADER_LEN];
        if file.read_exact(&mut header).is_err() {
            return Ok(());
        }
        let is_first = KIND_1.begins(&header, self.store_id);
        if !is_first && !KIND.begins(&header, self.store_id) {
            return Ok(());
        }
        let mut start = [0; BLOCK_HEADER_LEN];
        let start = if is_first { &mut start[..8] } else { &mut start[..] };
        let mut block = Vec::new();
        while file.read_exact(start).is_ok() {
            let len = u32_at(start, 0).unwrap_or_default() as usize;
            block.resize(len.min(2 * WAITING), 0);
            let read = file.read_exact(&mut block);
            if read.is_err() || u32_at(start, 4) != Some(crc32fast::hash(&block)) {
                break;
            }
            match i64_at(start, 8) {
                Some(begun_ms) => record::read(&block, begun_ms, is_wanted, each),
                None => read_v1(&block, is_wanted, each),
            };
        }
        Ok(())
    }
}

/// Runs `read` and collects the Bloom filter hashes of all records that it scans.
fn names_shown<T>(read: impl FnOnce(IsWanted<'_>) -> T) -> (T, Vec<u64>) {
    let names = RefCell::new(Vec::new());
    let note = |id, keys: &[u8]| {
        names.borrow_mut().extend(record::hashes(keys).into_iter().chain([bloom::of_id(id)]));
        false
    };
    let shown = read(&note);
    (shown, names.into_inner())
}
