//! Finds the slot files that cover a due time, without visiting all of them for every withdrawal.

use super::checkpoint::FileState;
use crate::clock::EpochMs;
use crate::store::message::Place;

#[derive(Debug, Default)]
pub(super) struct FilesByTime {
    /// Sorted by the start of their slots.
    files: Vec<FileState>,
    widest_ms: i64,
}

impl FilesByTime {
    pub(super) fn new<'a>(states: impl Iterator<Item = &'a FileState>) -> Self {
        let mut files: Vec<_> = states.copied().collect();
        files.sort_unstable_by_key(|state| state.slot.start_ms);
        let widths = files.iter().map(|state| state.slot.end_ms() - state.slot.start_ms);
        Self { widest_ms: widths.max().unwrap_or(0), files }
    }

    pub(super) fn covering(&self, due_ms: EpochMs) -> impl Iterator<Item = &FileState> {
        let started = self.files.partition_point(|state| state.slot.start_ms <= due_ms);
        let earliest_ms = due_ms.saturating_sub(self.widest_ms);
        let latest_first = self.files[..started].iter().rev();
        let near = latest_first.take_while(move |state| state.slot.start_ms >= earliest_ms);
        near.filter(move |state| due_ms < state.slot.end_ms())
    }

    /// The numbers of the files that may contain the record, in ascending order.
    pub(super) fn containing(&self, key: Place) -> Vec<u32> {
        let files = self.covering(key.0).filter(|state| state.may_contain(key));
        let mut numbers: Vec<_> = files.map(|state| state.number).collect();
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
        let covering = |due_ms| {
            let mut numbers = Vec::from_iter(files.covering(due_ms).map(|state| state.number));
            numbers.sort_unstable();
            numbers
        };
        assert_eq!(covering(23 * HOUR), [1, 2, 3]);
        assert_eq!(covering(24 * HOUR - 1), [1, 2]);
        assert_eq!(covering(24 * HOUR), [4]);
        assert!(covering(-1).is_empty() && covering(48 * HOUR).is_empty());
    }
}
