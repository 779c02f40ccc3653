//! Reads messages from slot files at the locations returned by the key index.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::key_index::Place;
use super::{Finder, Found, LookupError, Wanted, add, unreadable};
use crate::disk::side_by_side;
use crate::store::far::{FileState, SlotFile};
use crate::store::log::record::Codec;
use crate::store::message::{Held, Lsn, TimerId};

/// Locations fetched from the key index per request.
const PLACES: usize = 1024;
/// Files read in parallel when many are involved. Serial reads leave the disk mostly idle.
const AT_ONCE: usize = 8;

/// A file and the locations to read in it.
type Job<'a> = (&'a FileState, &'a [Place]);

impl Finder {
    pub(super) fn in_files(
        &self,
        wanted: &Wanted,
        limit: usize,
    ) -> Result<BTreeMap<TimerId, Found>, LookupError> {
        let topics = match wanted {
            Wanted::Key(None, _) => self.keys.topics()?,
            _ => Vec::new(),
        };
        let is_wanted = |held: Held, lsn| wanted.is(&held).then(|| Found::new(held, lsn));
        let (mut found, ids) = (BTreeMap::new(), wanted.ids());
        if !ids.is_empty() {
            let places = self.keys.places_of_all(&BTreeSet::new(), &ids, limit)?;
            let of_ids = self.read_places(places, is_wanted)?;
            of_ids.into_values().flatten().for_each(|one| add(&mut found, one));
        }
        for name in wanted.names(topics.iter().map(Vec::as_slice)) {
            let (mut after, mut left) = (None, limit);
            while left > 0 {
                let most = left.min(PLACES);
                let places = self.keys.places(name, after, most)?;
                after = places.last().copied();
                let is_last = places.len() < most;
                for (_, one) in self.read_places(places, is_wanted)? {
                    if let Some(one) = one {
                        add(&mut found, one);
                        left = left.saturating_sub(1);
                    }
                }
                if is_last {
                    break;
                }
            }
        }
        Ok(found)
    }

    /// Reads the messages at the given locations, skipping those whose files were removed. Applies
    /// `convert` to each immediately, so that the bodies are not all in memory at once.
    pub(super) fn read_places<T: Send>(
        &self,
        mut left: Vec<Place>,
        take: impl Fn(Held, Lsn) -> T + Sync,
    ) -> Result<BTreeMap<Lsn, T>, LookupError> {
        left.sort_unstable_by_key(|place| (place.ten_minutes, place.lsn));
        // Two hashes may refer to the same message.
        left.dedup_by_key(|place| place.lsn);
        let mut found = BTreeMap::new();
        let mut read = None;
        while !left.is_empty() {
            let checkpoint = self.keys.latest()?;
            // Retry only with a new checkpoint: a day file may have been split during the read.
            if read.replace(checkpoint.generation) == Some(checkpoint.generation) {
                break;
            }
            let jobs =
                checkpoint.files.iter().map(|state| (state, Place::all_in(&left, &state.slot)));
            let jobs: Vec<Job<'_>> = jobs.filter(|(_, here)| !here.is_empty()).collect();
            found.extend(self.read_files(&jobs, &take).map_err(|err| unreadable(&err))?);
            left.retain(|place| !found.contains_key(&place.lsn));
        }
        Ok(found)
    }

    fn read_files<T: Send>(
        &self,
        jobs: &[Job<'_>],
        take: &(impl Fn(Held, Lsn) -> T + Sync),
    ) -> io::Result<Vec<(Lsn, T)>> {
        let next = AtomicUsize::new(0);
        let read = || -> io::Result<_> {
            let mut found = Vec::new();
            while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                self.read_file(job, &mut |held, lsn| found.push((lsn, take(held, lsn))))?;
            }
            Ok(found)
        };
        let readers = if jobs.len() < AT_ONCE { 1 } else { AT_ONCE };
        let found = side_by_side(std::iter::repeat_n(read, readers))?;
        Ok(found.into_iter().flatten().collect())
    }

    fn read_file(
        &self,
        (state, wanted): &Job<'_>,
        each: &mut dyn FnMut(Held, Lsn),
    ) -> io::Result<()> {
        let file = match SlotFile::open_to_read(&self.files.far_dir, state.number) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let codec = Codec::new(self.files.format.store_id);
        let mut left: BTreeSet<Lsn> = wanted.iter().map(|place| place.lsn).collect();
        let mut take = |lsn, record: &Bytes| {
            let held = codec.check(record, lsn).and_then(|found| found.held(record));
            held.map(|held| each(held, lsn)).is_ok()
        };
        let there = wanted.iter().filter_map(|place| Some((place.offset()?, place.lsn)));
        let mut there: Vec<_> = there.filter(|(offset, _)| *offset < state.len).collect();
        there.sort_unstable();
        file.records_at(&there, state.len, &mut |lsn, record| {
            if take(lsn, &record) {
                left.remove(&lsn);
            }
        });
        // Scan for the rest: a split changed their offsets, or they are in another file.
        let mut offset = 0;
        while offset < state.len && !left.is_empty() {
            let (mut found, is_left) = (Vec::new(), |lsn| left.contains(&lsn));
            offset = file.read_block(offset, state.len, &codec, &is_left, &mut |lsn, record| {
                if take(lsn, &Bytes::copy_from_slice(record)) {
                    found.push(lsn);
                }
            });
            for lsn in found {
                left.remove(&lsn);
            }
        }
        Ok(())
    }
}
