//! Finds the slot files that cover a due time, without visiting all of them for every withdrawal.

use std::ops::Range;

use crate::clock::EpochMs;
use crate::store::far::checkpoint::FileState;

#[derive(Debug)]
pub(super) struct FilesByTime {
    /// Each file's due times and number, sorted by the start.
    files: Vec<(Range<EpochMs>, u32)>,
    widest_ms: i64,
}

impl FilesByTime {
    pub(super) fn new<'a>(states: impl Iterator<Item = &'a FileState>) -> Self {
        let mut files: Vec<_> =
            states.map(|state| (state.slot.start_ms..state.slot.end_ms(), state.number)).collect();
        files.sort_unstable_by_key(|(times, _)| times.start);
        let widest_ms = files.iter().map(|(times, _)| times.end - times.start).max().unwrap_or(0);
        Self { files, widest_ms }
    }

    /// The numbers of the files, in ascending order.
    pub(super) fn covering(&self, due_ms: EpochMs) -> Vec<u32> {
        let started = self.files.partition_point(|(times, _)| times.start <= due_ms);
        let earliest_ms = due_ms.saturating_sub(self.widest_ms);
        let near = self.files[..started].iter().rev().take_while(|it| it.0.start >= earliest_ms);
        let mut numbers: Vec<_> = near.filter(|it| it.0.contains(&due_ms)).map(|it| it.1).collect();
        numbers.sort_unstable();
        numbers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::level::{Level, Slot};

    #[test]
    fn finds_the_overlapping_files_of_all_levels() {
        const HOUR: i64 = 3_600_000;
        let slots = [(Level::Hour, 23), (Level::Day, 0), (Level::TenMinutes, 23), (Level::Day, 24)];
        let file = |(number, (level, hour)): (u32, (Level, i64))| {
            FileState::new(number, Slot::of(level, hour * HOUR), 64)
        };
        let states: Vec<_> = (1..).zip(slots).map(file).collect();
        let files = FilesByTime::new(states.iter());
        assert_eq!(files.covering(23 * HOUR), [1, 2, 3]);
        assert_eq!(files.covering(24 * HOUR - 1), [1, 2]);
        assert_eq!(files.covering(24 * HOUR), [4]);
        assert!(files.covering(-1).is_empty() && files.covering(48 * HOUR).is_empty());
    }
}
