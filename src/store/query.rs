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

use self::bulk_lookup::Many;
use self::key_index::{Keys, NotReady};
use self::log_key_index::{Full, Growing, Names};
use super::encoding::u32_at;
use super::log::key_hash::{unique_hash, word_hash, words};
use super::log::record::{Codec, HEADER_LEN};
use super::log::scan::contents_of;
use super::log::segment::Segment;
use super::message::{Held, Lsn, TimerId};
use super::reader::Source;

const LOOKUPS: usize = 8;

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
enum Wanted {
    Id(TimerId),
    /// A unique key or one of the message keys, in the given topic or in all topics.
    Key(Option<Bytes>, Bytes),
    /// An id, with a unique key as fallback.
    Named(Option<TimerId>, Option<Bytes>, Bytes),
    /// Any of a set of ids and keys.
    Many(Arc<Many>),
}

impl Wanted {
    /// Returns the hashes to search the indexes for. Message keys are hashed with their topic.
    fn names<'a>(&self, topics: impl Iterator<Item = &'a [u8]>) -> BTreeSet<u64> {
        match self {
            Self::Id(id) => BTreeSet::from([id.0]),
            Self::Named(id, _, key) => id.iter().map(|id| id.0).chain([unique_hash(key)]).collect(),
            Self::Key(Some(topic), key) => [unique_hash(key), word_hash(topic, key)].into(),
            Self::Key(None, key) => {
                topics.map(|topic| word_hash(topic, key)).chain([unique_hash(key)]).collect()
            }
            Self::Many(many) => many.names().collect(),
        }
    }

    fn ids(&self) -> BTreeSet<TimerId> {
        match self {
            Self::Id(id) => BTreeSet::from([*id]),
            Self::Named(id, ..) => id.iter().copied().collect(),
            Self::Key(..) => BTreeSet::new(),
            Self::Many(many) => many.ids.keys().copied().collect(),
        }
    }

    /// Compares the actual ids and keys, because hashes can collide.
    fn is(&self, held: &Held) -> bool {
        let hold = &held.hold;
        let is_of =
            |topic: &Option<Bytes>| topic.as_ref().is_none_or(|topic| *topic == hold.lane.topic);
        match self {
            Self::Id(id) => held.id == *id,
            Self::Named(id, topic, key) => {
                id.is_some_and(|id| held.has_id(id)) || (hold.unique_key == key && is_of(topic))
            }
            Self::Key(topic, key) => {
                (hold.unique_key == key || words(&hold.keys).any(|word| word == key))
                    && is_of(topic)
            }
            Self::Many(many) => !many.positions(held).is_empty(),
        }
    }
}

/// Runs queries on the runtime's blocking pool. Several lookups may run concurrently. History
/// queries and listings can take seconds, so each of these kinds runs one at a time.
#[derive(Clone)]
pub(super) struct Finder {
    files: Source,
    growing: Arc<Growing>,
    full: Arc<Full>,
    pub(super) keys: Arc<Keys>,
    turn: Arc<Semaphore>,
    turn_of_lists: Arc<Semaphore>,
    turn_of_history: Arc<Semaphore>,
}

// === impl Finder ===

impl Finder {
    pub(super) fn new(files: Source, keys: Arc<Keys>) -> Self {
        let turns = |count| Arc::new(Semaphore::new(count));
        Self {
            files,
            growing: Arc::default(),
            full: Arc::default(),
            keys,
            turn: turns(LOOKUPS),
            turn_of_lists: turns(1),
            turn_of_history: turns(1),
        }
    }

    pub(super) async fn find(&self, id: TimerId) -> Result<Option<Found>, LookupError> {
        Ok(self.held(id).await?.map(|(lsn, held)| Found::new(held, lsn)))
    }

