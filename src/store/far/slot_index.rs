//! The index of a slot file: its entries sorted by (due, LSN), written when the file is sealed.
//!
//! ```text
//!  0 8 bytes "RMQTFIDX" │ 8 u32 version 1 │ 12 u32 header bytes 64 │ 16 u64 store id
//! 24 u64 slot file bytes │ 32 u32 file number │ 36 u32 lane count │ 40 u64 entry count
//! 48 u64 lane table bytes │ 56 u32 zero │ 60 u32 CRC-32 of bytes 0 to 60 and the lane table
//! 64 lane table, including zero padding to a multiple of 8
//!    chunks of 1,024 entries (the last may be shorter), each followed by its CRC as u64
//! ```
//!
//! A missing or corrupt index is rebuilt from the block headers. Building uses an external merge
//! sort, which keeps about a million entries in memory at most.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use super::checkpoint::FileState;
use super::index_entry::{ENTRY_LEN, LaneTable, SlotEntry};
use super::slot_file::SlotFile;
use crate::disk::{Disk, access, temporary};
use crate::store::corruption::Corruption;
use crate::store::directory::data_dir::DataDir;
use crate::store::directory::lock_and_format::Format;
use crate::store::encoding::{FileKind, PutFields, u32_at, u32_of, u64_at};
use crate::store::log::record::{ALIGN, RecordCodec};
use crate::store::message::Place;

