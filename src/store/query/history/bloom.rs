//! Bloom filters of the ids and keys in each history file, so that a query can skip most files.
//!
//! ```text
//! history/{number}.names
//!  0 "RMQTNAME" │ 8 u32 version 1 │ 12 u32 header bytes 32 │ 16 u64 store id │ 24 u64 block count
//! 32 blocks of 32 bytes: a split block Bloom filter, as in Parquet files
//!    the seal, absent in earlier releases: u64 bytes of the history file │ i64 its latest time
//!      │ u32 CRC-32 of these two
//!    u32 CRC-32 of all preceding bytes, absent in early releases
//! ```

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use memmap2::{Advice, Mmap};
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::EpochMs;
use crate::disk::access::if_exists;
use crate::store::encoding::{FileKind, PutFields, i64_at, u64_at, verify_crc};
use crate::store::message::TimerId;

const KIND: FileKind = FileKind { magic: b"RMQTNAME", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 32;
const BLOCK_BYTES: usize = 32;
const SEAL_LEN: usize = 20;
const CRC_LEN: usize = 4;
/// More than the filter of any history file.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// Gives a false positive rate of about 1 in 8,000. Each false positive reads a whole file.
const HASHES_PER_BLOCK: usize = 10;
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

/// The length and latest completion time of a history file at its final sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Seal {
    pub(super) len: u64,
    /// An upper bound of the completion times in the file.
    pub(super) until_ms: EpochMs,
}

/// Returns `None` if the filter is missing, or has no valid seal.
pub(super) fn read_seal(path: &Path) -> io::Result<Option<Seal>> {
    let Some(file) = if_exists(File::open(path))? else { return Ok(None) };
    let len = file.metadata()?.len();
    let trailer_len = (SEAL_LEN + CRC_LEN) as u64;
    if len % BLOCK_BYTES as u64 != trailer_len {
        return Ok(None);
    }
    let mut bytes = [0; SEAL_LEN];
    file.read_exact_at(&mut bytes, len - trailer_len)?;
    let decode = |body| Some(Seal { len: u64_at(body, 0)?, until_ms: i64_at(body, 8)? });
    Ok(verify_crc(&bytes).and_then(decode))
}

/// Reads the whole filter. Returns `None` if it is missing.
pub(super) fn is_intact(path: &Path, store_id: u64) -> io::Result<Option<bool>> {
    let Some(bytes) = if_exists(std::fs::read(path))? else { return Ok(None) };
    let len_without_crc = u64_at(&bytes, 24)
        .and_then(|blocks| blocks.checked_mul(BLOCK_BYTES as u64)?.checked_add(HEADER_LEN as u64));
    let is_whole = len_without_crc == Some(bytes.len() as u64) || verify_crc(&bytes).is_some();
    Ok(Some(is_whole && KIND.has_header(&bytes, store_id)))
}

pub(super) fn hash_id(id: TimerId) -> u64 {
    xxh3_64(&id.0.to_le_bytes())
}

fn block_range(hash: u64, blocks: u64) -> Range<usize> {
    let index = ((hash >> 32) * blocks) >> 32;
    let start = HEADER_LEN + index as usize * BLOCK_BYTES;
    start..start + BLOCK_BYTES
}

/// Whether an encoded filter may contain any of `hashes`.
fn contains_any(bytes: &[u8], blocks: u64, hashes: &[u64]) -> bool {
    hashes.iter().any(|hash| {
        bytes.get(block_range(*hash, blocks)).is_none_or(|block| block_contains(block, *hash))
    })
}

fn bits(hash: u64) -> [u32; 8] {
    SALT.map(|salt| 1 << ((hash as u32).wrapping_mul(salt) >> 27))
}

fn block_contains(block: &[u8], hash: u64) -> bool {
    let mut words = block.as_chunks::<4>().0.iter().zip(bits(hash));
    words.all(|(word, bit)| word.iter().zip(bit.to_le_bytes()).all(|(a, b)| a & b == b))
}

/// An in-memory Bloom filter, kept in its file encoding.
pub(super) struct BloomFilter {
    bytes: Vec<u8>,
    blocks: u64,
}

impl BloomFilter {
    /// Creates an empty filter. The false positive rate rises beyond `capacity` hashes.
    pub(super) fn new(capacity: usize, store_id: u64) -> Self {
        let blocks = capacity.div_ceil(HASHES_PER_BLOCK).max(1);
        let mut header = KIND.encode_header(store_id);
        header.put_u64s([blocks as u64]);
        // Unlike `resize`, this does not touch the pages.
        let mut bytes = vec![0; HEADER_LEN + blocks * BLOCK_BYTES];
        bytes[..header.len()].copy_from_slice(&header);
        Self { bytes, blocks: blocks as u64 }
    }

