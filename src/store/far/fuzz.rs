//! Fuzz target for slot files.

use std::fs::File;
use std::io::Write;

use rustix::fs::{MemfdFlags, memfd_create};

use super::checkpoint::FileState;
use super::slot_file::{BlockBuilder, HEADER_LEN, SlotFile};
use super::slot_index::SlotIndex;
use crate::store::level::{Level, Slot};
use crate::store::log::record::RecordCodec;
use crate::store::message::{Hold, Lsn};

const STORE_ID: u64 = 7;

/// A file with blocks of two messages.
#[expect(clippy::unwrap_used, reason = "the records were just encoded")]
pub(crate) fn encode(holds: &[Hold]) -> Vec<u8> {
    let (codec, mut out) = (RecordCodec::new(STORE_ID), vec![0; HEADER_LEN as usize]);
    for holds in holds.chunks(2) {
        let mut block = BlockBuilder::default();
        for hold in holds {
            let (lsn, mut record) = (Lsn(out.len() as u64 + 8 * block.count()), Vec::new());
            codec.encode_hold(hold, None, Level::Day, lsn, &mut record);
            block.add(hold.due_ms, &hold.lane, codec.check(&record, lsn).unwrap());
        }
        out.extend(block.encode(out.len() as u64, &codec).concat());
    }
    out
}

/// Every reader makes progress and stays within the file, and the index lists every record.
#[expect(clippy::unwrap_used, reason = "a target reports a fault by panicking")]
pub(crate) fn file(input: &[u8]) -> bool {
    let mut file = File::from(memfd_create("slot", MemfdFlags::CLOEXEC).unwrap());
    file.write_all(input).unwrap();
    let (codec, len) = (RecordCodec::new(STORE_ID), input.len() as u64);
    let file = SlotFile { number: 1, path: "slot".into(), file, codec: codec.clone() };
    let (mut offset, mut records, mut is_intact) = (HEADER_LEN, 0, true);
    while offset < len {
        let (end, corruptions) = file.check_block(offset, len);
        assert!(end > offset);
        is_intact &= corruptions.is_empty();
        let header = file.read_block_header(offset, len);
        let read = header.entries.iter().map(|it| (it.lsn, file.read(it.offset(), it.len.into())));
        let read = read.filter_map(|(lsn, record)| Some((lsn, record.ok()?)));
        records += read.filter(|(lsn, record)| codec.check(record, *lsn).is_ok()).count() as u64;
        let mut locations: Vec<_> = header.entries.iter().map(|it| (it.offset(), it.lsn)).collect();
        locations.sort_unstable();
        file.records_at(&locations, len, &mut |_, _| {});
        for (entry, _) in header.entries_with_hashes() {
            assert!(entry.offset() + u64::from(entry.len) <= len, "{entry:?}");
        }
        offset = end;
    }
    let slot = Slot::of(Level::Day, 0);
    let state = FileState { messages: records, ..FileState::new(1, slot, len) };
    let index = SlotIndex::in_memory(&file, &state, &mut |_| {}).unwrap();
    assert!(index.entries >= records);
    is_intact && records > 0
}
