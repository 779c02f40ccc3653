//! Reads the records after the checkpoint, for recovery data that the segment indexes lack.

use std::collections::HashMap;
use std::io;

use super::record::{ALIGN, Record, RecordCodec, RecordKind};
use super::segment::Segment;
use super::segment_index::SegmentContents;
use crate::clock::EpochMs;
use crate::store::cancel_record::CancelRecord;
use crate::store::directory::lock_and_format::Format;
use crate::store::level::Level;
use crate::store::message::Lsn;

/// Recovery data collected from the timerlog after a given position.
#[derive(Debug, Default)]
pub(crate) struct LogTail {
    /// The cancel records with their log positions, in no particular order.
    pub(crate) cancels: Vec<(Lsn, CancelRecord)>,
    /// Every near message was due before this time.
    pub(crate) near_until_ms: Option<EpochMs>,
    /// Far messages, including the cancelled and rescheduled ones that a segment's index omits.
    pub(crate) far_messages: Vec<Lsn>,
    /// Maps the LSN of a rescheduled near message to the LSN of its RESCHEDULE record. The cancel
    /// record is built later, because only the old record has the due time.
    replaced_near: HashMap<Lsn, Lsn>,
}

impl LogTail {
    /// Adds a segment's records from `position` on. Corrupt ones are skipped. Call it from the
    /// newest segment to the oldest.
    pub(crate) fn add(
        &mut self,
        segment: &Segment,
        contents: &SegmentContents,
        position: Lsn,
        format: &Format,
    ) -> io::Result<()> {
        self.add_records(segment, contents, position, format)?;
        if self.replaced_near.is_empty() {
            return Ok(());
        }
        for hold in &contents.holds {
            let lsn = format.lsn(segment.seq, u64::from(hold.offset));
            if let Some(position) = self.replaced_near.remove(&lsn) {
                self.cancels.push((position, CancelRecord::replaced((hold.due_ms, lsn))));
            }
        }
        Ok(())
    }

    fn add_records(
        &mut self,
        segment: &Segment,
        contents: &SegmentContents,
        position: Lsn,
        format: &Format,
    ) -> io::Result<()> {
        let start = format.lsn(segment.seq, 0);
        let from = position.0.saturating_sub(start.0);
        if from >= contents.end {
            return Ok(());
        }
        if from == 0 && !contents.has_cancels && !contents.rescheduled {
            self.near_until_ms = self.near_until_ms.max(contents.near_until_ms());
            return Ok(());
        }
        // A short segment has been reported as corrupt.
        let end = contents.end.min(segment.file.metadata()?.len());
        let len = usize::try_from(end.saturating_sub(from)).map_err(io::Error::other)?;
        let mut bytes = vec![0; len];
        segment.read_at(&mut bytes, from)?;
        let codec = RecordCodec::new(format.store_id);
        let mut offset = 0;
        while let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) {
            let record = codec.check(rest, Lsn(start.0 + from + offset as u64));
            offset += record.map_or(ALIGN, |record| record.len());
            if let Ok(record) = record {
                self.add_record(record);
            }
        }
        Ok(())
    }

    fn add_record(&mut self, record: Record<'_>) {
        if record.kind == RecordKind::Complete {
            let cancels = record.cancels().unwrap_or_default();
            self.cancels.extend(cancels.into_iter().map(|cancel| (record.lsn, cancel)));
        }
        if let Ok(Some(replaced)) = record.replaced() {
            match replaced.key {
                (EpochMs::MIN, lsn) => self.replaced_near.extend([(lsn, record.lsn)]),
                place => self.cancels.push((record.lsn, CancelRecord::replaced(place))),
            }
        }
        if record.is_message() && record.level() == Ok(Level::Near) {
            let until_ms = record.due_ms().map(|due_ms| due_ms.saturating_add(1));
            self.near_until_ms = self.near_until_ms.max(until_ms);
        } else if record.is_message() {
            self.far_messages.push(record.lsn);
        }
    }
}
