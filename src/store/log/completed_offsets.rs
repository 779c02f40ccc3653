//! Which records of a segment have completed, so that a lookup need not read them.

/// A message's record is longer than this, so no two share a bit.
const BYTES_PER_BIT: u64 = 64;

/// Takes up to 128 KiB for a segment of 64 MiB.
#[derive(Debug, Default)]
pub(crate) struct CompletedOffsets(Vec<u8>);

impl CompletedOffsets {
    pub(crate) fn insert(&mut self, offset: u64) {
        let (index, mask) = bit_of(offset);
        if index >= self.0.len() {
            self.0.resize((index + 1).next_power_of_two(), 0);
        }
        self.0[index] |= mask;
    }

    /// A message's record must start at `offset`.
    pub(crate) fn contains(&self, offset: u64) -> bool {
        let (index, mask) = bit_of(offset);
        self.0.get(index).is_some_and(|bits| bits & mask != 0)
    }
}

fn bit_of(offset: u64) -> (usize, u8) {
    let bit = offset / BYTES_PER_BIT;
    ((bit / 8) as usize, 1 << (bit % 8))
}