const KIND: FileKind = FileKind { magic: b"RMQTFIDX", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 64;
/// Entries per chunk, the unit of reading and checksumming.
pub(super) const CHUNK_ENTRIES: u64 = 1024;
const CHUNK_BYTES: u64 = CHUNK_ENTRIES * ENTRY_LEN as u64 + 8;
/// Maximum number of entries sorted in memory.
const MAX_RUN_ENTRIES: usize = 1 << 20;

/// An open slot index.
#[derive(Debug)]
pub(in super::super) struct SlotIndex {
    chunks: ChunkStorage,
    pub(super) entries: u64,
    pub(super) lanes: LaneTable,
    /// The slot file did not exist, so the index is empty until the next start.
    pub(super) is_file_missing: bool,
}

#[derive(Debug)]
enum ChunkStorage {
    /// `base` is the offset of the first chunk. The file is opened for each read, because a backlog
    /// can span many files.
    File { path: PathBuf, codec: RecordCodec, base: u64 },
    /// Used when the index cannot be written.
    Memory(Vec<SlotEntry>),
}

// === impl SlotIndex ===

impl SlotIndex {
    /// Opens the index for the first `len` bytes of a slot file. Returns `None` if it is missing,
    /// corrupt or does not match.
    pub(in super::super) fn open(dir: &DataDir, number: u32, len: u64) -> io::Result<Option<Self>> {
        let path = dir.slot_index_path(number);
        let Some(file) = access::if_exists(access::open(&path))? else { return Ok(None) };
        let mut header = [0; HEADER_LEN];
        let read = access::read_at(&file, &path, &mut header, 0).is_ok();
        let lane_bytes = u64_at(&header, 48).unwrap_or_default();
        let ours = read
            && KIND.has_header(&header, dir.format.store_id)
            && u64_at(&header, 24) == Some(len)
            && u32_at(&header, 32) == Some(number)
            && lane_bytes <= file.metadata()?.len();
        if !ours {
            return Ok(None);
        }
        let mut lanes = vec![0; usize::try_from(lane_bytes).unwrap_or_default()];
        if access::read_at(&file, &path, &mut lanes, HEADER_LEN as u64).is_err()
            || u32_at(&header, 60) != Some(header_crc(&header, &lanes))
        {
            return Ok(None);
        }
        let count = u32_at(&header, 36).unwrap_or_default() as usize;
        let Some(lanes) = LaneTable::decode(&lanes, count) else {
            return Ok(None);
        };
        let entries = u64_at(&header, 40).unwrap_or_default();
        let codec = RecordCodec::new(dir.format.store_id);
        let chunks = ChunkStorage::File { path, codec, base: HEADER_LEN as u64 + lane_bytes };
        Ok(Some(Self { chunks, entries, lanes, is_file_missing: false }))
    }

    /// Builds and writes the index for the committed part of a slot file.
    pub(super) fn build(
        dir: &DataDir,
        slot: &SlotFile,
        state: &FileState,
        on_corruption: &mut dyn FnMut(Corruption),
    ) -> io::Result<Self> {
        let mut runs = ExternalSort::new(&dir.far, slot.number, &dir.disk);
        let lanes = collect_entries(slot, state, &mut |entry| runs.add(entry), on_corruption)?;
        let path = dir.slot_index_path(slot.number);
        let header = encode_header(slot.number, state.len, &dir.format, &lanes, runs.entries);
        write(&path, &header, runs, &slot.codec, &dir.disk)?;
        let built = Self::open(dir, slot.number, state.len)?;
        built.ok_or_else(|| {
            io::Error::other(format!(
                "slot index {} is corrupt immediately after writing",
                path.display()
            ))
        })
    }

    /// Returns an empty index, used for a missing slot file.
    pub(super) fn of_missing_file() -> Self {
        Self { is_file_missing: true, ..Self::of_sorted(Vec::new(), LaneTable::default()) }
    }

    fn of_sorted(sorted: Vec<SlotEntry>, lanes: LaneTable) -> Self {
        let entries = sorted.len() as u64;
        Self { chunks: ChunkStorage::Memory(sorted), entries, lanes, is_file_missing: false }
    }

    /// Like [`SlotIndex::build`], but in memory. Uses [`ENTRY_LEN`] bytes per message.
    pub(super) fn in_memory(
        slot: &SlotFile,
        state: &FileState,
        on_corruption: &mut dyn FnMut(Corruption),
    ) -> io::Result<Self> {
        let mut all = Vec::new();
        let mut add = |entry| {
            all.push(entry);
            Ok(())
        };
        let lanes = collect_entries(slot, state, &mut add, on_corruption)?;
        all.sort_unstable();
        Ok(Self::of_sorted(all, lanes))
    }

    /// Reads the chunk that starts at ordinal `chunk` x [`CHUNK_ENTRIES`]; `None` if it is corrupt.
    pub(super) fn chunk(&self, chunk: u64) -> io::Result<Option<Vec<SlotEntry>>> {
        let count = self.entries.saturating_sub(chunk * CHUNK_ENTRIES).min(CHUNK_ENTRIES);
        let (path, codec, base) = match &self.chunks {
            ChunkStorage::File { path, codec, base } => (path, codec, *base),
            ChunkStorage::Memory(entries) => {
                let all = entries.chunks(CHUNK_ENTRIES as usize);
                return Ok(all.skip(chunk as usize).map(<[SlotEntry]>::to_vec).next());
            }
        };
        let len = usize::try_from(count).unwrap_or_default() * ENTRY_LEN;
        let mut bytes = vec![0; len + 8];
        let read = access::open(path)
            .and_then(|file| access::read_at(&file, path, &mut bytes, base + chunk * CHUNK_BYTES));
        match read {
            Ok(()) => {}
            Err(err) if err.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(err) => return Err(err),
        }
        let (entries, crc) = bytes.split_at(len);
        if u64_at(crc, 0) != Some(codec.checksum(entries).into()) {
            return Ok(None);
        }
        Ok(SlotEntry::decode_all(entries))
    }

    /// Like [`SlotIndex::chunk`], but a corrupt chunk is an `InvalidData` error.
    fn intact_chunk(&self, chunk: u64) -> io::Result<Vec<SlotEntry>> {
        if chunk >= self.chunks() {
            return Ok(Vec::new());
        }
        Ok(self.chunk(chunk)?.ok_or(io::ErrorKind::InvalidData)?)
    }

    /// Returns the number of chunks.
    pub(super) fn chunks(&self) -> u64 {
        self.entries.div_ceil(CHUNK_ENTRIES)
    }

    /// Calls `found` with the ordinal of each key in `wanted`, which must be sorted. Skips keys
    /// that are not in the index. Fails with `InvalidData` if the index is corrupt.
    pub(super) fn ordinals(&self, wanted: &[Place], found: &mut dyn FnMut(u64)) -> io::Result<()> {
        let mut rest = wanted;
        while let Some(next) = rest.first() {
            let chunk = self.chunk_of(*next)?;
            let entries = self.intact_chunk(chunk)?;
            let Some(last) = entries.last().map(SlotEntry::key) else {
                rest = &rest[1..];
                continue;
            };
            if *next > last {
                // The search read that chunk's first entry unverified, and may have been misdirected.
                self.intact_chunk(chunk + 1)?;
            }
            let here = rest.partition_point(|key| *key <= last).max(1);
            for key in &rest[..here] {
                if let Ok(at) = entries.binary_search_by_key(key, SlotEntry::key) {
                    found(chunk * CHUNK_ENTRIES + at as u64);
                }
            }
            rest = &rest[here..];
        }
        Ok(())
    }

    /// Returns the last chunk that starts at or before `wanted`.
    fn chunk_of(&self, wanted: Place) -> io::Result<u64> {
        self.last_chunk_where(|chunk| {
            Ok(self.first_entry(chunk)?.is_some_and(|it| it.key() <= wanted))
        })
    }

    /// Returns the last chunk that starts before `wanted`, or the first chunk. Reads and verifies
    /// whole chunks, so that corruption cannot misdirect the search.
    pub(super) fn chunk_before(&self, wanted: Place) -> io::Result<u64> {
        self.last_chunk_where(|chunk| {
            Ok(self.intact_chunk(chunk)?.first().is_some_and(|it| it.key() < wanted))
        })
    }

    /// A binary search, which returns the first chunk if no later one passes.
    fn last_chunk_where(&self, test: impl Fn(u64) -> io::Result<bool>) -> io::Result<u64> {
        let (mut low, mut high) = (0, self.chunks());
        while low + 1 < high {
            let middle = low.midpoint(high);
            if test(middle)? {
                low = middle;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    fn first_entry(&self, chunk: u64) -> io::Result<Option<SlotEntry>> {
        match &self.chunks {
            ChunkStorage::Memory(entries) => {
                Ok(entries.get((chunk * CHUNK_ENTRIES) as usize).copied())
            }
            ChunkStorage::File { path, base, .. } => {
                let mut bytes = [0; ENTRY_LEN];
                let file = access::open(path)?;
                access::read_at(&file, path, &mut bytes, base + chunk * CHUNK_BYTES)?;
                Ok(SlotEntry::decode(&bytes))
            }
        }
    }
}

/// Calls `add` with each committed entry of a slot file. Returns their lane table.
fn collect_entries(
    slot: &SlotFile,
    state: &FileState,
    add: &mut dyn FnMut(SlotEntry) -> io::Result<()>,
    on_corruption: &mut dyn FnMut(Corruption),
) -> io::Result<LaneTable> {
    let mut lanes = LaneTable::default();
    for header in slot.blocks(state.split..state.len, state.len) {
        header.corruptions.into_iter().for_each(&mut *on_corruption);
        let mapped: Vec<_> = header.lanes.lanes().iter().map(|lane| lanes.position(lane)).collect();
        header.entries.into_iter().try_for_each(|entry| {
            let lane = mapped.get(entry.lane as usize).copied();
            lane.map_or(Ok(()), |lane| add(SlotEntry { lane, ..entry }))
        })?;
    }
    Ok(lanes)
}

fn header_crc(header: &[u8], lanes: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&header[..60]);
    crc.update(lanes);
    crc.finalize()
}

/// Encodes the header and the lane table.
fn encode_header(
    number: u32,
    len: u64,
    format: &Format,
    lanes: &LaneTable,
    entries: u64,
) -> Vec<u8> {
    let mut lane_bytes = Vec::new();
    lanes.encode(&mut lane_bytes);
    lane_bytes.resize(lane_bytes.len().next_multiple_of(ALIGN), 0);
    let mut out = KIND.encode_header(format.store_id);
    out.put_u64s([len]);
    out.put_u32s([number, u32_of(lanes.lanes().len())]);
    out.put_u64s([entries, lane_bytes.len() as u64]);
    out.put_u32s([0]);
    let crc = header_crc(&out, &lane_bytes);
    out.put_u32s([crc]);
    out.extend_from_slice(&lane_bytes);
    out
}

fn write(
    path: &Path,
    header: &[u8],
    runs: ExternalSort<'_>,
    codec: &RecordCodec,
    disk: &Disk,
) -> io::Result<()> {
    let temporary = temporary(path);
    let file = disk.create(&temporary)?;
    disk.write_at(&file, &temporary, header, 0)?;
    let mut at = header.len() as u64;
    let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
    let mut flush = |chunk: &mut Vec<u8>| {
        let crc = codec.checksum(chunk);
        chunk.put_u32s([crc, 0]);
        disk.write_at(&file, &temporary, chunk, at)?;
        at += chunk.len() as u64;
        chunk.clear();
        io::Result::Ok(())
    };
    runs.merge(&mut |entry| {
        entry.encode(&mut chunk);
        if chunk.len() as u64 == CHUNK_ENTRIES * ENTRY_LEN as u64 {
            flush(&mut chunk)?;
        }
        Ok(())
    })?;
    if !chunk.is_empty() {
        flush(&mut chunk)?;
    }
    disk.publish(&file, path)
}

// === external sort ===

/// An external merge sort of entries.
struct ExternalSort<'a> {
    far_dir: &'a Path,
    number: u32,
    disk: &'a Disk,
    current: Vec<SlotEntry>,
    spilled: Vec<SortedRun>,
    entries: u64,
}

impl<'a> ExternalSort<'a> {
    fn new(far_dir: &'a Path, number: u32, disk: &'a Disk) -> Self {
        Self { far_dir, number, disk, current: Vec::new(), spilled: Vec::new(), entries: 0 }
    }

    fn add(&mut self, entry: SlotEntry) -> io::Result<()> {
        if self.current.len() == MAX_RUN_ENTRIES {
            self.spill()?;
        }
        self.current.push(entry);
        self.entries += 1;
        Ok(())
    }

    fn spill(&mut self) -> io::Result<()> {
        self.current.sort_unstable();
        let name = format!("{:010}.run{}.new", self.number, self.spilled.len());
        let path = self.far_dir.join(name);
        let file = self.disk.create(&path)?;
        // Closing the file frees its space. If this fails, the next start removes it.
        drop(self.disk.unlink(&path));
        let mut bytes = Vec::with_capacity(self.current.len() * ENTRY_LEN);
        for entry in self.current.drain(..) {
            entry.encode(&mut bytes);
        }
        self.disk.write_at(&file, &path, &bytes, 0)?;
        self.spilled.push(read_run(file, bytes.len() / ENTRY_LEN));
        Ok(())
    }

    fn merge(mut self, visit: &mut dyn FnMut(SlotEntry) -> io::Result<()>) -> io::Result<()> {
        self.current.sort_unstable();
        let mut runs = self.spilled;
        runs.push(Box::new(self.current.into_iter().map(Ok)));
        let mut heap = BinaryHeap::new();
        for (i, run) in runs.iter_mut().enumerate() {
            heap.extend(run.next().transpose()?.map(|entry| Reverse((entry, i))));
        }
        while let Some(Reverse((entry, i))) = heap.pop() {
            visit(entry)?;
            heap.extend(runs[i].next().transpose()?.map(|entry| Reverse((entry, i))));
        }
        Ok(())
    }
}

type SortedRun = Box<dyn Iterator<Item = io::Result<SlotEntry>>>;

/// The file was written by offset, so its cursor is still at the start.
fn read_run(file: File, entries: usize) -> SortedRun {
    let mut reader = BufReader::with_capacity(CHUNK_ENTRIES as usize * ENTRY_LEN, file);
    Box::new((0..entries).map(move |_| {
        let mut bytes = [0; ENTRY_LEN];
        reader.read_exact(&mut bytes)?;
        SlotEntry::decode(&bytes).ok_or(io::ErrorKind::InvalidData.into())
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::message::Lsn;

    #[test]
    fn merges_the_runs_on_disk_with_the_one_in_memory() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
        let entry =
            |lsn| SlotEntry { lsn: Lsn(lsn), ..SlotEntry::decode(&[1; ENTRY_LEN]).unwrap() };
        let mut sort = ExternalSort::new(dir.path(), 1, &disk);
        for run in 0..3 {
            sort.spill().unwrap();
            (0..=CHUNK_ENTRIES).rev().for_each(|it| sort.add(entry(3 * it + run)).unwrap());
        }
        let mut expected = (0..3 * (CHUNK_ENTRIES + 1)).map(entry);
        let mut check = |merged| {
            assert_eq!(Some(merged), expected.next());
            Ok(())
        };
        sort.merge(&mut check).unwrap();
        assert_eq!(expected.next(), None);
    }
}
