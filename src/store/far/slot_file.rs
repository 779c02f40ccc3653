//! The file of a slot: whole records, copied as they stand in the timerlog, in blocks that begin with
//! a table of what is in them.
//!
//! ```text
//!  0 8 bytes "RMQTSLOT"     16 u64 store id    32 i64 start of the slot, epoch ms
//!  8 u32 version 1          24 u32 number      40 20 zero bytes
//! 12 u32 header bytes 64    28 u32 level       60 u32 CRC-32 of bytes 0 to 60
//! 64 blocks, each:
//!      u32 "BLCK" │ u32 crc │ u64 offset in the file │ u32 entries │ u32 lanes │ u32 bytes of this head │
//!      u32 names │ u64 bytes of records │ entries │ names │ lanes │ zeros to a multiple of 8 │ records
//! ```
//!
//! A block's crc covers the store id and its head behind the crc. The records have their own; their
//! LSNs are those of the timerlog. What the checkpoint does not name of a file does not exist: it is
//! written over by the next append.
//!
//! A message's names are u64 each: what it is looked for by, besides its LSN. They stand in the order of
//! the entries, so that an index of all messages needs no record.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::index_entry::{ENTRY_LEN, Entry, LaneTable};
use crate::clock::EpochMs;
use crate::disk::{Disk, want};
use crate::store::corruption::Damage;
use crate::store::encoding::{FileKind, Put, u32_at, u32_of, u64_at};
use crate::store::level::Slot;
use crate::store::log::lock_and_format::Format;
use crate::store::log::record::{ALIGN, Codec, Record};
use crate::store::message::{Held, LaneKey, Lsn};

/// Bytes before the first block.
pub(super) const HEADER_LEN: u64 = 64;
const KIND: FileKind = FileKind { magic: b"RMQTSLOT", version: 1, header_len: HEADER_LEN as usize };
const BLOCK_MAGIC: u32 = u32::from_le_bytes(*b"BLCK");
/// Bytes of a block before its entries.
const BLOCK_FIXED: usize = 40;
/// Most bytes of a file: places are 32 bits, in units of [`ALIGN`].
pub(super) const MAX_LEN: u64 = 16 << 30;
/// Bytes of records read at once.
const BODY: u64 = 4 << 20;
/// No record is larger than a segment of the log.
const LARGEST: u64 = 64 << 20;
/// Bytes of most records.
const USUAL: u64 = 4096;
/// Bytes between two records that are read with them.
const GAP: u64 = 64 << 10;
/// So many times the bytes of the records wanted are read rather than each record alone.
const SPARSE: u64 = 4;
/// What is given up where the disk cannot read.
const SECTOR: u64 = 4096;

/// File of a slot.
pub(in super::super) fn slot_path(far_dir: &Path, number: u32) -> PathBuf {
    far_dir.join(format!("{number:010}.slot"))
}

/// One slot file, open.
#[derive(Debug)]
pub(in super::super) struct SlotFile {
    pub(super) number: u32,
    pub(in super::super) path: PathBuf,
    pub(super) file: File,
}

/// What a block says of itself.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in super::super) struct Head {
    pub(super) entries: Vec<Entry>,
    /// Those of all entries, one after the other.
    names: Vec<u64>,
    pub(in super::super) lanes: LaneTable,
    /// Offset behind the block.
    pub(in super::super) end: u64,
}

impl Head {
    /// Its messages, each with its names.
    pub(in super::super) fn named(&self) -> impl Iterator<Item = (&Entry, &[u64])> {
        let mut names = self.names.as_slice();
        self.entries.iter().map(move |entry| {
            let (its, rest) = names.split_at(names.len().min(entry.names as usize));
            names = rest;
            (entry, its)
        })
    }
}

// === impl SlotFile ===

impl SlotFile {
    /// A new file with its header. Neither it nor its name is synced.
    pub(super) fn create(
        far_dir: &Path,
        number: u32,
        slot: Slot,
        format: &Format,
        disk: &Disk,
    ) -> io::Result<Self> {
        let path = slot_path(far_dir, number);
        let file = disk.create(&path)?;
        disk.write_at(&file, &path, &header(number, slot, format), 0)?;
        Ok(Self { number, path, file })
    }

    pub(super) fn open(far_dir: &Path, number: u32) -> io::Result<Self> {
        let path = slot_path(far_dir, number);
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        Ok(Self { number, path, file })
    }

    pub(in super::super) fn open_to_read(far_dir: &Path, number: u32) -> io::Result<Self> {
        let path = slot_path(far_dir, number);
        let file = File::open(&path)?;
        Ok(Self { number, path, file })
    }

