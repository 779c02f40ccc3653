//! Scans a segment record by record and distinguishes a torn tail from corruption.
//!
//! An invalid record is corrupt if a valid record follows it, if it has one flipped bit, or if the
//! segment is not the last one; it is reported and skipped. Other invalid bytes at the end of the
//! last segment are a torn tail: an unfinished write that was never acknowledged.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;

use super::flipped_bit;
use super::record::{
    ALIGN, InvalidRecord, RecordCodec, RecordKind, ReplacedRecord, is_harmless_when_corrupt,
};
use super::segment::{END_MARKER_LEN, HEADER_LEN, Segment, SegmentSeq};
use super::segment_index::SegmentContents;
use crate::store::corruption::Corruption;
use crate::store::directory::data_dir::DataDir;
use crate::store::directory::lock_and_format::Format;
use crate::store::encoding::{u32_at, u32_of, u64_at};
use crate::store::loss::Loss;
use crate::store::message::{LaneId, LaneKey, Lsn};

/// The result of scanning a segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentScan {
    lane_ids: HashMap<LaneKey, LaneId>,
    pub(crate) contents: SegmentContents,
    /// Corrupt ranges that were skipped.
    pub(crate) corruptions: Vec<Corruption>,
    /// The corrupt ranges that may have contained completions or reschedules.
    pub(crate) unidentified: Vec<Range<u64>>,
    /// The offsets of the records with one flipped bit. These are not torn writes.
    pub(crate) flipped: Vec<u64>,
    /// The highest position that a batch reports as synced.
    pub(crate) synced_end: Lsn,
    /// Whether the file is truncated before the end of its records.
    pub(crate) is_truncated: bool,
    /// Length of the torn tail, up to its last nonzero byte.
    pub(crate) torn: u64,
    /// Why the segment's header or length is invalid. Set by the caller.
    pub(crate) header_error: Option<&'static str>,
}

/// Scans `bytes`, the contents of segment `seq`.
pub(crate) fn scan(bytes: &Bytes, seq: SegmentSeq, format: &Format) -> SegmentScan {
    let codec = &RecordCodec::new(format.store_id);
    let mut found = SegmentScan::default();
    let mut offset = HEADER_LEN as usize;
    while offset < bytes.len() {
        let lsn = format.lsn(seq, offset as u64);
        match codec.check(&bytes[offset..], lsn) {
            Ok(record) => {
                if let Err(invalid) = add_record(&mut found, record, bytes, offset) {
                    found.add_corruption(offset, record.bytes(), lsn, invalid);
                }
                offset += record.len();
            }
            Err(invalid) => {
                let flipped_len = flipped_bit::record_len(bytes, offset, lsn, codec);
                found.flipped.extend(flipped_len.map(|_| offset as u64));
                let next = flipped_len.map(|len| offset + len);
                let next = next.or_else(|| next_valid(bytes, offset, seq, format, codec));
                let Some(next) = next else { break };
                found.add_corruption(offset, &bytes[offset..next], lsn, invalid);
                offset = next;
            }
        }
    }
    let end = offset.min(bytes.len());
    found.contents.end = end as u64;
    found.torn = torn_len(&bytes[end..], format.lsn(seq, end as u64));
    let is_short = (bytes.len() as u64) < format.segment_bytes;
    found.is_truncated = is_short && (found.torn > 0 || bytes.len() < end + END_MARKER_LEN);
    found
}

/// Returns the length of a partially written record for `lsn` at the start of `rest`. Stale data
/// after it, in a recycled segment, is not counted.
fn torn_len(rest: &[u8], lsn: Lsn) -> u64 {
    if rest.iter().take(END_MARKER_LEN).all(|byte| *byte == 0) {
        return 0;
    }
    let len = u32_at(rest, 0).filter(|_| u64_at(rest, 8) == Some(lsn.0));
    let len = len.map_or(END_MARKER_LEN, |len| (len as usize).max(END_MARKER_LEN)).min(rest.len());
    let last = rest[..len].iter().rposition(|byte| *byte != 0);
    last.map_or(0, |last| last as u64 + 1)
}

/// Reads a segment's index, or scans the segment if it has none. Pass `end` for the open segment.
pub(crate) fn contents_of(
    dir: &DataDir,
    segment: &Segment,
    end: Option<u64>,
) -> io::Result<SegmentContents> {
    if end.is_none()
        && let Some(contents) = SegmentContents::read(dir, segment.seq)
    {
        return Ok(contents);
    }
    let len = end.unwrap_or(dir.format.segment_bytes);
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    segment.read_at(&mut bytes, 0)?;
    Ok(scan(&Bytes::from(bytes), segment.seq, &dir.format).contents)
}

