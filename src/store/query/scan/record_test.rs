//! Tests many records of one file with few reads. A large body is read only if its record matches.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::PageEntry;
use crate::store::far::SlotFile;
use crate::store::log::record::{ALIGN, RecordCodec, decode_unverified_head};
use crate::store::log::segment::Segment;
use crate::store::loss::Loss;
use crate::store::message::Hold;
use crate::store::query::Finder;
use crate::util::background::yield_cpu;

/// Of a larger record, only this much is read at first.
const HEAD_BYTES: u32 = 4 << 10;
/// Records at most this far apart are read with one system call.
const MAX_GAP_BYTES: u64 = 4 << 10;
const MAX_RUN_BYTES: u64 = 256 << 10;

enum OpenFile {
    Segment(Arc<Segment>),
    Slot(SlotFile),
}

impl OpenFile {
    fn read(&self, offset: u64, len: u64) -> io::Result<Bytes> {
        match self {
            Self::Slot(file) => file.read(offset, len),
            Self::Segment(segment) => {
                let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
                segment.read_at(&mut bytes, offset)?;
                Ok(bytes.into())
            }
        }
    }
}

impl Finder {
    /// Returns the entries whose records pass, and the losses. `entries` are of one segment or slot
    /// file, in file order.
    pub(super) fn test_records(
        &self,
        entries: &[PageEntry],
        test: &dyn Fn(&Hold) -> bool,
    ) -> io::Result<(Vec<PageEntry>, Vec<Loss>)> {
        let (mut matches, mut losses) = (Vec::new(), Vec::new());
        let file = entries.first().and_then(|first| self.open_file_of(first));
        let codec = RecordCodec::new(self.files.dir.format.store_id);
        let head_end = |it: &PageEntry| self.offset_of(it) + u64::from(it.len.min(HEAD_BYTES));
        let is_near = |one: &PageEntry, next: &PageEntry| {
            self.offset_of(next) <= head_end(one) + MAX_GAP_BYTES
                && self.offset_of(next) / MAX_RUN_BYTES == self.offset_of(one) / MAX_RUN_BYTES
        };
        let mut slot_file = None;
        for run in entries.chunk_by(is_near) {
            let start = run.first().map_or(0, |first| self.offset_of(first));
            let len = run.iter().map(head_end).max().unwrap_or(start) - start;
            // After an error, each record is read alone, which reports the cause.
            let bytes = file.as_ref().and_then(|it| it.read(start, len).ok()).unwrap_or_default();
            for entry in run {
                let from = (self.offset_of(entry) - start) as usize;
                let head = bytes.get(from..(head_end(entry) - start) as usize).unwrap_or_default();
                let (head, lsn) = (bytes.slice_ref(head), entry.position.1);
                let held = if entry.len <= HEAD_BYTES {
                    codec.decode(&head, lsn)
                } else if decode_unverified_head(&head, lsn).is_some_and(|it| !test(&it.hold)) {
                    continue;
                } else {
                    None
                };
                let read = match held {
                    Some(held) => Ok(held),
                    None if entry.home.is_log() => self.read_from_log(entry)?,
                    None => self.read_from_slot(entry, &mut slot_file)?,
                };
                match read {
                    Ok(held) if test(&held.hold) => matches.push(*entry),
                    Ok(_) => {}
                    Err(loss) => losses.push(loss),
                }
            }
            yield_cpu();
        }
        Ok((matches, losses))
    }

    fn open_file_of(&self, entry: &PageEntry) -> Option<OpenFile> {
        if entry.home.is_log() {
            let (seq, _) = self.files.dir.format.locate(entry.position.1);
            return self.files.segments.get(seq).map(OpenFile::Segment);
        }
        SlotFile::open_to_read(&self.files.dir, entry.home.file).ok().map(OpenFile::Slot)
    }

    fn offset_of(&self, entry: &PageEntry) -> u64 {
        if entry.home.is_log() {
            return self.files.dir.format.locate(entry.position.1).1;
        }
        u64::from(entry.home.scaled_offset) * ALIGN as u64
    }
}
