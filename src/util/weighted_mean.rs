//! The mean of the topics' loads, against which a topic counts as quiet.

use std::cmp::Ordering;

/// Each load is its own weight, so that many small ones do not lower the mean.
#[derive(Debug, Default)]
pub(crate) struct WeightedMean {
    sum: u128,
    sum_of_squares: u128,
}

impl WeightedMean {
    pub(crate) fn add(&mut self, load: u64) {
        self.sum += u128::from(load);
        self.sum_of_squares += u128::from(load).pow(2);
    }

    /// `load` must have been added.
    pub(crate) fn remove(&mut self, load: u64) {
        self.sum -= u128::from(load);
        self.sum_of_squares -= u128::from(load).pow(2);
    }

    pub(crate) fn sum(&self) -> u128 {
        self.sum
    }

    /// How `load` compares with half the mean.
    pub(crate) fn compare_with_half(&self, load: u64) -> Ordering {
        (2 * u128::from(load) * self.sum).cmp(&self.sum_of_squares)
    }
}