impl SegmentScan {
    fn add_corruption(&mut self, offset: usize, bytes: &[u8], lsn: Lsn, invalid: InvalidRecord) {
        let offset = offset as u64;
        let len = bytes.len() as u64;
        self.corruptions.push(Corruption { offset, len, reason: invalid.reason() });
        if !is_harmless_when_corrupt(bytes, lsn) {
            self.unidentified.push(offset..offset + len);
        }
    }

    /// A copy without the messages.
    pub(crate) fn damage(&self) -> Self {
        let mut contents = SegmentContents::empty();
        contents.end = self.contents.end;
        Self {
            lane_ids: HashMap::new(),
            contents,
            corruptions: self.corruptions.clone(),
            unidentified: self.unidentified.clone(),
            flipped: self.flipped.clone(),
            ..*self
        }
    }

    /// Describes the skipped data, if there is any.
    pub(crate) fn loss(&self, path: &Path) -> Option<Loss> {
        let Corruption { offset, reason, .. } = self.corruptions.first()?;
        Some(Loss::of_log(path, &format!("it is corrupt at offset {offset} ({reason})")))
    }

    /// Whether no record was ever written. The file may even lack a header.
    pub(crate) fn is_blank(&self) -> bool {
        self.contents.end <= HEADER_LEN && self.torn == 0 && self.corruptions.is_empty()
    }

    /// The result for a sealed segment with a bad header, which has an index and was not scanned.
    pub(crate) fn from_header_error(why: &'static str) -> Self {
        let mut found = Self { header_error: Some(why), ..Self::default() };
        found.treat_as_sealed();
        found
    }

    /// Reclassifies a torn tail or a bad header as corruption. In a sealed segment, neither can be
    /// caused by an interrupted write.
    pub(crate) fn treat_as_sealed(&mut self) {
        if let Some(why) = self.header_error {
            self.corruptions.push(Corruption::new(0, HEADER_LEN, why));
        }
        if self.torn > 0 {
            let why = "unexpected data after the last record of a sealed segment";
            self.corruptions.push(Corruption::new(self.contents.end, self.torn, why));
            self.torn = 0;
        }
    }
}

fn add_record(
    found: &mut SegmentScan,
    record: super::record::Record<'_>,
    bytes: &Bytes,
    offset: usize,
) -> Result<(), InvalidRecord> {
    match record.kind {
        RecordKind::Batch => found.synced_end = found.synced_end.max(record.synced_end()?),
        RecordKind::Hold | RecordKind::Reschedule => {
            let held = record.decode_message(bytes)?;
            let next = LaneId(u32_of(found.lane_ids.len()));
            let lane = *found.lane_ids.entry(held.hold.lane.clone()).or_insert(next);
            let replaced = record.replaced()?;
            let contents = &mut found.contents;
            contents.completions.extend(replaced.map(|ReplacedRecord { key, .. }| (key.1, key.0)));
            let (position, len) = ((record.lsn, u32_of(offset)), u32_of(record.len()));
            contents.add_hold(&held.hold, replaced, record.level()?, lane, position, len);
        }
        RecordKind::Complete => {
            found.contents.completions.extend(record.completions()?);
            found.contents.has_cancels |= !record.cancels()?.is_empty();
        }
    }
    Ok(())
}

