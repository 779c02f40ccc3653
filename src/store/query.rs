//! Looks up held messages by id or key. The timerlog is searched by LSN and by the key hashes in
//! its segment indexes; slot files are searched through the key index.
//!
//! A lookup only finds the record. Whether the message is still pending is known by the thread that
//! owns it.

mod bulk_lookup;
pub(super) mod history;
pub(super) mod key_index;
pub(super) mod list;
mod log_key_index;
mod slot_lookup;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::Semaphore;

use self::bulk_lookup::BulkQuery;
use self::key_index::{KeyIndex, NotReady};
use self::log_key_index::{ActiveKeyIndex, SealedIndexCache, SealedKeyIndex};
use super::encoding::u32_at;
use super::log::key_hash::{key_hash, split_keys, unique_key_hash};
use super::log::record::{HEADER_LEN, RecordCodec};
use super::log::scan::contents_of;
use super::log::segment::Segment;
use super::message::{Held, Lsn, TimerId};
use super::reader::RecordFiles;

const MAX_CONCURRENT_LOOKUPS: usize = 8;

/// Why a lookup has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LookupError {
    #[error("the store is starting or its key index is being built")]
    NotReady,
    #[error("the disk is busy, or the store is closing")]
    Busy,
    #[error("cannot read the data directory: {0}")]
    Io(String),
    /// The result would be incomplete.
    #[error("too many messages match")]
    TooMany,
}

impl From<NotReady> for LookupError {
    fn from(_: NotReady) -> Self {
        Self::NotReady
    }
}

/// The public interface has only one error.
impl From<LookupError> for NotReady {
    fn from(_: LookupError) -> Self {
        Self
    }
}

/// A held message returned by a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The LSN of the message's latest record, which identifies it to the owning thread.
    pub lsn: Lsn,
    /// The message, without its body.
    pub held: Held,
}

impl Found {
    fn new(mut held: Held, lsn: Lsn) -> Self {
        // Copy the header, which would otherwise keep the body's buffer alive.
        held.hold.header = Bytes::copy_from_slice(&held.hold.header);
        held.hold.body = Bytes::new();
        Self { lsn, held }
    }
}

/// The criteria of a lookup.
#[derive(Debug, Clone)]
enum LookupQuery {
    Id(TimerId),
    /// A unique key or one of the message keys, in the given topic or in all topics.
    Key(Option<Bytes>, Bytes),
    /// An id, with a unique key as fallback.
    IdOrKey(Option<TimerId>, Option<Bytes>, Bytes),
    /// Any of a set of ids and keys.
    Bulk(Arc<BulkQuery>),
}

impl LookupQuery {
    /// Returns the hashes to search the indexes for. Message keys are hashed with their topic.
    fn hashes<'a>(&self, topics: impl Iterator<Item = &'a [u8]>) -> BTreeSet<u64> {
        match self {
            Self::Id(id) => BTreeSet::from([id.0]),
            Self::IdOrKey(id, _, key) => {
                id.iter().map(|id| id.0).chain([unique_key_hash(key)]).collect()
            }
            Self::Key(Some(topic), key) => [unique_key_hash(key), key_hash(topic, key)].into(),
            Self::Key(None, key) => {
                topics.map(|topic| key_hash(topic, key)).chain([unique_key_hash(key)]).collect()
            }
            Self::Bulk(bulk) => bulk.hashes().collect(),
        }
    }

    fn ids(&self) -> BTreeSet<TimerId> {
        match self {
            Self::Id(id) => BTreeSet::from([*id]),
            Self::IdOrKey(id, ..) => id.iter().copied().collect(),
            Self::Key(..) => BTreeSet::new(),
            Self::Bulk(bulk) => bulk.ids.keys().copied().collect(),
        }
    }

    /// Compares the actual ids and keys, because hashes can collide.
    fn matches(&self, held: &Held) -> bool {
        let hold = &held.hold;
        let has_topic =
            |topic: &Option<Bytes>| topic.as_ref().is_none_or(|topic| *topic == hold.lane.topic);
        match self {
            Self::Id(id) => held.id == *id,
            Self::IdOrKey(id, topic, key) => {
                id.is_some_and(|id| held.has_id(id)) || (hold.unique_key == key && has_topic(topic))
            }
            Self::Key(topic, key) => {
                (hold.unique_key == key || split_keys(&hold.keys).any(|word| word == key))
                    && has_topic(topic)
            }
            Self::Bulk(bulk) => !bulk.positions(held).is_empty(),
        }
    }
}

/// Runs queries on the runtime's blocking pool. Several lookups may run concurrently. History
/// queries and listings can take seconds, so each of these kinds runs one at a time.
#[derive(Clone)]
pub(super) struct Finder {
    files: RecordFiles,
    active_index: Arc<ActiveKeyIndex>,
    sealed_indexes: Arc<SealedIndexCache>,
    pub(super) key_index: Arc<KeyIndex>,
    lookup_permits: Arc<Semaphore>,
    list_permits: Arc<Semaphore>,
    history_permits: Arc<Semaphore>,
}

// === impl Finder ===

