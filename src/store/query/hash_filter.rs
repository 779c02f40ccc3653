//! A Bloom filter in memory whose check reads a single word, so that a lookup can rule out hundreds
//! of segments quickly.

/// Two bytes for each hash, which gives about one false positive in 200.
const HASHES_PER_WORD: usize = 4;

#[derive(Debug, Default)]
pub(super) struct HashFilter {
    words: Vec<u64>,
}

impl HashFilter {
    pub(super) fn of(hashes: impl ExactSizeIterator<Item = u32>) -> Self {
        let mut filter = Self { words: vec![0; hashes.len().div_ceil(HASHES_PER_WORD)] };
        for hash in hashes {
            let at = bucket_of(hash, filter.words.len());
            filter.words[at] |= bits_of(hash);
        }
        filter
    }

    pub(super) fn may_contain(&self, hash: u32) -> bool {
        let bits = bits_of(hash);
        self.words.get(bucket_of(hash, self.words.len())).is_some_and(|word| word & bits == bits)
    }
}

/// Divides the hashes into ranges of equal size.
pub(super) fn bucket_of(hash: u32, buckets: usize) -> usize {
    ((u64::from(hash) * buckets as u64) >> 32) as usize
}

/// Four bits, chosen independently of the word.
fn bits_of(hash: u32) -> u64 {
    let mixed = u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bit = |shift: u32| 1 << ((mixed >> shift) & 63);
    bit(40) | bit(46) | bit(52) | bit(58)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn has_no_false_negatives_and_few_false_positives() {
        let mut rng = StdRng::seed_from_u64(1);
        for count in [0, 1, 5, 20_000] {
            let hashes: Vec<u32> = (0..count).map(|_| rng.random()).collect();
            let filter = HashFilter::of(hashes.iter().copied());
            assert!(hashes.iter().all(|hash| filter.may_contain(*hash)));
            let false_positives = (0..10_000).filter(|_| filter.may_contain(rng.random())).count();
            assert!(false_positives < 100, "{count}: {false_positives}");
        }
    }
}