    pub(super) fn add(&mut self, hashes: &[u64]) {
        for hash in hashes {
            let block = block_range(*hash, self.blocks);
            let (words, _) = self.bytes[block].as_chunks_mut::<4>();
            for (word, bit) in words.iter_mut().zip(bits(*hash)) {
                word.iter_mut().zip(bit.to_le_bytes()).for_each(|(byte, bit)| *byte |= bit);
            }
        }
    }

    /// Whether the filter may contain any of `hashes`.
    pub(super) fn may_contain(&self, hashes: &[u64]) -> bool {
        contains_any(&self.bytes, self.blocks, hashes)
    }

    /// Sets all bits. Used for a damaged file, whose records are not all known.
    pub(super) fn match_everything(&mut self) {
        self.bytes[HEADER_LEN..].fill(u8::MAX);
    }

    pub(super) fn encode_sealed(mut self, seal: Seal) -> Vec<u8> {
        let mut trailer = Vec::new();
        trailer.put_u64s([seal.len]);
        trailer.put_i64(seal.until_ms);
        trailer.append_crc();
        self.bytes.extend(trailer);
        self.encode()
    }

    pub(super) fn encode(mut self) -> Vec<u8> {
        self.bytes.append_crc();
        self.bytes
    }
}

/// A filter file that is mapped into memory.
pub(super) struct MappedFilter {
    /// `None` if the file is corrupt, and so matches everything.
    map: Option<Mmap>,
    blocks: u64,
}

impl MappedFilter {
    /// Maps a filter file. It is first verified with an ordinary read, because a read error in a
    /// mapping raises SIGBUS. Returns `None` if the file is unreadable or has no checksum.
    pub(super) fn open(path: &Path, store_id: u64) -> Option<Self> {
        let file = File::open(path).ok()?;
        let len = file.metadata().ok()?.len();
        if len % BLOCK_BYTES as u64 == 0 || len > MAX_FILE_BYTES {
            return None;
        }
        let mut bytes = vec![0; usize::try_from(len).ok()?];
        file.read_exact_at(&mut bytes, 0).ok()?;
        let body = verify_crc(&bytes).filter(|body| KIND.has_header(body, store_id));
        let Some(blocks) = body.and_then(|body| u64_at(body, 24)) else {
            return Some(Self { map: None, blocks: 0 });
        };
        #[expect(unsafe_code, reason = "mapping a file is unsafe")]
        // SAFETY: a filter file is published by a rename and never changed, and the data directory
        // is locked against other proxies.
        let map = unsafe { Mmap::map(&file) }.ok()?;
        // Only a hint.
        drop(map.advise(Advice::Random));
        Some(Self { map: Some(map), blocks })
    }

    pub(super) fn is_corrupt(&self) -> bool {
        self.map.is_none()
    }

    pub(super) fn len(&self) -> usize {
        self.map.as_ref().map_or(0, |map| map.len())
    }

    pub(super) fn may_contain(&self, hashes: &[u64]) -> bool {
        self.map.as_ref().is_none_or(|map| contains_any(map, self.blocks, hashes))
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
            let at = block_range(*hash, blocks).start as u64;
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
            assert!(false_positives < 10, "{false_positives} false positives in 10000");
        }
        assert!(may_contain(&path, &[1, 2, hashes[7]], 5), "one matching hash is enough");
        assert!(may_contain(&path, &[1], 6), "another store's filter matches everything");
    }

    #[test]
    fn maps_only_a_verified_filter() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.names");
        let [present, absent] = [1, 2].map(|id| [hash_id(TimerId(id))]);
        let mut filter = BloomFilter::new(1, 5);
        filter.add(&present);
        let bytes = filter.encode();
        let matches = |bytes: &[u8], store_id| {
            std::fs::write(&path, bytes).unwrap();
            let mapped = MappedFilter::open(&path, store_id)?;
            Some([mapped.may_contain(&present), mapped.may_contain(&absent)])
        };
        assert_eq!(matches(&bytes, 5), Some([true, false]));
        assert!(!may_contain(&path, &absent, 5), "the checksum does not disturb plain reads");
        assert_eq!(matches(&bytes, 6), Some([true, true]), "another store's");
        assert_eq!(matches(&bytes[..bytes.len() - 4], 5), None, "from an early release");
        for at in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 0xff;
            assert_eq!(matches(&corrupt, 5), Some([true, true]), "byte {at}");
        }
    }
}
