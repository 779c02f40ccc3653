//! A mergeable distribution of whole numbers, whose percentiles are values that have occurred.

use serde::{Deserialize, Serialize};

/// Each power of two has 32 buckets, so a percentile is at most 1/32 too high.
const PRECISION_BITS: u32 = 5;

/// The greatest value and the count of each bucket that is in use, in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Distribution(Vec<(u64, u64)>);

/// The lowest value of the bucket.
fn bucket_of(value: u64) -> u64 {
    let shift = value.max(1).ilog2().saturating_sub(PRECISION_BITS);
    (value >> shift) << shift
}

impl Distribution {
    pub(crate) fn add(&mut self, value: u64, count: u64) {
        match self.0.binary_search_by_key(&bucket_of(value), |it| bucket_of(it.0)) {
            Ok(at) => {
                let (greatest, total) = self.0[at];
                self.0[at] = (greatest.max(value), total.saturating_add(count));
            }
            Err(at) => self.0.insert(at, (value, count)),
        }
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        for &(value, count) in &other.0 {
            self.add(value, count);
        }
    }

    /// `None` without any value.
    pub(crate) fn percentile(&self, percent: u8) -> Option<f64> {
        let total: u128 = self.0.iter().map(|it| u128::from(it.1)).sum();
        let rank = (total * u128::from(percent)).div_ceil(100);
        let mut seen = 0;
        for &(value, count) in &self.0 {
            seen += u128::from(count);
            if seen >= rank {
                return Some(value as f64);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_merged_parts_are_close_and_never_exceed_the_maximum() {
        assert_eq!(Distribution::default().percentile(99), None);
        for step in [0, 1, 130, 86_400_000] {
            let mut parts = [Distribution::default(), Distribution::default()];
            for number in (1..=1_000).rev() {
                parts[usize::from(number % 7 == 0)].add(number * step, 1);
            }
            let [mut all, other] = parts;
            all.add_all(&other);
            for percent in [1, 50, 99, 100] {
                let exact = (u64::from(percent) * 10 * step) as f64;
                let highest = (exact + exact / 32.0).min((1_000 * step) as f64);
                let found = all.percentile(percent).unwrap();
                assert!((exact..=highest).contains(&found), "{step} {percent}: {found}");
            }
        }
    }
}
