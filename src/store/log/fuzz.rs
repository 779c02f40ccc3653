//! Fuzz target for timerlog segments.

use bytes::Bytes;

use super::record::{RecordCodec, ReplacedRecord};
use super::scan::scan;
use super::segment::{HEADER_LEN, SegmentSeq};
use super::segment_index::SegmentContents;
use crate::store::cancel_record::CancelRecord;
use crate::store::directory::lock_and_format::Format;
use crate::store::level::Level;
use crate::store::message::{Hold, Lsn, TimerId};

const SEQ: SegmentSeq = SegmentSeq(0);
const FORMAT: Format = Format { store_id: 7, segment_bytes: 1 << 20, first: SEQ };

/// A segment in which each message is held, rescheduled and completed.
pub(crate) fn encode(holds: &[Hold]) -> Vec<u8> {
    let (codec, mut out) = (RecordCodec::new(FORMAT.store_id), vec![0; HEADER_LEN as usize]);
    let end = |out: &[u8]| Lsn(out.len() as u64);
    for hold in holds {
        let first = end(&out);
        codec.begin_batch(&mut out);
        let held = end(&out);
        codec.encode_hold(hold, None, Level::Near, held, &mut out);
        let replaced = ReplacedRecord { id: TimerId(held.0), key: (hold.due_ms, held) };
        let rescheduled = end(&out);
        codec.encode_hold(hold, Some(replaced), Level::Day, rescheduled, &mut out);
        let cancels = [CancelRecord::replaced((hold.due_ms, rescheduled))];
        codec.encode_complete(&[(rescheduled, hold.due_ms)], &cancels, end(&out), &mut out);
        codec.finish_batch(&mut out[first.0 as usize..], first, first, 3);
    }
    out
}

/// A scan stays within the segment, and its result survives the segment index.
pub(crate) fn segment(input: &[u8]) -> bool {
    let found = scan(&Bytes::copy_from_slice(input), SEQ, &FORMAT);
    let len = input.len() as u64;
    assert!(found.contents.end + found.torn <= len);
    assert!(found.corruptions.iter().all(|it| it.offset + it.len <= len));
    let index = SegmentContents::decode(&found.contents.encode(SEQ, &FORMAT), SEQ, &FORMAT);
    // A corrupt index only causes another scan.
    assert!(index.is_none_or(|index| index.matches(&found.contents)));
    found.corruptions.is_empty() && found.torn == 0 && !found.contents.is_empty()
}