impl Finder {
    pub(super) fn new(files: RecordFiles, key_index: Arc<KeyIndex>) -> Self {
        let semaphore = |count| Arc::new(Semaphore::new(count));
        Self {
            files,
            active_index: Arc::default(),
            sealed_indexes: Arc::default(),
            key_index,
            lookup_permits: semaphore(MAX_CONCURRENT_LOOKUPS),
            list_permits: semaphore(1),
            history_permits: semaphore(1),
        }
    }

    pub(super) async fn find(&self, id: TimerId) -> Result<Option<Found>, LookupError> {
        Ok(self.find_with_body(id).await?.map(|(lsn, held)| Found::new(held, lsn)))
    }

    /// Returns a message, including its body, and its LSN.
    pub(super) async fn find_with_body(
        &self,
        id: TimerId,
    ) -> Result<Option<(Lsn, Held)>, LookupError> {
        // Try the timerlog first, which does not need the key index.
        let in_log = self.run_lookup(move |finder| finder.find_in_log(id)).await?;
        if in_log.is_some() {
            return Ok(in_log);
        }
        self.key_index.wait_caught_up().await?;
        // The record with the highest LSN is the current one.
        self.run_lookup(move |finder| {
            let query = LookupQuery::Id(id);
            let hashes = query.hashes(std::iter::empty());
            let locations = finder.key_index.locate_all(&hashes, &query.ids(), usize::MAX)?;
            let found = finder.read_locations(locations, |held, _| held)?;
            Ok(found.into_iter().rfind(|(_, held)| held.id == id))
        })
        .await
    }

    /// See [`super::Store::find_key`].
    pub(super) async fn find_key(
        &self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let key = Bytes::copy_from_slice(key);
        self.lookup(LookupQuery::Key(topic.map(Bytes::copy_from_slice), key), limit).await
    }

