//! Reads messages from slot files at the locations returned by the key index.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::key_index::SlotLocation;
use super::{Finder, Found, LookupError, LookupQuery, insert_latest, lookup_io_error};
use crate::disk::run_parallel;
use crate::store::far::{FileState, SlotFile};
use crate::store::log::record::RecordCodec;
use crate::store::message::{Held, Lsn, TimerId};

/// Locations fetched from the key index per request.
const LOCATIONS_PER_QUERY: usize = 1024;
/// Files read in parallel when many are involved. Serial reads leave the disk mostly idle.
const READ_CONCURRENCY: usize = 8;

/// A file and the locations to read in it.
type SlotRead<'a> = (&'a FileState, &'a [SlotLocation]);

impl Finder {
    pub(super) fn search_slots(
        &self,
        query: &LookupQuery,
        limit: usize,
    ) -> Result<BTreeMap<TimerId, Found>, LookupError> {
        let topics = match query {
            LookupQuery::Key(None, _) => self.key_index.topics()?,
            _ => Vec::new(),
        };
        let convert = |held: Held, lsn| query.matches(&held).then(|| Found::new(held, lsn));
        let (mut found, ids) = (BTreeMap::new(), query.ids());
        if !ids.is_empty() {
            let locations = self.key_index.locate_all(&BTreeSet::new(), &ids, limit)?;
            let by_id = self.read_locations(locations, convert)?;
            by_id.into_values().flatten().for_each(|one| insert_latest(&mut found, one));
        }
        for hash in query.hashes(topics.iter().map(Vec::as_slice)) {
            let (mut after, mut remaining) = (None, limit);
            while remaining > 0 {
                let page_size = remaining.min(LOCATIONS_PER_QUERY);
                let locations = self.key_index.locate(hash, after, page_size)?;
                after = locations.last().copied();
                let is_last = locations.len() < page_size;
                for (_, one) in self.read_locations(locations, convert)? {
                    if let Some(one) = one {
                        insert_latest(&mut found, one);
                        remaining = remaining.saturating_sub(1);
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
    pub(super) fn read_locations<T: Send>(
        &self,
        mut remaining: Vec<SlotLocation>,
        convert: impl Fn(Held, Lsn) -> T + Sync,
    ) -> Result<BTreeMap<Lsn, T>, LookupError> {
        remaining.sort_unstable_by_key(|location| (location.ten_minutes, location.lsn));
        // Two hashes may refer to the same message.
        remaining.dedup_by_key(|location| location.lsn);
        let mut found = BTreeMap::new();
        let mut last_generation = None;
        while !remaining.is_empty() {
            let checkpoint = self.key_index.latest()?;
            // Retry only with a new checkpoint: a day file may have been split during the read.
            if last_generation.replace(checkpoint.generation) == Some(checkpoint.generation) {
                break;
            }
            let jobs = checkpoint
                .files
                .iter()
                .map(|state| (state, SlotLocation::in_slot(&remaining, &state.slot)));
            let jobs: Vec<SlotRead<'_>> =
                jobs.filter(|(_, locations)| !locations.is_empty()).collect();
            found.extend(self.read_files(&jobs, &convert).map_err(|err| lookup_io_error(&err))?);
            remaining.retain(|location| !found.contains_key(&location.lsn));
        }
        Ok(found)
    }

    fn read_files<T: Send>(
        &self,
        jobs: &[SlotRead<'_>],
        convert: &(impl Fn(Held, Lsn) -> T + Sync),
    ) -> io::Result<Vec<(Lsn, T)>> {
        let next = AtomicUsize::new(0);
        let read = || -> io::Result<_> {
            let mut found = Vec::new();
            while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                self.read_file(job, &mut |held, lsn| found.push((lsn, convert(held, lsn))))?;
            }
            Ok(found)
        };
        let readers = if jobs.len() < READ_CONCURRENCY { 1 } else { READ_CONCURRENCY };
        let found = run_parallel(std::iter::repeat_n(read, readers))?;
        Ok(found.into_iter().flatten().collect())
    }

    fn read_file(
        &self,
        (state, locations): &SlotRead<'_>,
        visit: &mut dyn FnMut(Held, Lsn),
    ) -> io::Result<()> {
        let file = match SlotFile::open_to_read(&self.files.far_dir, state.number) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let codec = RecordCodec::new(self.files.format.store_id);
        let mut remaining: BTreeSet<Lsn> = locations.iter().map(|location| location.lsn).collect();
        let mut decode = |lsn, record: &Bytes| {
            let held = codec.check(record, lsn).and_then(|found| found.decode_message(record));
            held.map(|held| visit(held, lsn)).is_ok()
        };
        let offsets =
            locations.iter().filter_map(|location| Some((location.offset()?, location.lsn)));
        let mut offsets: Vec<_> = offsets.filter(|(offset, _)| *offset < state.len).collect();
        offsets.sort_unstable();
        file.records_at(&offsets, state.len, &mut |lsn, record| {
            if decode(lsn, &record) {
                remaining.remove(&lsn);
            }
        });
        // Scan for the rest: a split changed their offsets, or they are in another file.
        let mut offset = 0;
        while offset < state.len && !remaining.is_empty() {
            let (mut found, is_remaining) = (Vec::new(), |lsn| remaining.contains(&lsn));
            offset =
                file.read_block(offset, state.len, &codec, &is_remaining, &mut |lsn, record| {
                    if decode(lsn, &Bytes::copy_from_slice(record)) {
                        found.push(lsn);
                    }
                });
            for lsn in found {
                remaining.remove(&lsn);
            }
        }
        Ok(())
    }
}
