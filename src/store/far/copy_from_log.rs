//! Copies far messages from the timerlog to their slot files.

use std::collections::BTreeMap;
use std::io;

use super::Far;
use super::checkpoint_delta::Changes;
use super::slot_file::Block;
use crate::store::level::{Fresh, Slot};
use crate::store::log::lock_and_format::Format;
use crate::store::log::record::{Codec, Record};
use crate::store::log::segment::SegmentSeq;
use crate::store::log::segments::Segments;
use crate::store::message::Lsn;

/// Maximum record bytes per pass after the disk was full.
pub(super) const PIECE_BYTES: u64 = 64 << 20;
/// Record bytes buffered per block. Small enough that the next block reuses the same memory pages,
/// because faulting in new pages costs more than the copy.
const BLOCK_BYTES: u64 = 4 << 20;
/// Maximum record bytes between two checkpoints. Larger passes need fewer syncs per record.
pub(super) const PASS_BYTES: u64 = 256 << 20;
/// Records at most this many bytes apart are read with one call.
const GAP: u64 = 2 << 10;
/// Maximum bytes per read call, unless a single record is larger.
const RUN: u64 = 1 << 20;

/// The result of copying messages to slot files.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// The number of messages processed, including unreadable ones.
    pub(super) taken: usize,
    pub(super) unread: Vec<Lsn>,
    /// The number of copied messages per segment.
    pub(super) by_segment: BTreeMap<SegmentSeq, u64>,
}

impl Far {
    /// Copies messages to their slot files. Unreadable ones are retained in the timerlog.
    pub(super) fn copy(&self, changes: &mut Changes, piece: &[Fresh]) -> io::Result<Written> {
        let mut slots: BTreeMap<Slot, Vec<Fresh>> = BTreeMap::new();
        for one in piece {
            slots.entry(one.slot()).or_default().push(*one);
        }
        // Go slot by slot to minimize syncs. Blocks are built lazily to bound memory.
        let parts: Vec<_> = slots
            .iter()
            .flat_map(|(slot, all)| pieces(all).map(move |part| (*slot, part)))
            .collect();
        let mut written = Written { taken: piece.len(), ..Written::default() };
        let blocks = parts.into_iter().map(|(slot, part)| (slot, self.block(part, &mut written)));
        let (left, mut since) = (self.fresh.len(), self.parts.clock.monotonic());
        self.catalog.append(changes, blocks, &mut || Self::pace(&self.parts, left, &mut since))?;
        changes.kept.extend(&written.unread);
        for lsn in &written.unread {
            tracing::error!(
                lsn = lsn.0,
                "cannot read message to copy it to a slot file; it stays in the timerlog"
            );
        }
        Ok(written)
    }

    /// Builds a block from the timerlog records of messages in one slot.
    fn block(&self, messages: &[Fresh], written: &mut Written) -> Block {
        let log = Log { format: &self.parts.format, segments: &self.parts.segments };
        let bytes: u64 = messages.iter().map(|one| u64::from(one.due.len)).sum();
        let mut block = Block::with_room(usize::try_from(bytes).unwrap_or_default());
        log.read(messages, &mut |one, record| {
            let Some(lane) = self.parts.lanes.get(one.due.lane) else { return };
            match record {
                Some(record) => {
                    block.add(one.due.due_ms, &lane, record);
                    let seq = log.format.place(one.lsn()).0;
                    *written.by_segment.entry(seq).or_default() += 1;
                }
                None => written.unread.push(one.lsn()),
            }
        });
        block
    }
}

/// Splits messages into chunks of at most [`MAX_BLOCK_BYTES`]. A larger record gets its own chunk.
fn pieces(all: &[Fresh]) -> impl Iterator<Item = &[Fresh]> {
    let mut rest = all;
    std::iter::from_fn(move || {
        let count = fitting(rest, BLOCK_BYTES).max(1).min(rest.len());
        let (piece, behind) = rest.split_at(count);
        rest = behind;
        (!piece.is_empty()).then_some(piece)
    })
}

/// Returns how many leading messages fit into `max_bytes`.
pub(super) fn fitting(all: &[Fresh], most: u64) -> usize {
    let mut bytes = 0;
    let fit = all.iter().take_while(|one| {
        bytes += u64::from(one.due.len);
        bytes <= most
    });
    fit.count()
}

/// Reads timerlog records, coalescing nearby reads.
struct Log<'a> {
    format: &'a Format,
    segments: &'a Segments,
}

impl Log<'_> {
    /// Calls `visit` with each message's record in LSN order, or with `None` if it is unreadable.
    fn read(&self, fresh: &[Fresh], each: &mut dyn FnMut(&Fresh, Option<Record<'_>>)) {
        let codec = Codec::new(self.format.store_id);
        let mut rest = fresh;
        while let Some(first) = rest.first() {
            let seq = self.format.place(first.lsn()).0;
            let mut end = first.lsn().0;
            let count = rest.iter().take_while(|one| {
                let joins = one.lsn() == first.lsn()
                    || self.format.place(one.lsn()).0 == seq
                        && one.lsn().0 <= end + GAP
                        && one.lsn().0 + u64::from(one.due.len) - first.lsn().0 <= RUN;
                end = if joins { one.lsn().0 + u64::from(one.due.len) } else { end };
                joins
            });
            let (run, behind) = rest.split_at(count.count());
            rest = behind;
            let bytes = self.bytes(first.lsn(), end);
            for one in run {
                // If the combined read failed, read one by one to isolate the bad sector.
                let own;
                let record = match &bytes {
                    Some(bytes) => bytes.get((one.lsn().0 - first.lsn().0) as usize..),
                    None => {
                        own = self.bytes(one.lsn(), one.lsn().0 + u64::from(one.due.len));
                        own.as_deref()
                    }
                };
                let record = record.and_then(|bytes| bytes.get(..one.due.len as usize));
                each(one, record.and_then(|record| codec.check(record, one.lsn()).ok()));
            }
        }
    }

    fn bytes(&self, from: Lsn, to: u64) -> Option<Vec<u8>> {
        let (seq, offset) = self.format.place(from);
        let mut bytes = vec![0; usize::try_from(to - from.0).ok()?];
        self.segments.get(seq)?.read_at(&mut bytes, offset).ok()?;
        Some(bytes)
    }
}
