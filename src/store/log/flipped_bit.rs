//! Detects a fully written record with one flipped bit. A torn write lacks whole sectors or its end
//! instead. So the two can be distinguished even if no valid record follows.

use super::record::{HEADER_LEN, RecordCodec};
use super::segment::END_MARKER_LEN;
use crate::store::encoding::{u32_at, u64_at};
use crate::store::message::Lsn;

/// The smallest unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// Large enough for any COMPLETE record. A torn record of `n` bits is mistaken for a flipped one
/// with a probability of `n / 2^32`.
const MAX_RECORD_BYTES: usize = 1 << 20;
/// CRC-32 (IEEE), least significant bit first.
const POLYNOMIAL: u32 = 0xedb8_8320;
const CHECKSUM_OFFSET: usize = 4;
/// The checksum covers the bytes from here on.
const LSN_OFFSET: usize = 8;

/// Returns the length of the invalid record at `offset` if flipping one bit makes it valid. Returns
/// `None` if a torn write could also explain that bit.
pub(super) fn record_len(
    segment: &[u8],
    offset: usize,
    lsn: Lsn,
    codec: &RecordCodec,
) -> Option<usize> {
    let rest = segment.get(offset..)?;
    if (u64_at(rest, LSN_OFFSET)? ^ lsn.0).count_ones() > 1 {
        return None;
    }
    let record_of =
        |len| rest.get(..len).filter(|_| (HEADER_LEN..=MAX_RECORD_BYTES).contains(&len));
    let stated_len = u32_at(rest, 0)? as usize;
    let in_length = (0..32).filter_map(|bit| Some((record_of(stated_len ^ (1 << bit))?, bit)));
    let elsewhere = record_of(stated_len).and_then(|it| Some((it, locate(it, codec)?)));
    let (record, bit) = elsewhere.into_iter().chain(in_length).find(|(record, bit)| {
        let mut corrected = record.to_vec();
        corrected[bit / 8] ^= 1 << (bit % 8);
        codec.check(&corrected, lsn).is_ok()
    })?;
    // The missing part of a write may have had just one bit set.
    let byte = offset + bit / 8;
    let end = (byte + 1).next_multiple_of(SECTOR_BYTES).min(offset + record.len());
    let may_be_unwritten = segment[byte..end].iter().all(|it| *it == 0);
    let next_lsn = Lsn(lsn.0 + record.len() as u64);
    (!may_be_unwritten && is_written(&rest[record.len()..], next_lsn)).then_some(record.len())
}

/// Whether the bytes after a record were written. If not, the record may end in stale data from a
/// recycled segment, which can differ from the intended data by a single bit.
fn is_written(following: &[u8], lsn: Lsn) -> bool {
    let has_end_marker = following.iter().take(END_MARKER_LEN).all(|it| *it == 0);
    has_end_marker || u64_at(following, LSN_OFFSET) == Some(lsn.0)
}

/// The bit after the length field that accounts for the record's checksum mismatch.
fn locate(record: &[u8], codec: &RecordCodec) -> Option<usize> {
    let mismatch = u32_at(record, CHECKSUM_OFFSET)? ^ codec.checksum(record.get(LSN_OFFSET..)?);
    if mismatch.is_power_of_two() {
        return Some(8 * CHECKSUM_OFFSET + mismatch.trailing_zeros() as usize);
    }
    // A CRC is linear: the effect of a bit depends only on its distance from the end.
    let mut effect = 1_u32;
    (8 * LSN_OFFSET..8 * record.len()).rev().find(|_| {
        effect = (effect >> 1) ^ (POLYNOMIAL * (effect & 1));
        effect == mismatch
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::log::record::ALIGN;

    const LSN: Lsn = Lsn(0x1234_5678);

    /// A COMPLETE record at `offset`, after which the segment has zeros.
    fn segment_with(due_ms: i64, offset: usize, codec: &RecordCodec) -> (Vec<u8>, usize) {
        let mut segment = vec![0; offset];
        codec.encode_complete(&[(Lsn(64), due_ms); 3], &[], LSN, &mut segment);
        let len = segment.len() - offset;
        segment.resize(2 * SECTOR_BYTES, 0);
        (segment, len)
    }

    #[test]
    fn finds_a_flip_of_any_bit() {
        let codec = RecordCodec::new(5);
        let (segment, len) = segment_with(-1, 64, &codec);
        for bit in 0..8 * len {
            let mut flipped = segment.clone();
            flipped[64 + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(record_len(&flipped, 64, LSN, &codec), Some(len), "bit {bit}");
        }
    }

    #[test]
    fn an_old_record_that_differs_in_one_bit_is_no_flip() {
        let codec = RecordCodec::new(5);
        let (mut segment, len) = segment_with(-1, 64, &codec);
        segment[64 + len - 1] ^= 1;
        assert_eq!(record_len(&segment, 64, LSN, &codec), Some(len));
        segment[64 + len..].fill(0x55);
        assert_eq!(record_len(&segment, 64, LSN, &codec), None);
    }

    /// The due time of a near message has a single bit set.
    #[test]
    fn a_missing_sector_or_end_is_no_flip() {
        let codec = RecordCodec::new(5);
        for offset in (SECTOR_BYTES - 80..SECTOR_BYTES).step_by(ALIGN) {
            let (segment, len) = segment_with(i64::MIN, offset, &codec);
            let ends = (offset..offset + len).map(|cut| cut..segment.len());
            for missing in ends.chain(std::iter::once(0..SECTOR_BYTES)) {
                for old in [0, 0x55] {
                    let mut torn = segment.clone();
                    torn[missing.clone()].fill(old);
                    assert_eq!(record_len(&torn, offset, LSN, &codec), None, "{missing:?} {old}");
                }
            }
        }
    }
}
