//! Copies far messages from the timerlog into the files of their slots.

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

/// Bytes of records that a disk without room is tried with.
pub(super) const PIECE_BYTES: u64 = 64 << 20;
/// Bytes of records in memory before they are written. Few enough that the next ones find their pages still there: new ones
/// cost more than the copy.
const BLOCK_BYTES: u64 = 4 << 20;
/// Bytes of records between two checkpoints. The more there are, the fewer syncs each costs.
pub(super) const PASS_BYTES: u64 = 256 << 20;
/// Records at most this far apart are read with one call.
const GAP: u64 = 2 << 10;
/// Bytes read with one call, unless a single record is larger.
const RUN: u64 = 1 << 20;

/// What was copied.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// Of the fresh messages, so many from the front.
    pub(super) taken: usize,
    /// Those that could not be read.
    pub(super) unread: Vec<Lsn>,
    /// Messages that no longer need their segment.
    pub(super) by_segment: BTreeMap<SegmentSeq, u64>,
}

impl Far {
    /// Copies messages into the files of their slots; those that cannot be read are kept.
    pub(super) fn copy(&self, changes: &mut Changes, piece: &[Fresh]) -> io::Result<Written> {
        let mut slots: BTreeMap<Slot, Vec<Fresh>> = BTreeMap::new();
        for one in piece {
            slots.entry(one.slot()).or_default().push(*one);
        }
        // A file is written and synced once for all of its messages, and only these are in memory.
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
            tracing::error!(lsn = lsn.0, "a message cannot be read: it stays in the timerlog");
        }
        Ok(written)
    }

    /// Messages of one slot, as the timerlog has them.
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

/// Messages in pieces of bounded size. A single record larger than a piece is a piece.
fn pieces(all: &[Fresh]) -> impl Iterator<Item = &[Fresh]> {
    let mut rest = all;
    std::iter::from_fn(move || {
        let count = fitting(rest, BLOCK_BYTES).max(1).min(rest.len());
        let (piece, behind) = rest.split_at(count);
        rest = behind;
        (!piece.is_empty()).then_some(piece)
    })
}

/// How many from the front have no more than so many bytes.
pub(super) fn fitting(all: &[Fresh], most: u64) -> usize {
    let mut bytes = 0;
    let fit = all.iter().take_while(|one| {
        bytes += u64::from(one.due.len);
        bytes <= most
    });
    fit.count()
}

/// The timerlog, for reading.
struct Log<'a> {
    format: &'a Format,
    segments: &'a Segments,
}

impl Log<'_> {
    /// Calls `each` with every message's record, in order of LSN; `None` for what is not as written.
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
                // One bad sector must not cost its neighbours.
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
