//! Reads messages from slot files at the locations returned by the key index.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::io::ErrorKind::{InvalidData, UnexpectedEof};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::key_index::SlotLocation;
use super::{Finder, LookupError, OnCorrupt, corrupt_record};
use crate::disk::run_parallel;
use crate::store::far::{Checkpoint, FileState, SlotFile};
use crate::store::level::Slot;
use crate::store::message::{Held, Lsn, TimerId};

/// Files read in parallel when many are involved. Serial reads leave the disk mostly idle.
const READ_CONCURRENCY: usize = 8;

/// A file and the locations to read in it.
type SlotRead<'a> = (&'a FileState, &'a [SlotLocation]);

/// Receives each message that is read.
type Visitor<'a> = &'a mut dyn FnMut(Held, Lsn);

impl Finder {
    /// Returns the latest record of a message in the slot files.
    pub(super) fn find_in_slots(&self, id: TimerId) -> Result<Option<(Lsn, Held)>, LookupError> {
        let mut locations = self.key_index.locate_all(&[id.0].into(), &[id].into(), usize::MAX)?;
        locations.sort_unstable();
        for same in locations.chunk_by(|a, b| a.lsn == b.lsn).rev() {
            let found = self.read_locations(same.to_vec(), OnCorrupt::Fail, |held, _| held)?;
            if let Some(latest) = found.into_iter().find(|(_, held)| held.id == id) {
                return Ok(Some(latest));
            }
        }
        Ok(None)
    }

    /// Asks the disk for the records at the given locations, without waiting.
    pub(super) fn prefetch(&self, mut locations: Vec<SlotLocation>) {
        let Ok(checkpoint) = self.key_index.latest() else { return };
        locations.sort_unstable_by_key(|location| location.ten_minutes);
        for (state, locations) in reads_of(&checkpoint, &locations) {
            // The read reports any failure.
            let Ok(file) = self.open_slot(state) else { continue };
            let offsets = locations.iter().map(SlotLocation::offset);
            offsets.for_each(|offset| file.prefetch_record(offset));
        }
    }

    /// Reads the messages at the given locations, skipping those whose records were removed.
    /// Applies `convert` to each immediately, so that the bodies are not all in memory at once.
    pub(super) fn read_locations<T: Send>(
        &self,
        mut remaining: Vec<SlotLocation>,
        on_corrupt: OnCorrupt,
        convert: impl Fn(Held, Lsn) -> T + Sync,
    ) -> Result<BTreeMap<Lsn, T>, LookupError> {
        remaining.sort_unstable_by_key(|location| (location.ten_minutes, location.lsn));
        // Two hashes may refer to the same message.
        remaining.dedup_by_key(|location| location.lsn);
        let mut found = BTreeMap::new();
        let mut last_generation = None;
        let mut failures = Vec::new();
        while !remaining.is_empty() {
            let checkpoint = self.key_index.latest()?;
            // Retry only with a new checkpoint: a day file may have been split during the read.
            if last_generation.replace(checkpoint.generation) == Some(checkpoint.generation) {
                failures.into_iter().try_for_each(|err| on_corrupt.tolerate(Err::<(), _>(err)))?;
                break;
            }
            // Slots overlap, so try the offsets in all files before scanning any of them.
            for read in [Self::read_at_offsets, Self::scan_file] {
                let jobs = reads_of(&checkpoint, &remaining);
                failures.clear();
                for result in self.read_files(&jobs, read, &convert) {
                    match result {
                        Ok((lsn, message)) => drop(found.insert(lsn, message)),
                        Err(err) => failures.push(err),
                    }
                }
                remaining.retain(|location| !found.contains_key(&location.lsn));
            }
        }
        Ok(found)
    }

