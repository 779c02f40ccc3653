//! The completed set of a slot file: one bit for each entry of its index, by ordinal.
//!
//! ```text
//!  0 8 bytes "RMQTDONE"     16 u64 store id     32 u64 entry count
//!  8 u32 version 1          24 u32 file number  40 u64 words, least significant bit first
//! 12 u32 header bytes 40    28 u32 generation       u32 CRC-32 of all preceding bytes
//! ```

use std::io;

use fixedbitset::FixedBitSet;

use super::checkpoint::FileState;
use super::completion_file;
use crate::store::directory::data_dir::DataDir;
use crate::store::directory::lock_and_format::Format;
use crate::store::encoding::{FileKind, PutFields, u32_at, u64_at, verify_crc};

const KIND: FileKind = FileKind { magic: b"RMQTDONE", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 40;

/// The ordinals of the completed entries. Marking is idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in super::super) struct CompletedSet {
    pub(super) bits: FixedBitSet,
    /// The number of set bits.
    count: u64,
}

impl CompletedSet {
    pub(super) fn new(entries: u64) -> Self {
        Self { bits: FixedBitSet::with_capacity(entries as usize), count: 0 }
    }

    /// Marks an entry as completed. Returns `false` if it already was.
    pub(super) fn mark(&mut self, ordinal: u64) -> bool {
        let is_new = ordinal < self.bits.len() as u64 && !self.bits.put(ordinal as usize);
        self.count += u64::from(is_new);
        is_new
    }

    pub(in super::super) fn contains(&self, ordinal: u64) -> bool {
        self.bits.contains(ordinal as usize)
    }

    /// Returns the number of completed entries.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn is_full(&self) -> bool {
        self.count == self.bits.len() as u64
    }

    pub(super) fn encode(&self, number: u32, generation: u32, format: &Format) -> Vec<u8> {
        let mut out = KIND.encode_header(format.store_id);
        out.put_u32s([number, generation]);
        out.put_u64s([self.bits.len() as u64]);
        out.extend(self.bits.as_slice().iter().flat_map(|block| block.to_le_bytes()));
        // A block has the size of a pointer.
        out.resize(out.len().next_multiple_of(8), 0);
        out.append_crc();
        out
    }

    /// Reads the completed set for an index with `entries` entries. `None` if it is damaged.
    pub(super) fn read(dir: &DataDir, state: &FileState, entries: u64) -> io::Result<Option<Self>> {
        let decode = |bytes: &[u8]| Self::decode(bytes, state.number, entries, &dir.format);
        completion_file::read(dir, state, Self::new(entries), decode)
    }

    /// Returns `None` if the bytes are corrupt or belong to another slot file.
    fn decode(bytes: &[u8], number: u32, entries: u64, format: &Format) -> Option<Self> {
        let body = verify_crc(bytes)?;
        let ours = KIND.has_header(body, format.store_id)
            && u32_at(body, 24)? == number
            && u64_at(body, 32)? == entries;
        let words = body
            .get(HEADER_LEN..)
            .filter(|it| ours && it.len() as u64 == entries.div_ceil(64) * 8)?;
        let blocks = words.as_chunks().0.iter().map(|block| usize::from_le_bytes(*block));
        let bits = FixedBitSet::with_capacity_and_blocks(entries as usize, blocks);
        Some(Self { count: bits.count_ones(..) as u64, bits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_detects_corruption() {
        let format = Format::for_test(5, 8192);
        let mut completed = CompletedSet::new(130);
        for ordinal in [0, 63, 64, 129] {
            assert!(completed.mark(ordinal));
            assert!(!completed.mark(ordinal));
        }
        assert!(!completed.mark(1_000));
        assert_eq!(completed.count(), 4);
        let bytes = completed.encode(3, 1, &format);
        let words = [(1 << 63) + 1, 1, 2].map(u64::to_le_bytes);
        assert_eq!(&bytes[HEADER_LEN..bytes.len() - 4], words.as_flattened());
        assert_eq!(CompletedSet::decode(&bytes, 3, 130, &format), Some(completed.clone()));
        assert_eq!(CompletedSet::decode(&bytes, 4, 130, &format), None);
        assert_eq!(CompletedSet::decode(&bytes, 3, 131, &format), None);
        for at in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 4;
            assert_eq!(CompletedSet::decode(&corrupt, 3, 130, &format), None, "byte {at}");
        }
        assert!((0..130).filter(|ordinal| completed.contains(*ordinal)).eq([0, 63, 64, 129]));
        assert_eq!((0..130).filter(|ordinal| completed.mark(*ordinal)).count(), 126);
        assert!(completed.is_full());
    }
}
