//! Bloom filters of the ids and keys in each history file, so that a query can skip most files.
//!
//! ```text
//! history/{number}.names
//!  0 "RMQTNAME" │ 8 u32 version 1 │ 12 u32 header bytes 32 │ 16 u64 store id │ 24 u64 block count
//! 32 blocks of 32 bytes: a split block Bloom filter, as in Parquet files
//! ```

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use crate::store::encoding::{FileKind, Put, u64_at};
use crate::store::message::TimerId;

const KIND: FileKind = FileKind { magic: b"RMQTNAME", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 32;
const BLOCK: usize = 32;
/// Gives a false positive rate of about 1 in 200.
const NAMES: usize = 21;
/// Multipliers that select one bit in each word of a block.
const SALT: [u32; 8] = [
    0x47b6_137b,
    0x4497_4d91,
    0x8824_ad5b,
    0xa2b7_289d,
    0x7054_95c7,
    0x2df1_424b,
    0x9efc_4947,
    0x5c6b_fb31,
];

pub(super) fn of_id(id: TimerId) -> u64 {
    xxh3_64(&id.0.to_le_bytes())
}

fn place(name: u64, blocks: u64) -> u64 {
    ((name >> 32) * blocks) >> 32
}

fn bits(name: u64) -> [u32; 8] {
    SALT.map(|salt| 1 << ((name as u32).wrapping_mul(salt) >> 27))
}

fn has(block: &[u8], name: u64) -> bool {
    let mut words = block.chunks_exact(4).zip(bits(name));
    words.all(|(word, bit)| word.iter().zip(bit.to_le_bytes()).all(|(a, b)| a & b == b))
}

/// An in-memory Bloom filter, kept in its file encoding.
pub(super) struct Filter {
    pub(super) bytes: Vec<u8>,
    blocks: u64,
}

impl Filter {
    /// Creates an empty filter. The false positive rate rises beyond `capacity` hashes.
    pub(super) fn new(room: usize, store_id: u64) -> Self {
        let blocks = room.div_ceil(NAMES).max(1);
        let mut bytes = KIND.begin(store_id);
        bytes.put_u64s([blocks as u64]);
        bytes.resize(HEADER_LEN + blocks * BLOCK, 0);
        Self { bytes, blocks: blocks as u64 }
    }

    /// Returns the byte range of the block for `hash`.
    fn block(&self, name: u64) -> Range<usize> {
        let start = HEADER_LEN + place(name, self.blocks) as usize * BLOCK;
        start..start + BLOCK
    }

    pub(super) fn add(&mut self, names: &[u64]) {
        for name in names {
            let block = self.block(*name);
            let words = self.bytes[block].chunks_exact_mut(4);
            for (word, bit) in words.zip(bits(*name)) {
                word.iter_mut().zip(bit.to_le_bytes()).for_each(|(byte, bit)| *byte |= bit);
            }
        }
    }

    /// Whether the filter may contain any of `hashes`.
    pub(super) fn may_have(&self, names: &[u64]) -> bool {
        names.iter().any(|name| has(&self.bytes[self.block(*name)], *name))
    }
}

/// Whether the filter at `path` may contain any of `hashes`. True if it is missing or invalid.
pub(super) fn may_have(path: &Path, names: &[u64], store_id: u64) -> bool {
    let look = || {
        let file = File::open(path).ok()?;
        let mut header = [0; HEADER_LEN];
        file.read_exact_at(&mut header, 0).ok()?;
        let blocks = u64_at(&header, 24).filter(|_| KIND.begins(&header, store_id))?;
        for name in names {
            let mut block = [0; BLOCK];
            let at = HEADER_LEN as u64 + place(*name, blocks) * BLOCK as u64;
            file.read_exact_at(&mut block, at).ok()?;
            if has(&block, *name) {
                return Some(true);
            }
        }
        Some(false)
    };
    look().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_there_and_few_others_seem_to_be() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.names");
        let names: Vec<_> = (0..20_000).map(|id| of_id(TimerId(id))).collect();
        assert!(may_have(&path, &names[..1], 5), "a missing filter matches everything");
        for count in [0, 1, 20_000] {
            let mut filter = Filter::new(count, 5);
            filter.add(&names[..count]);
            std::fs::write(&path, &filter.bytes).unwrap();
            assert!(names[..count].iter().all(|name| may_have(&path, &[*name], 5)));
            assert!((0..30_000).all(|name| {
                let name = [of_id(TimerId(name))];
                filter.may_have(&name) == may_have(&path, &name, 5)
            }));
            let others = (100_000..110_000).map(|id| of_id(TimerId(id)));
            let seem = others.filter(|name| may_have(&path, &[*name], 5)).count();
            assert!(seem < 100, "{seem} false positives in 10000");
        }
        assert!(may_have(&path, &[1, 2, names[7]], 5), "one matching hash is enough");
        assert!(may_have(&path, &[1], 6), "another store's filter matches everything");
    }
}