/// Finds the next valid record after `offset`. This is cheap because the 8-byte LSN field must
/// equal the position, which rules out almost every candidate.
fn next_valid(
    bytes: &[u8],
    offset: usize,
    seq: SegmentSeq,
    format: &Format,
    codec: &RecordCodec,
) -> Option<usize> {
    // Most of an active segment is zeros, and a record does not start with them.
    static ZEROS: [u8; 4096] = [0; _];
    let blocks = (offset + ALIGN..bytes.len()).step_by(ZEROS.len());
    let blocks = blocks.map(|start| start..bytes.len().min(start + ZEROS.len()));
    let used_blocks = blocks.filter(|block| bytes[block.clone()] != ZEROS);
    used_blocks.flat_map(|block| block.step_by(ALIGN)).find(|&offset| {
        let lsn = format.lsn(seq, offset as u64);
        u64_at(bytes, offset + 8) == Some(lsn.0) && codec.check(&bytes[offset..], lsn).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::store::level::Level;
    use crate::store::message::{Hold, TimerId};

    const FORMAT: Format = Format::for_test(5, 8192);
    const SEQ: SegmentSeq = SegmentSeq(1);

    /// A segment with five holds; returns it with the offsets of the holds.
    fn sample() -> (Vec<u8>, Vec<usize>) {
        let codec = RecordCodec::new(FORMAT.store_id);
        let mut bytes = vec![0; HEADER_LEN as usize];
        let mut offsets = Vec::new();
        for i in 0..5u8 {
            let hold = Hold {
                due_ms: i64::from(i),
                accepted_ms: 0,
                lane: LaneKey { broker: "b".into(), topic: Bytes::new(), queue: 0, ordered: false },
                unique_key: Bytes::new(),
                keys: Bytes::new(),
                client: String::new(),
                header: Bytes::new(),
                body: Bytes::from(vec![i; 100]),
            };
            offsets.push(bytes.len());
            let lsn = FORMAT.lsn(SEQ, bytes.len() as u64);
            codec.encode_hold(&hold, None, Level::Near, lsn, &mut bytes);
        }
        offsets.push(bytes.len());
        bytes.resize(FORMAT.segment_bytes as usize, 0);
        (bytes, offsets)
    }

    fn scanned(bytes: Vec<u8>) -> SegmentScan {
        scan(&Bytes::from(bytes), SEQ, &FORMAT)
    }

    fn dues(scan: &SegmentScan) -> Vec<i64> {
        scan.contents.holds.iter().map(|hold| hold.due_ms).collect()
    }

    #[test]
    fn clean_end_is_neither_torn_nor_corrupt() {
        let (bytes, offsets) = sample();
        let scan = scanned(bytes);
        assert_eq!(dues(&scan), [0, 1, 2, 3, 4]);
        assert_eq!((scan.torn, scan.contents.end), (0, offsets[5] as u64));
        assert!(scan.corruptions.is_empty());
    }

    #[test]
    fn truncated_last_record_is_a_torn_tail() {
        let (bytes, offsets) = sample();
        for cut in offsets[4] + 1..offsets[5] {
            let mut bytes = bytes.clone();
            bytes[cut..offsets[5]].fill(0);
            let torn = bytes[offsets[4]..].iter().rposition(|b| *b != 0).unwrap() as u64 + 1;
            let scan = scanned(bytes);
            if scan.contents.holds.len() == 5 {
                // Only the padding was cut.
                continue;
            }
            assert_eq!(dues(&scan), [0, 1, 2, 3], "cut at {cut}");
            assert_eq!((scan.contents.end, scan.torn), (offsets[4] as u64, torn));
            assert!(scan.corruptions.is_empty());
        }
    }

    #[test]
    fn corrupt_record_is_skipped_and_later_ones_are_kept() {
        let (bytes, offsets) = sample();
        for at in offsets[2]..offsets[3] {
            let mut bytes = bytes.clone();
            bytes[at] ^= 0x41;
            let scan = scanned(bytes);
            assert_eq!(dues(&scan), [0, 1, 3, 4], "flipped at {at}");
            let corruption = scan.corruptions[0];
            assert_eq!((corruption.offset, corruption.len), (offsets[2] as u64, 176), "at {at}");
            assert_eq!((scan.corruptions.len(), scan.torn), (1, 0));
            assert_eq!(scan.unidentified, [], "flipped at {at}");
        }
    }

    #[test]
    fn no_corrupt_bit_disguises_a_completion_or_a_reschedule() {
        let codec = RecordCodec::new(FORMAT.store_id);
        let lsn = FORMAT.lsn(SEQ, 1_024);
        let hold = crate::store::tests::hold(1, b"x");
        // Its id differs from its position in one bit.
        let replaced = ReplacedRecord { id: TimerId(lsn.0 ^ 8), key: (5, Lsn(lsn.0 ^ 8)) };
        let mut records = [Vec::new(), Vec::new()];
        codec.encode_hold(&hold, Some(replaced), Level::Near, lsn, &mut records[0]);
        codec.encode_complete(&[(Lsn(64), 5)], &[], lsn, &mut records[1]);
        for record in records {
            for bit in 0..8 * record.len() {
                let mut corrupt = record.clone();
                corrupt[bit / 8] ^= 1 << (bit % 8);
                assert!(!is_harmless_when_corrupt(&corrupt, lsn), "bit {bit}");
            }
        }
    }

    #[test]
    fn torn_tail_of_a_sealed_segment_is_corruption() {
        let (mut bytes, offsets) = sample();
        bytes[offsets[5]..offsets[5] + 5].fill(7);
        let mut scan = scanned(bytes);
        assert_eq!(scan.torn, 5);
        scan.treat_as_sealed();
        assert_eq!((scan.corruptions[0].len, scan.torn), (5, 0));
    }

    /// After recycling, the log can end at any offset within the stale data.
    #[test]
    fn stale_records_of_a_recycled_segment_are_ignored() {
        let (stale, offsets) = sample();
        for end in (offsets[0]..offsets[5]).step_by(ALIGN) {
            let mut bytes = stale.clone();
            bytes[end..end + END_MARKER_LEN].fill(0);
            let next = SegmentSeq(SEQ.0 + 1);
            let scan = scan(&Bytes::from(bytes), next, &FORMAT);
            let found = (scan.contents.holds.len(), scan.corruptions.len(), scan.torn);
            // Recycling writes the end marker directly after the header.
            assert_eq!(
                found,
                (0, 0, if end == offsets[0] { 0 } else { END_MARKER_LEN as u64 }),
                "{end}"
            );
        }
    }
}
