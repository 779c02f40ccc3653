//! Copies far messages from the timerlog to their slot files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use super::Far;
use super::catalog::CheckpointDelta;
use super::slot_file::BlockBuilder;
use crate::store::level::{Slot, UncopiedMessage};
use crate::store::log::record::{Record, RecordCodec};
use crate::store::message::Lsn;

/// Maximum record bytes per pass after the disk was full.
pub(super) const DISK_FULL_PASS_BYTES: u64 = 64 << 20;
/// Record bytes buffered per block. Small enough that the next block reuses the same memory pages,
/// because faulting in new pages costs more than the copy.
const MAX_BLOCK_BYTES: u64 = 4 << 20;
/// Maximum record bytes between two checkpoints. Larger passes need fewer syncs per record.
pub(super) const MAX_PASS_BYTES: u64 = 256 << 20;
/// Records at most this many bytes apart are read with one call.
const MAX_READ_GAP_BYTES: u64 = 2 << 10;
/// The records of one read start within this many bytes.
const MAX_READ_BYTES: u64 = 1 << 20;

impl Far {
    /// Copies messages to their slot files. Returns the unreadable ones, which stay in the timerlog.
    pub(super) fn copy(
        &self,
        delta: &mut CheckpointDelta,
        messages: &[UncopiedMessage],
    ) -> io::Result<BTreeSet<Lsn>> {
        let mut slots: BTreeMap<Slot, Vec<UncopiedMessage>> = BTreeMap::new();
        for message in messages {
            slots.entry(message.slot()).or_default().push(*message);
        }
        // Go slot by slot to minimize syncs. Blocks are built lazily to bound memory.
        let chunks: Vec<_> = slots
            .iter()
            .flat_map(|(slot, in_slot)| block_chunks(in_slot).map(move |chunk| (*slot, chunk)))
            .collect();
        let mut unreadable = BTreeSet::new();
        let blocks = chunks
            .into_iter()
            .map(|(slot, chunk)| (slot, self.build_block(chunk, &mut unreadable)));
        self.catalog.append(delta, blocks, &mut self.throttle())?;
        delta.retained.extend(&unreadable);
        for lsn in &unreadable {
            tracing::error!(
                lsn = lsn.0,
                "cannot read message to copy it to a slot file; it stays in the timerlog"
            );
        }
        Ok(unreadable)
    }

    /// Yields the disk to timerlog commits by sleeping as long as the last syncs took, up to 20 ms.
    /// Does not sleep while messages arrive faster than they are copied, because that would
    /// eventually block producers. Call the result after each sync.
    pub(super) fn throttle(&self) -> impl FnMut() {
        let mut since = self.ctx.clock.monotonic();
        move || {
            if !self.ctx.inbox.is_falling_behind(self.uncopied.len()) {
                let took = self.ctx.clock.monotonic().saturating_sub(since);
                std::thread::sleep(took.min(Duration::from_millis(20)));
            }
            since = self.ctx.clock.monotonic();
        }
    }

    /// Calls `visit` with each message's record in LSN order, or with `None` if it is unreadable.
    /// Nearby records share a read.
    fn read_from_log(
        &self,
        messages: &[UncopiedMessage],
        visit: &mut dyn FnMut(&UncopiedMessage, Option<Record<'_>>),
    ) {
        let codec = RecordCodec::new(self.ctx.dir.format.store_id);
        let end_of = |message: &UncopiedMessage| message.lsn().0 + u64::from(message.due.len);
        let window_of = |message: &UncopiedMessage| {
            let (seq, offset) = self.ctx.dir.format.locate(message.lsn());
            (seq, offset / MAX_READ_BYTES)
        };
        let is_near = |one: &UncopiedMessage, next: &UncopiedMessage| {
            next.lsn().0 <= end_of(one) + MAX_READ_GAP_BYTES && window_of(one) == window_of(next)
        };
        for run in messages.chunk_by(is_near) {
            let Some((first, last)) = run.first().zip(run.last()) else { continue };
            let bytes = self.read_range(first.lsn(), end_of(last));
            for message in run {
                // If the combined read failed, read one by one to isolate the bad sector.
                let single;
                let record = match &bytes {
                    Some(bytes) => bytes.get((message.lsn().0 - first.lsn().0) as usize..),
                    None => {
                        single = self.read_range(message.lsn(), end_of(message));
                        single.as_deref()
                    }
                };
                let record = record.and_then(|bytes| bytes.get(..message.due.len as usize));
                visit(message, record.and_then(|record| codec.check(record, message.lsn()).ok()));
            }
        }
    }

    fn read_range(&self, from: Lsn, to: u64) -> Option<Vec<u8>> {
        let (seq, offset) = self.ctx.dir.format.locate(from);
        let mut bytes = vec![0; usize::try_from(to - from.0).ok()?];
        self.ctx.segments.get(seq)?.read_at(&mut bytes, offset).ok()?;
        Some(bytes)
    }

    /// Builds a block from the timerlog records of messages in one slot.
    fn build_block(
        &self,
        messages: &[UncopiedMessage],
        unreadable: &mut BTreeSet<Lsn>,
    ) -> BlockBuilder {
        let bytes: u64 = messages.iter().map(|message| u64::from(message.due.len)).sum();
        let mut block = BlockBuilder::with_capacity(usize::try_from(bytes).unwrap_or_default());
        self.read_from_log(messages, &mut |message, record| {
            let Some(lane) = self.ctx.lanes.get(message.due.lane) else { return };
            let seq = self.ctx.dir.format.locate(message.lsn()).0;
            match record {
                Some(record) => block.add(message.due.due_ms, &lane, record),
                // The segment is gone, because its last message has completed meanwhile.
                None if self.ctx.segments.get(seq).is_none() => {}
                None => drop(unreadable.insert(message.lsn())),
            }
        });
        block
    }
}

/// Splits messages into chunks of at most [`MAX_BLOCK_BYTES`]. A larger record gets its own chunk.
fn block_chunks(messages: &[UncopiedMessage]) -> impl Iterator<Item = &[UncopiedMessage]> {
    let mut rest = messages;
    std::iter::from_fn(move || {
        let count = count_fitting(rest, MAX_BLOCK_BYTES).max(1).min(rest.len());
        let (chunk, tail) = rest.split_at(count);
        rest = tail;
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// Returns how many leading messages fit into `max_bytes`.
pub(super) fn count_fitting(messages: &[UncopiedMessage], max_bytes: u64) -> usize {
    let mut bytes = 0;
    let fit = messages.iter().take_while(|message| {
        bytes += u64::from(message.due.len);
        bytes <= max_bytes
    });
    fit.count()
}
