//! A fixed-size bit set.

/// A set of ordinals, one bit each. Setting and clearing are idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BitSet {
    words: Vec<u64>,
    count: u64,
}

// === impl BitSet ===

impl BitSet {
    /// Creates a set with `len` cleared bits.
    pub(super) fn new(len: u64) -> Self {
        Self::from_words(vec![0; word_count(len)])
    }

    /// Creates a set that contains `0..len`.
    pub(super) fn full(len: u64) -> Self {
        let mut all = Self::new(len);
        for ordinal in 0..len {
            all.set(ordinal);
        }
        all
    }

    pub(super) fn from_words(words: Vec<u64>) -> Self {
        let count = words.iter().map(|word| u64::from(word.count_ones())).sum();
        Self { words, count }
    }

    /// Returns the backing words. Ordinal 0 is the least significant bit of the first word.
    pub(super) fn words(&self) -> &[u64] {
        &self.words
    }

    /// Returns `true` if the ordinal was newly added.
    pub(super) fn set(&mut self, ordinal: u64) -> bool {
        let Some(word) = self.words.get_mut((ordinal / 64) as usize) else {
            return false;
        };
        let bit = 1 << (ordinal % 64);
        let new = *word & bit == 0;
        *word |= bit;
        self.count += u64::from(new);
        new
    }

    /// Returns `true` if the ordinal was present.
    pub(super) fn clear(&mut self, ordinal: u64) -> bool {
        let present = self.contains(ordinal);
        if present && let Some(word) = self.words.get_mut((ordinal / 64) as usize) {
            *word &= !(1 << (ordinal % 64));
            self.count -= 1;
        }
        present
    }

    pub(super) fn contains(&self, ordinal: u64) -> bool {
        self.words.get((ordinal / 64) as usize).is_some_and(|word| word >> (ordinal % 64) & 1 == 1)
    }

    /// Returns the size of the union with `other`.
    pub(super) fn union_count(&self, other: &Self) -> u64 {
        let both = self.words.iter().zip(&other.words);
        both.map(|(mine, theirs)| u64::from((mine | theirs).count_ones())).sum()
    }

    /// Returns the number of set bits.
    pub(super) fn count(&self) -> u64 {
        self.count
    }
}

/// Returns the number of words needed for `len` bits.
pub(super) fn word_count(len: u64) -> usize {
    usize::try_from(len.div_ceil(64)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_support::seed::seeded_cases(256))]

        #[test]
        fn behaves_like_a_set(len in 0u64..300, steps in prop::collection::vec((0u64..300, any::<bool>()), 0..200)) {
            let mut bits = BitSet::new(len);
            let mut model = BTreeSet::new();
            for (ordinal, set) in steps {
                if ordinal >= len {
                    continue;
                }
                if set {
                    prop_assert_eq!(bits.set(ordinal), model.insert(ordinal));
                } else {
                    prop_assert_eq!(bits.clear(ordinal), model.remove(&ordinal));
                }
                prop_assert_eq!(bits.count(), model.len() as u64);
            }
            prop_assert!((0..len).filter(|o| bits.contains(*o)).eq(model.iter().copied()));
            prop_assert_eq!(BitSet::full(len).count(), len);
            prop_assert!(!bits.contains(1 << 40));
        }
    }
}
