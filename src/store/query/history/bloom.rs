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

use crate::store::encoding::{FileKind, PutFields, u64_at};
use crate::store::message::TimerId;

const KIND: FileKind = FileKind { magic: b"RMQTNAME", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 32;
const BLOCK_BYTES: usize = 32;
/// Gives a false positive rate of about 1 in 200.
const HASHES_PER_BLOCK: usize = 21;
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

pub(super) fn hash_id(id: TimerId) -> u64 {
    xxh3_64(&id.0.to_le_bytes())
}

fn block_index(hash: u64, blocks: u64) -> u64 {
    ((hash >> 32) * blocks) >> 32
}

fn bits(hash: u64) -> [u32; 8] {
    SALT.map(|salt| 1 << ((hash as u32).wrapping_mul(salt) >> 27))
}

fn block_contains(block: &[u8], hash: u64) -> bool {
    let mut words = block.chunks_exact(4).zip(bits(hash));
    words.all(|(word, bit)| word.iter().zip(bit.to_le_bytes()).all(|(a, b)| a & b == b))
}

/// An in-memory Bloom filter, kept in its file encoding.
pub(super) struct BloomFilter {
    pub(super) bytes: Vec<u8>,
    blocks: u64,
}

impl BloomFilter {
    /// Creates an empty filter. The false positive rate rises beyond `capacity` hashes.
    pub(super) fn new(capacity: usize, store_id: u64) -> Self {
        let blocks = capacity.div_ceil(HASHES_PER_BLOCK).max(1);
        let mut bytes = KIND.encode_header(store_id);
        bytes.put_u64s([blocks as u64]);
        bytes.resize(HEADER_LEN + blocks * BLOCK_BYTES, 0);
        Self { bytes, blocks: blocks as u64 }
    }

    /// Returns the byte range of the block for `hash`.
    fn block(&self, hash: u64) -> Range<usize> {
        let start = HEADER_LEN + block_index(hash, self.blocks) as usize * BLOCK_BYTES;
        start..start + BLOCK_BYTES
    }

    pub(super) fn add(&mut self, hashes: &[u64]) {
        for hash in hashes {
            let block = self.block(*hash);
            let words = self.bytes[block].chunks_exact_mut(4);
            for (word, bit) in words.zip(bits(*hash)) {
                word.iter_mut().zip(bit.to_le_bytes()).for_each(|(byte, bit)| *byte |= bit);
            }
        }
    }

    /// Whether the filter may contain any of `hashes`.
    pub(super) fn may_contain(&self, hashes: &[u64]) -> bool {
        hashes.iter().any(|hash| block_contains(&self.bytes[self.block(*hash)], *hash))
    }
}

/// Whether the filter at `path` may contain any of `hashes`. True if it is missing or invalid.
pub(super) fn may_contain(path: &Path, hashes: &[u64], store_id: u64) -> bool {
    let check = || {
        let file = File::open(path).ok()?;
        let mut header = [0; HEADER_LEN];
        file.read_exact_at(&mut header, 0).ok()?;
        let blocks = u64_at(&header, 24).filter(|_| KIND.has_header(&header, store_id))?;
        for hash in hashes {
            let mut block = [0; BLOCK_BYTES];
            let at = HEADER_LEN as u64 + block_index(*hash, blocks) * BLOCK_BYTES as u64;
            file.read_exact_at(&mut block, at).ok()?;
            if block_contains(&block, *hash) {
                return Some(true);
            }
        }
        Some(false)
    };
    check().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_no_false_negatives_and_few_false_positives() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.names");
        let hashes: Vec<_> = (0..20_000).map(|id| hash_id(TimerId(id))).collect();
        assert!(may_contain(&path, &hashes[..1], 5), "a missing filter matches everything");
        for count in [0, 1, 20_000] {
            let mut filter = BloomFilter::new(count, 5);
            filter.add(&hashes[..count]);
            std::fs::write(&path, &filter.bytes).unwrap();
            assert!(hashes[..count].iter().all(|hash| may_contain(&path, &[*hash], 5)));
            assert!((0..30_000).all(|hash| {
                let hash = [hash_id(TimerId(hash))];
                filter.may_contain(&hash) == may_contain(&path, &hash, 5)
            }));
            let others = (100_000..110_000).map(|id| hash_id(TimerId(id)));
            let false_positives = others.filter(|hash| may_contain(&path, &[*hash], 5)).count();
            assert!(false_positives < 100, "{false_positives} false positives in 10000");
        }
        assert!(may_contain(&path, &[1, 2, hashes[7]], 5), "one matching hash is enough");
        assert!(may_contain(&path, &[1], 6), "another store's filter matches everything");
    }
}