    fn read_files<T: Send>(
        &self,
        jobs: &[SlotRead<'_>],
        read: fn(&SlotFile, &SlotRead<'_>, Visitor<'_>) -> io::Result<()>,
        convert: &(impl Fn(Held, Lsn) -> T + Sync),
    ) -> Vec<io::Result<(Lsn, T)>> {
        let next = AtomicUsize::new(0);
        let reader = || {
            let mut results = Vec::new();
            while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                let visit = &mut |held, lsn| results.push(Ok((lsn, convert(held, lsn))));
                let outcome = self.open_slot(job.0).and_then(|file| read(&file, job, visit));
                results.extend(outcome.err().map(Err));
            }
            results
        };
        if jobs.len() < READ_CONCURRENCY {
            return reader();
        }
        match run_parallel(std::iter::repeat_n(|| Ok(reader()), READ_CONCURRENCY)) {
            Ok(parts) => parts.into_iter().flatten().collect(),
            Err(err) => vec![Err(err)],
        }
    }

    fn open_slot(&self, state: &FileState) -> io::Result<Arc<SlotFile>> {
        let dir = &self.files.dir;
        let file = self.key_index.open_files.open(dir, state.number);
        file.map_err(|err| match err.kind() {
            io::ErrorKind::NotFound => corrupt_record(&dir.slot_path(state.number)),
            _ => err,
        })
    }

    /// Reads the records that are still where the index says. The scan reports any failure.
    fn read_at_offsets(
        file: &SlotFile,
        (state, locations): &SlotRead<'_>,
        visit: Visitor<'_>,
    ) -> io::Result<()> {
        let offsets = locations.iter().map(|location| (location.offset(), location.lsn));
        let mut offsets: Vec<_> = offsets.filter(|(offset, _)| *offset < state.len).collect();
        offsets.sort_unstable();
        file.records_at(&offsets, state.len, &mut |lsn, record| {
            if let Some(held) = file.codec.decode(&record, lsn) {
                visit(held, lsn);
            }
        });
        Ok(())
    }

    /// Searches the block tables for records whose offsets have changed. Fails if a record is not
    /// found and part of the file is unreadable.
    fn scan_file(
        file: &SlotFile,
        (state, locations): &SlotRead<'_>,
        visit: Visitor<'_>,
    ) -> io::Result<()> {
        let mut remaining: BTreeSet<Lsn> = locations.iter().map(|location| location.lsn).collect();
        let mut failure = None;
        let mut offset = 0;
        while offset < state.len && !remaining.is_empty() {
            let (mut header, header_error) = file.read_or_salvage(offset, state.len);
            offset = header.end;
            failure = failure.or(header_error);
            header.entries.retain(|entry| remaining.contains(&entry.lsn));
            for entry in header.entries {
                let (lsn, record) = (entry.lsn, file.read(entry.offset(), entry.len.into()));
                let held = record
                    .and_then(|record| file.codec.decode(&record, lsn).ok_or(InvalidData.into()));
                match held {
                    Ok(held) => {
                        remaining.remove(&lsn);
                        visit(held, lsn);
                    }
                    Err(err) => failure = Some(err),
                }
            }
        }
        match failure.filter(|_| !remaining.is_empty()) {
            Some(err) if matches!(err.kind(), InvalidData | UnexpectedEof) => {
                Err(corrupt_record(&file.path))
            }
            Some(err) => Err(err),
            None => Ok(()),
        }
    }
}

/// The files that may have any of `locations`, which must be sorted by time.
fn reads_of<'a>(checkpoint: &'a Checkpoint, locations: &'a [SlotLocation]) -> Vec<SlotRead<'a>> {
    let Some((first, last)) = locations.first().zip(locations.last()) else { return Vec::new() };
    let first_ms = first.start_ms();
    let last_ms = last.start_ms();
    // Rules out nearly all of the hundreds of files, so it is checked first.
    let is_near = |slot: &Slot| slot.start_ms <= last_ms && first_ms < slot.end_ms();
    let files = checkpoint.files.iter().filter(|state| is_near(&state.slot));
    let reads = files.map(|state| (state, SlotLocation::in_slot(locations, &state.slot)));
    reads.filter(|(_, locations)| !locations.is_empty()).collect()
}