    /// Whether its header is that of this slot; the inner error says what does not fit.
    pub(super) fn check(
        &self,
        slot: Slot,
        format: &Format,
    ) -> io::Result<Result<(), &'static str>> {
        let mut found = [0; HEADER_LEN as usize];
        match self.file.read_exact_at(&mut found, 0) {
            Ok(()) if found == *header(self.number, slot, format) => Ok(Ok(())),
            Ok(()) => Ok(Err("another file's header")),
            Err(err) if err.kind() == io::ErrorKind::UnexpectedEof => Ok(Err("no header")),
            Err(err) => Err(err),
        }
    }

    /// Bytes at an offset.
    pub(in super::super) fn read(&self, offset: u64, len: u64) -> io::Result<Bytes> {
        let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    /// Calls `each` with the records of messages that stand at these offsets, which are in order.
    pub(in super::super) fn records_at(
        &self,
        places: &[(u64, Lsn)],
        file_len: u64,
        each: &mut dyn FnMut(Lsn, Bytes),
    ) {
        // What lies between neighbours is read sooner than left out.
        let near = |(offset, _): &(u64, Lsn), (next, _): &(u64, Lsn)| {
            next - offset <= GAP && next / BODY == offset / BODY
        };
        let runs: Vec<_> = places
            .chunk_by(near)
            .filter_map(|run| {
                let ((start, _), (last, _)) = (run.first()?, run.last()?);
                let len = (last + USUAL).min(file_len).checked_sub(*start)?;
                Some((run, *start, len))
            })
            .collect();
        if runs.len() > 1 {
            // The disk finds them all at once.
            runs.iter().for_each(|(_, start, len)| want(&self.file, *start, *len));
        }
        for (run, start, len) in runs {
            let Ok(bytes) = self.read(start, len) else { continue };
            for (offset, lsn) in run {
                let here = bytes.slice((offset - start) as usize..);
                let len = u32_at(&here, 0).map(u64::from).unwrap_or_default();
                // After a day was split something else stands there.
                if u64_at(&here, 8) != Some(lsn.0) {
                    continue;
                }
                if len <= here.len() as u64 {
                    each(*lsn, here.slice(..len as usize));
                } else if len <= LARGEST.min(file_len - offset)
                    && let Ok(record) = self.read(*offset, len)
                {
                    each(*lsn, record);
                }
            }
        }
    }

    /// Calls `each` with every entry of a block and its record; `None` where that is not as it was
    /// written.
    pub(super) fn records(
        &self,
        head: &Head,
        codec: &Codec,
        each: &mut dyn FnMut(&Entry, Option<Record<'_>>),
    ) {
        let start = head.entries.iter().map(Entry::offset).min().unwrap_or(head.end);
        let len = head.end.saturating_sub(start);
        let wanted: u64 = head.entries.iter().map(|entry| u64::from(entry.len)).sum();
        let is_sparse = len > SPARSE * wanted;
        if is_sparse {
            // The disk finds them all at once.
            head.entries
                .iter()
                .for_each(|entry| want(&self.file, entry.offset(), entry.len.into()));
        }
        // One bad sector must not cost its neighbours, nor a file without tables all memory.
        let body = if len <= BODY && !is_sparse { self.read(start, len).ok() } else { None };
        for entry in &head.entries {
            let own;
            let bytes = match &body {
                Some(body) => body.get((entry.offset() - start) as usize..),
                None => {
                    own = self.read(entry.offset(), entry.len.into()).ok();
                    own.as_deref()
                }
            };
            let record = bytes.and_then(|bytes| bytes.get(..entry.len as usize));
            each(entry, record.and_then(|record| codec.check(record, entry.lsn).ok()));
        }
    }

    /// Reads the block at `offset`, or the header and the first block from 0; returns where it ends,
    /// and what is not as it was written.
    pub(in super::super) fn check_block(
        &self,
        offset: u64,
        len: u64,
        codec: &Codec,
    ) -> (u64, Vec<Damage>) {
        let (mut bad, mut damaged) = (Vec::new(), Vec::new());
        let mut block = |head: Head| {
            self.records(&head, codec, &mut |entry, record| {
                bad.extend(record.is_none().then(|| entry.bad()));
            });
            Ok(())
        };
        let offset = offset.max(HEADER_LEN);
        let end = self.walk(offset, offset + 1, len, codec, &mut block, &mut |b| damaged.push(b));
        bad.append(&mut damaged);
        // No more than one error can come of it: what could not be read at all.
        (end.unwrap_or(len), bad)
    }

    /// Calls `each` with the records of `wanted` messages in the block at `offset`, or behind the header
    /// from 0; returns where it ends.
    pub(in super::super) fn read_block(
        &self,
        offset: u64,
        len: u64,
        codec: &Codec,
        wanted: &dyn Fn(Lsn) -> bool,
        each: &mut dyn FnMut(Lsn, &[u8]),
    ) -> u64 {
        let Ok(mut head) = self.read_head(offset, len, codec) else { return len };
        let end = head.end;
        head.entries.retain(|entry| wanted(entry.lsn));
        let ends = head.entries.iter().map(|entry| entry.offset() + u64::from(entry.len));
        head.end = ends.max().unwrap_or_default();
        self.records(&head, codec, &mut |entry, record| {
            if let Some(record) = record {
                each(entry.lsn, record.bytes());
            }
        });
        end
    }

    /// What the block at `offset`, or behind the header from 0, says of itself.
    pub(in super::super) fn read_head(
        &self,
        offset: u64,
        len: u64,
        codec: &Codec,
    ) -> io::Result<Head> {
        let offset = offset.max(HEADER_LEN);
        let mut found = Head { end: len, ..Head::default() };
        let mut block = |head| {
            found = head;
            Ok(())
        };
        self.walk(offset, offset + 1, len, codec, &mut block, &mut |_| {})?;
        Ok(found)
    }

    /// The block at `offset` of a file that has `len` bytes.
    pub(super) fn head(&self, offset: u64, len: u64, codec: &Codec) -> io::Result<Option<Head>> {
        if offset + BLOCK_FIXED as u64 > len {
            return Ok(None);
        }
        let fixed = self.read(offset, BLOCK_FIXED as u64)?;
        let Some(head_len) = block_head_len(&fixed, offset, len) else {
            return Ok(None);
        };
        let bytes = self.read(offset, head_len)?;
        Ok(decode_head(&bytes, offset, len, codec))
    }

    /// Calls `block` for every block from `offset` to `len`, and `bad` for what is none, until one
    /// ends at or behind `stop`; returns where. Where a table is damaged, the records behind it still
    /// say what they are.
    pub(super) fn walk(
        &self,
        mut offset: u64,
        stop: u64,
        len: u64,
        codec: &Codec,
        block: &mut dyn FnMut(Head) -> io::Result<()>,
        bad: &mut dyn FnMut(Damage),
    ) -> io::Result<u64> {
        while offset < stop.min(len) {
            match self.head(offset, len, codec) {
                Ok(Some(head)) => {
                    offset = head.end;
                    block(head)?;
                }
                Ok(None) | Err(_) => {
                    let salvaged = self.salvage(offset, len, codec, bad);
                    offset = salvaged.end;
                    block(salvaged)?;
                }
            }
        }
        Ok(offset)
    }

    /// What can be read from `offset` to the next block, record by record.
    fn salvage(&self, from: u64, len: u64, codec: &Codec, bad: &mut dyn FnMut(Damage)) -> Head {
        let mut found = Head { end: len, ..Head::default() };
        let mut offset = from;
        let mut damaged = from;
        let mut note = |from: u64, to: u64| {
            if to > from {
                bad(Damage { offset: from, len: to - from, why: "neither a block nor a record" });
            }
        };
        while offset < len {
            if offset > from && matches!(self.head(offset, len, codec), Ok(Some(_))) {
                found.end = offset;
                break;
            }
            match self.record(offset, len, codec) {
                Ok(Some((entry, lane, mut names))) => {
                    note(damaged, offset);
                    let lane = found.lanes.position(&lane);
                    found.entries.push(Entry { lane, ..entry });
                    found.names.append(&mut names);
                    offset += u64::from(entry.len);
                    damaged = offset;
                }
                Ok(None) => offset += ALIGN as u64,
                // A bad sector.
                Err(_) => offset = (offset + 1).next_multiple_of(SECTOR),
            }
        }
        note(damaged, found.end.min(offset));
        found
    }

    /// The message whose record stands at `offset`, its lane and its names.
    fn record(
        &self,
        offset: u64,
        len: u64,
        codec: &Codec,
    ) -> io::Result<Option<(Entry, LaneKey, Vec<u64>)>> {
        if offset + 16 > len {
            return Ok(None);
        }
        let start = self.read(offset, 16)?;
        let (Some(bytes), Some(lsn)) = (u32_at(&start, 0), u64_at(&start, 8)) else {
            return Ok(None);
        };
        if bytes == 0 || offset + u64::from(bytes) > len {
            return Ok(None);
        }
        let within = self.read(offset, bytes.into())?;
        let Ok(record) = codec.check(&within, Lsn(lsn)) else { return Ok(None) };
        let Ok(Held { hold, .. }) = record.held(&within) else { return Ok(None) };
        let (at, names): (_, Vec<_>) = (place(offset), record.names().collect());
        let (due_ms, count) = (hold.due_ms, u32_of(names.len()));
        let entry = Entry { due_ms, lsn: Lsn(lsn), at, len: bytes, lane: 0, names: count };
        Ok(Some((entry, hold.lane, names)))
    }
}

/// Bytes of the head that starts with `fixed`, if it can be one.
fn block_head_len(fixed: &[u8], offset: u64, len: u64) -> Option<u64> {
    let head_len = u64::from(u32_at(fixed, 24)?);
    let fits = u32_at(fixed, 0)? == BLOCK_MAGIC
        && u64_at(fixed, 8)? == offset
        && head_len >= BLOCK_FIXED as u64 + u64::from(u32_at(fixed, 16)?) * ENTRY_LEN as u64
        && offset.checked_add(head_len)?.checked_add(u64_at(fixed, 32)?)? <= len;
    fits.then_some(head_len)
}

fn decode_head(bytes: &[u8], offset: u64, len: u64, codec: &Codec) -> Option<Head> {
    let head_len = block_head_len(bytes, offset, len)?;
    if u32_at(bytes, 4)? != codec.checksum(bytes.get(8..)?) {
        return None;
    }
    let count = |at| u32_at(bytes, at).map(|count| count as usize);
    let tables = bytes.get(BLOCK_FIXED..)?;
    let (entries, tables) = tables.split_at_checked(count(16)? * ENTRY_LEN)?;
    let (names, lanes) = tables.split_at_checked(count(28)? * 8)?;
    Some(Head {
        entries: entries.chunks_exact(ENTRY_LEN).map(Entry::decode).collect::<Option<_>>()?,
        names: names.chunks_exact(8).map(|name| u64_at(name, 0)).collect::<Option<_>>()?,
        lanes: LaneTable::decode(lanes, count(20)?)?,
        end: offset + head_len + u64_at(bytes, 32)?,
    })
}

fn header(number: u32, slot: Slot, format: &Format) -> Vec<u8> {
    let mut bytes = KIND.begin(format.store_id);
    bytes.put_u32s([number, slot.level as u32]);
    bytes.put_i64(slot.start_ms);
    bytes.put_u32s([0; 5]);
    bytes.seal();
    bytes
}

fn place(offset: u64) -> u32 {
    u32_of(usize::try_from(offset / ALIGN as u64).unwrap_or(usize::MAX))
}

/// A block that is being put together.
#[derive(Debug, Default)]
pub(super) struct Block {
    lanes: LaneTable,
    /// Places count from the first record until the block's own place is known.
    entries: Vec<Entry>,
    names: Vec<u64>,
    records: Vec<u8>,
}

impl Block {
    /// With room for so many bytes of records: it would be copied as it grows.
    pub(super) fn with_room(bytes: usize) -> Self {
        Self { records: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// Adds a record as it stands in the log.
    pub(super) fn add(&mut self, due_ms: EpochMs, lane: &LaneKey, record: Record<'_>) {
        let (lane, at) = (self.lanes.position(lane), place(self.records.len() as u64));
        let before = self.names.len();
        self.names.extend(record.names());
        let (len, names) = (u32_of(record.len()), u32_of(self.names.len() - before));
        self.entries.push(Entry { due_ms, lsn: record.lsn, at, len, lane, names });
        self.records.extend_from_slice(record.bytes());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn count(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The bytes of the block for `offset`: its head, and the records behind that.
    pub(super) fn encode(self, offset: u64, codec: &Codec) -> [Vec<u8>; 2] {
        let Self { lanes, entries, names, records } = self;
        let mut lane_bytes = Vec::new();
        lanes.encode(&mut lane_bytes);
        let tables = BLOCK_FIXED + entries.len() * ENTRY_LEN + names.len() * 8 + lane_bytes.len();
        let head_len = tables.next_multiple_of(ALIGN);
        let mut out = Vec::with_capacity(head_len);
        out.put_u32s([BLOCK_MAGIC, 0]);
        out.put_u64s([offset]);
        out.put_u32s([entries.len(), lanes.lanes().len(), head_len, names.len()].map(u32_of));
        out.put_u64s([records.len() as u64]);
        let first = place(offset + head_len as u64);
        for entry in &entries {
            Entry { at: entry.at + first, ..*entry }.encode(&mut out);
        }
        out.extend(names.into_iter().flat_map(u64::to_le_bytes));
        out.extend_from_slice(&lane_bytes);
        out.resize(head_len, 0);
        let crc = codec.checksum(&out[8..]);
        out[4..8].copy_from_slice(&crc.to_le_bytes());
        [out, records]
    }
}
