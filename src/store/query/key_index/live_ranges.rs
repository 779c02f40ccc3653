//! Decides which key index entries are obsolete, from their due time and checkpoint generation.
//!
//! A message is indexed again whenever it moves to another slot file. So an entry is obsolete if no
//! file covers its due time, or if it was written before all such files were first indexed.

use std::ops::Range;
use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::entries::ten_minutes;
use crate::store::level::Slot;

#[derive(Debug, Default)]
pub(super) struct LiveRanges(ArcSwapOption<Vec<LiveRange>>);

#[derive(Debug)]
struct LiveRange {
    ten_minutes: Range<i32>,
    first_generation: u32,
}

/// The ranges at one point in time.
pub(super) struct LiveSnapshot(Option<Arc<Vec<LiveRange>>>);

impl LiveRanges {
    /// Takes each file's slot and the generation at which it was first indexed.
    pub(super) fn set(&self, files: impl IntoIterator<Item = (Slot, u32)>) {
        let range = |(slot, first_generation)| LiveRange {
            ten_minutes: ten_minutes(&slot),
            first_generation,
        };
        let mut ranges: Vec<_> = files.into_iter().map(range).collect();
        ranges.sort_unstable_by_key(|range| range.ten_minutes.start);
        // Slots of different levels may overlap.
        ranges.dedup_by(|next, range| {
            let overlaps = next.ten_minutes.start < range.ten_minutes.end;
            if overlaps {
                range.ten_minutes.end = range.ten_minutes.end.max(next.ten_minutes.end);
                range.first_generation = range.first_generation.min(next.first_generation);
            }
            overlaps
        });
        self.0.store(Some(Arc::new(ranges)));
    }

    pub(super) fn snapshot(&self) -> LiveSnapshot {
        LiveSnapshot(self.0.load_full())
    }
}

impl LiveSnapshot {
    /// Always true until the slot files are known.
    pub(super) fn contains(&self, ten_minutes: i32, generation: u32) -> bool {
        self.0.as_ref().is_none_or(|ranges| {
            let index = ranges.partition_point(|range| range.ten_minutes.end <= ten_minutes);
            ranges.get(index).is_some_and(|range| {
                range.ten_minutes.contains(&ten_minutes) && generation >= range.first_generation
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::level::Level;

    #[test]
    fn an_entry_needs_a_slot_file_that_is_not_newer() {
        const HOUR: i64 = 3_600_000;
        let live = LiveRanges::default();
        assert!(live.snapshot().contains(5, 0), "everything is live until the files are known");
        live.set([
            (Slot::of(Level::Day, 48 * HOUR), 7),
            (Slot::of(Level::Hour, 50 * HOUR), 3),
            (Slot::of(Level::Day, 72 * HOUR), 9),
            (Slot::of(Level::TenMinutes, -HOUR), 0),
        ]);
        let day = 48 * 6;
        for (ten_minutes, generation, expected) in [
            (-7, 9, false),
            (-6, 0, true),
            (-5, 9, false),
            (day - 1, 9, false),
            (day, 2, false),
            (day + 12, 3, true),
            (day + 143, 7, true),
            (day + 144, 8, false),
            (day + 144, 9, true),
            (day + 288, 9, false),
        ] {
            let actual = live.snapshot().contains(ten_minutes, generation);
            assert_eq!(actual, expected, "{ten_minutes} at {generation}");
        }
    }
}