    /// Returns a message, including its body, and its LSN.
    pub(super) async fn held(&self, id: TimerId) -> Result<Option<(Lsn, Held)>, LookupError> {
        // Try the timerlog first, which does not need the key index.
        let in_log = self.blocking(move |finder| finder.by_id(id)).await?;
        if in_log.is_some() {
            return Ok(in_log);
        }
        self.keys.caught_up().await?;
        // The record with the highest LSN is the current one.
        self.blocking(move |finder| {
            let wanted = Wanted::Id(id);
            let names = wanted.names(std::iter::empty());
            let places = finder.keys.places_of_all(&names, &wanted.ids(), usize::MAX)?;
            let found = finder.read_places(places, |held, _| held)?;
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
        self.look(Wanted::Key(topic.map(Bytes::copy_from_slice), key), limit).await
    }

    /// See [`super::Store::find_named`].
    pub(super) async fn find_named(
        &self,
        id: Option<TimerId>,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let (topic, key) = (topic.map(Bytes::copy_from_slice), Bytes::copy_from_slice(key));
        let found = self.look(Wanted::Named(id, topic, key), limit).await?;
        let (by_id, by_key): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|one| id.is_some_and(|id| one.held.has_id(id)));
        Ok(if by_id.is_empty() { by_key } else { by_id })
    }

    async fn look(&self, wanted: Wanted, limit: usize) -> Result<Vec<Found>, LookupError> {
        // Fails until recovery has published the first checkpoint.
        self.keys.latest()?;
        let everywhere = wanted.clone();
        let (mut found, in_files) = self
            .blocking(move |finder| {
                let mut in_log = finder.in_log(&everywhere, limit)?;
                if let Wanted::Named(Some(id), ..) = everywhere
                    && let Some((lsn, held)) = finder.by_id(id)?
                {
                    add(&mut in_log, Found::new(held, lsn));
                    // Slot files can only add a copy transferred back from another proxy.
                    if !finder.keys.has_caught_up() {
                        return Ok((in_log, Some(BTreeMap::new())));
                    }
                }
                // Messages removed from the timerlog during the search are in slot files.
                let is_there = finder.keys.has_caught_up();
                let in_files = is_there.then(|| finder.in_files(&everywhere, limit));
                Ok((in_log, in_files.transpose()?))
            })
            .await?;
        let in_files = match in_files {
            Some(in_files) => in_files,
            None => {
                self.keys.caught_up().await?;
                self.blocking(move |finder| finder.in_files(&wanted, limit)).await?
            }
        };
        in_files.into_values().for_each(|one| add(&mut found, one));
        Ok(found.into_values().take(limit).collect())
    }

    pub(super) fn log_end(&self) -> Lsn {
        let cut = self.files.segments.cut();
        self.files.format.lsn(cut.seq, cut.end)
    }

    pub(super) fn store_id(&self) -> u64 {
        self.files.format.store_id
    }

    /// Whether this store's ids are distinct from those of other stores.
    pub(super) fn has_own_ids(&self) -> bool {
        self.files.format.first.0 > 0
    }

    /// Runs `query` on the blocking pool once a lookup permit is available.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Self) -> Result<T, LookupError> + Send + 'static,
    ) -> Result<T, LookupError> {
        self.in_turn(&self.turn, look).await
    }

