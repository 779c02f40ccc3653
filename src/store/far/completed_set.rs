//! The completed set of a slot file: one bit for each entry of its index, by ordinal.
//!
//! ```text
//!  0 8 bytes "RMQTDONE"     16 u64 store id     32 u64 entry count
//!  8 u32 version 1          24 u32 file number  40 u64 words, least significant bit first
//! 12 u32 header bytes 40    28 u32 zero            u32 CRC-32 of all preceding bytes
//! ```

use std::io;
use std::path::{Path, PathBuf};

use super::bitset::{Bits, words_of};
use crate::store::corruption::Damage;
use crate::store::encoding::{FileKind, Put, u32_at, u64_at, unseal};
use crate::store::log::lock_and_format::Format;

const KIND: FileKind = FileKind { magic: b"RMQTDONE", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 40;

pub(in super::super) fn done_path(far_dir: &Path, number: u32) -> PathBuf {
    far_dir.join(format!("{number:010}.done"))
}

/// The ordinals of the completed entries. Marking is idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in super::super) struct Done {
    bits: Bits,
    entries: u64,
}

impl Done {
    pub(super) fn none_of(entries: u64) -> Self {
        Self { bits: Bits::none_of(entries), entries }
    }

    /// Marks an entry as completed. Returns `false` if it already was.
    pub(super) fn mark(&mut self, ordinal: u64) -> bool {
        self.bits.set(ordinal)
    }

    pub(in super::super) fn contains(&self, ordinal: u64) -> bool {
        self.bits.contains(ordinal)
    }

    pub(super) fn bits(&self) -> &Bits {
        &self.bits
    }

    /// Adds the completions of another set for the same index.
    pub(super) fn join(&mut self, other: &Self) {
        self.bits.join(&other.bits);
    }

    /// Returns the number of completed entries.
    pub(super) fn count(&self) -> u64 {
        self.bits.count()
    }

    pub(super) fn is_all(&self) -> bool {
        self.count() == self.entries
    }

    pub(super) fn encode(&self, number: u32, format: &Format) -> Vec<u8> {
        let mut out = KIND.begin(format.store_id);
        out.reserve(self.bits.words().len() * 8 + 20);
        out.put_u32s([number, 0]);
        out.put_u64s([self.entries]);
        for word in self.bits.words() {
            out.put_u64s([*word]);
        }
        out.seal();
        out
    }

    /// Reads the completed set for an index with `entries` entries. A missing or corrupt file
    /// yields an empty set; corruption is returned with it.
    pub(super) fn read(
        far_dir: &Path,
        number: u32,
        entries: u64,
        format: &Format,
    ) -> io::Result<(Self, Option<Damage>)> {
        let bytes = match std::fs::read(done_path(far_dir, number)) {
            Ok(bytes) => bytes,
            Err(err) if err.kind() == io::ErrorKind::NotFound => {
                return Ok((Self::none_of(entries), None));
            }
            Err(err) => return Err(err),
        };
        Ok(match Self::decode(&bytes, number, entries, format) {
            Some(done) => (done, None),
            None => {
                let why = "completed set is corrupt; completed messages may be delivered again";
                let damage = Damage { offset: 0, len: 0, why };
                (Self::none_of(entries), Some(damage))
            }
        })
    }

    /// Returns `None` if the bytes are corrupt or belong to another slot file.
    fn decode(bytes: &[u8], number: u32, entries: u64, format: &Format) -> Option<Self> {
        let body = unseal(bytes)?;
        let ours = KIND.begins(body, format.store_id)
            && u32_at(body, 24)? == number
            && u64_at(body, 32)? == entries;
        let words = body.get(HEADER_LEN..)?.chunks_exact(8);
        let words: Vec<_> = words.map(|word| u64_at(word, 0)).collect::<Option<_>>()?;
        let fits = words.len() == words_of(entries);
        (ours && fits).then(|| Self { bits: Bits::from_words(words), entries })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_last_and_damage_is_seen() {
        let format = Format::of_test(5, 8192);
        let mut done = Done::none_of(130);
        for ordinal in [0, 63, 64, 129] {
            assert!(done.mark(ordinal));
            assert!(!done.mark(ordinal));
        }
        assert!(!done.mark(1_000));
        assert_eq!(done.count(), 4);
        let bytes = done.encode(3, &format);
        assert_eq!(Done::decode(&bytes, 3, 130, &format), Some(done.clone()));
        assert_eq!(Done::decode(&bytes, 4, 130, &format), None);
        assert_eq!(Done::decode(&bytes, 3, 131, &format), None);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 4;
            assert_eq!(Done::decode(&damaged, 3, 130, &format), None, "byte {at}");
        }
        assert!((0..130).filter(|ordinal| done.contains(*ordinal)).eq([0, 63, 64, 129]));
        assert_eq!((0..130).filter(|ordinal| done.mark(*ordinal)).count(), 126);
        assert!(done.is_all());
    }
}