    /// See [`super::Store::find_by_id_or_key`].
    pub(super) async fn find_by_id_or_key(
        &self,
        id: Option<TimerId>,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let (topic, key) = (topic.map(Bytes::copy_from_slice), Bytes::copy_from_slice(key));
        let found = self.lookup(LookupQuery::IdOrKey(id, topic, key), limit).await?;
        let (by_id, by_key): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|candidate| id.is_some_and(|id| candidate.held.has_id(id)));
        Ok(if by_id.is_empty() { by_key } else { by_id })
    }

    async fn lookup(&self, query: LookupQuery, limit: usize) -> Result<Vec<Found>, LookupError> {
        // Fails until recovery has published the first checkpoint.
        self.key_index.latest()?;
        let log_query = query.clone();
        let (mut found, in_files) = self
            .run_lookup(move |finder| {
                let mut in_log = finder.search_log(&log_query, limit)?;
                if let LookupQuery::IdOrKey(Some(id), ..) = log_query
                    && let Some((lsn, held)) = finder.find_in_log(id)?
                {
                    insert_latest(&mut in_log, Found::new(held, lsn));
                    // Slot files can only add a copy transferred back from another proxy.
                    if !finder.key_index.has_caught_up() {
                        return Ok((in_log, Some(BTreeMap::new())));
                    }
                }
                // Messages removed from the timerlog during the search are in slot files.
                let is_indexed = finder.key_index.has_caught_up();
                let in_files = is_indexed.then(|| finder.search_slots(&log_query, limit));
                Ok((in_log, in_files.transpose()?))
            })
            .await?;
        let in_files = match in_files {
            Some(in_files) => in_files,
            None => {
                self.key_index.wait_caught_up().await?;
                self.run_lookup(move |finder| finder.search_slots(&query, limit)).await?
            }
        };
        in_files.into_values().for_each(|candidate| insert_latest(&mut found, candidate));
        Ok(found.into_values().take(limit).collect())
    }

    pub(super) fn log_end(&self) -> Lsn {
        let cut = self.files.segments.snapshot();
        self.files.format.lsn(cut.seq, cut.end)
    }

    pub(super) fn store_id(&self) -> u64 {
        self.files.format.store_id
    }

    /// Whether this store's ids are distinct from those of other stores.
    pub(super) fn has_unique_ids(&self) -> bool {
        self.files.format.first.0 > 0
    }

    /// Runs `query` on the blocking pool once a lookup permit is available.
    pub(super) async fn run_lookup<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Self) -> Result<T, LookupError> + Send + 'static,
    ) -> Result<T, LookupError> {
        self.run_with_permit(&self.lookup_permits, query).await
    }

    /// Like [`Finder::run_lookup`], but with a separate permit, so history queries never delay
    /// lookups.
    pub(super) async fn run_history_query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Self) -> Result<T, LookupError> + Send + 'static,
    ) -> Result<T, LookupError> {
        self.run_with_permit(&self.history_permits, query).await
    }

    pub(super) fn files(&self) -> &RecordFiles {
        &self.files
    }

    async fn run_with_permit<T: Send + 'static>(
        &self,
        permit: &Arc<Semaphore>,
        query: impl FnOnce(&Self) -> Result<T, LookupError> + Send + 'static,
    ) -> Result<T, LookupError> {
        let finder = self.clone();
        // The semaphore is never closed, and the task is only cancelled at runtime shutdown.
        let permit = Arc::clone(permit).acquire_owned().await.map_err(|_| LookupError::Busy)?;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            query(&finder)
        });
        task.await.unwrap_or(Err(LookupError::Busy))
    }

    // === the timerlog ===

    /// Returns the latest timerlog record of a message. Its id is the LSN of its first record.
    fn find_in_log(&self, id: TimerId) -> Result<Option<(Lsn, Held)>, LookupError> {
        let is_rescheduled = |segment: &Segment| segment.rescheduled.load(Ordering::Acquire);
        let first = self.read_at_lsn(Lsn(id.0))?.filter(|held| held.id == id);
        let mut last = first.map(|held| (Lsn(id.0), held));
        self.for_each_match(&LookupQuery::Id(id), &is_rescheduled, &mut |lsn, held| {
            last = Some((lsn, held));
            true
        })?;
        Ok(last)
    }

    /// Reads the message whose record starts at `lsn`, if there is one.
    fn read_at_lsn(&self, lsn: Lsn) -> Result<Option<Held>, LookupError> {
        let (seq, offset) = self.files.format.locate(lsn);
        let Some(segment) = self.files.segments.get(seq) else { return Ok(None) };
        let mut start = [0; HEADER_LEN];
        let read = segment.read_at(&mut start, offset).and_then(|()| {
            let fits = |len: &u32| offset + u64::from(*len) <= self.files.format.segment_bytes;
            u32_at(&start, 0).filter(fits).map_or(Ok(None), |len| self.read(&segment, lsn, len))
        });
        match read {
            Err(err) if err.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            read => read.map_err(|err| lookup_io_error(&err)),
        }
    }

    /// Returns `None` unless the bytes are the intact record of a message.
    fn read(&self, segment: &Segment, lsn: Lsn, len: u32) -> io::Result<Option<Held>> {
        let mut bytes = vec![0; len as usize];
        segment.read_at(&mut bytes, self.files.format.locate(lsn).1)?;
        let bytes = Bytes::from(bytes);
        let record = RecordCodec::new(self.files.format.store_id).check(&bytes, lsn).ok();
        Ok(record.filter(|it| it.is_message()).and_then(|it| it.decode_message(&bytes).ok()))
    }

    fn search_log(
        &self,
        query: &LookupQuery,
        limit: usize,
    ) -> Result<BTreeMap<TimerId, Found>, LookupError> {
        let mut found = BTreeMap::new();
        self.for_each_match(query, &|_| true, &mut |lsn, held| {
            insert_latest(&mut found, Found::new(held, lsn));
            found.len() < limit
        })?;
        Ok(found)
    }

    /// Calls `visit` with the matches in the segments selected by `include`, in LSN order, until it
    /// returns `false`.
    fn for_each_match(
        &self,
        query: &LookupQuery,
        include: &dyn Fn(&Segment) -> bool,
        visit: &mut dyn FnMut(Lsn, Held) -> bool,
    ) -> Result<(), LookupError> {
        // Search the active segment first, so that a concurrent rollover hides no message.
        let hashes = |topics: &[Bytes]| query.hashes(topics.iter().map(|topic| &topic[..]));
        let (active, active_offsets) = self
            .active_index
            .find(&self.files.segments, |topics| hashes(topics).into_iter().collect());
        for seq in self.files.segments.numbers().into_iter().filter(|seq| *seq <= active) {
            // If the segment has just been removed, its pending messages are in slot files.
            let Some(segment) = self.files.segments.get(seq).filter(|segment| include(segment))
            else {
                continue;
            };
            let offsets = if seq == active {
                active_offsets.clone()
            } else {
                let index = self.sealed_index(&segment)?;
                index.find(hashes(&index.topics).into_iter())
            };
            for offset in offsets {
                let lsn = self.files.format.lsn(seq, offset.into());
                let held = self.read_at_lsn(lsn)?.filter(|held| query.matches(held));
                if held.is_some_and(|held| !visit(lsn, held)) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the key hashes of a sealed segment.
    fn sealed_index(&self, segment: &Segment) -> Result<Arc<SealedKeyIndex>, LookupError> {
        if let Some(index) = self.sealed_indexes.get(segment.seq) {
            return Ok(index);
        }
        let contents = contents_of(&self.files.log_dir, segment, None, &self.files.format);
        let index = SealedKeyIndex::of(&contents.map_err(|err| lookup_io_error(&err))?);
        let exists = |seq| self.files.segments.get(seq).is_some();
        Ok(self.sealed_indexes.insert(segment.seq, index, exists))
    }
}

/// Inserts a match, keeping only the latest record of each message.
fn insert_latest(found: &mut BTreeMap<TimerId, Found>, candidate: Found) {
    let known = found.get(&candidate.held.id).is_some_and(|known| known.lsn >= candidate.lsn);
    if !known {
        found.insert(candidate.held.id, candidate);
    }
}

pub(super) fn lookup_io_error(err: &io::Error) -> LookupError {
    tracing::error!(%err, "message lookup failed");
    LookupError::Io(err.to_string())
}