    /// Like [`Finder::blocking`], but with a separate permit, so history queries never delay
    /// lookups.
    pub(super) async fn in_history<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Self) -> Result<T, LookupError> + Send + 'static,
    ) -> Result<T, LookupError> {
        self.in_turn(&self.turn_of_history, look).await
    }

    async fn in_turn<T: Send + 'static>(
        &self,
        turn: &Arc<Semaphore>,
        look: impl FnOnce(&Self) -> Result<T, LookupError> + Send + 'static,
    ) -> Result<T, LookupError> {
        let finder = self.clone();
        // The semaphore is never closed, and the task is only cancelled at runtime shutdown.
        let turn = Arc::clone(turn).acquire_owned().await.map_err(|_| LookupError::Busy)?;
        let looked = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            look(&finder)
        });
        looked.await.unwrap_or(Err(LookupError::Busy))
    }

    // === the timerlog ===

    /// Returns the latest timerlog record of a message. Its id is the LSN of its first record.
    fn by_id(&self, id: TimerId) -> Result<Option<(Lsn, Held)>, LookupError> {
        let is_rescheduled = |segment: &Segment| segment.rescheduled.load(Ordering::Acquire);
        let mut last = self.at(Lsn(id.0)).map(|held| (Lsn(id.0), held));
        self.each_hit(&Wanted::Id(id), &is_rescheduled, &mut |lsn, held| {
            last = Some((lsn, held));
            true
        })?;
        Ok(last)
    }

    /// Reads the message whose record starts at `lsn`.
    fn at(&self, lsn: Lsn) -> Option<Held> {
        let (seq, offset) = self.files.format.place(lsn);
        let segment = self.files.segments.get(seq)?;
        let mut start = [0; HEADER_LEN];
        segment.read_at(&mut start, offset).ok()?;
        let len = u32_at(&start, 0)?;
        let fits = offset + u64::from(len) <= self.files.format.segment_bytes;
        fits.then(|| self.read(&segment, lsn, len))?
    }

    fn read(&self, segment: &Segment, lsn: Lsn, len: u32) -> Option<Held> {
        let mut bytes = vec![0; len as usize];
        segment.read_at(&mut bytes, self.files.format.place(lsn).1).ok()?;
        let bytes = Bytes::from(bytes);
        let record = Codec::new(self.files.format.store_id).check(&bytes, lsn).ok()?;
        record.is_message().then(|| record.held(&bytes).ok())?
    }

    fn in_log(
        &self,
        wanted: &Wanted,
        limit: usize,
    ) -> Result<BTreeMap<TimerId, Found>, LookupError> {
        let mut found = BTreeMap::new();
        self.each_hit(wanted, &|_| true, &mut |lsn, held| {
            add(&mut found, Found::new(held, lsn));
            found.len() < limit
        })?;
        Ok(found)
    }

    /// Calls `visit` with the matches in the segments selected by `include`, in LSN order, until it
    /// returns `false`.
    fn each_hit(
        &self,
        wanted: &Wanted,
        are: &dyn Fn(&Segment) -> bool,
        each: &mut dyn FnMut(Lsn, Held) -> bool,
    ) -> Result<(), LookupError> {
        // Search the active segment first, so that a concurrent rollover hides no message.
        let names = |topics: &[Bytes]| wanted.names(topics.iter().map(|topic| &topic[..]));
        let (open, last) =
            self.growing.find(&self.files.segments, |topics| names(topics).into_iter().collect());
        for seq in self.files.segments.numbers().into_iter().filter(|seq| *seq <= open) {
            // If the segment has just been removed, its pending messages are in slot files.
            let Some(segment) = self.files.segments.get(seq).filter(|segment| are(segment)) else {
                continue;
            };
            let here = if seq == open {
                last.clone()
            } else {
                let known = self.names_in(&segment)?;
                known.find(names(&known.topics).into_iter())
            };
            for offset in here {
                let lsn = self.files.format.lsn(seq, offset.into());
                let held = self.at(lsn).filter(|held| wanted.is(held));
                if held.is_some_and(|held| !each(lsn, held)) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the key hashes of a sealed segment.
    fn names_in(&self, segment: &Segment) -> Result<Arc<Names>, LookupError> {
        if let Some(names) = self.full.get(segment.seq) {
            return Ok(names);
        }
        let contents = contents_of(&self.files.log_dir, segment, None, &self.files.format);
        let names = Names::of(&contents.map_err(|err| unreadable(&err))?);
        let is_there = |seq| self.files.segments.get(seq).is_some();
        Ok(self.full.keep(segment.seq, names, is_there))
    }
}

/// Inserts a match, keeping only the latest record of each message.
fn add(found: &mut BTreeMap<TimerId, Found>, one: Found) {
    let known = found.get(&one.held.id).is_some_and(|known| known.lsn >= one.lsn);
    if !known {
        found.insert(one.held.id, one);
    }
}

pub(super) fn unreadable(err: &io::Error) -> LookupError {
    tracing::error!(%err, "message lookup failed");
    LookupError::Io(err.to_string())
}
