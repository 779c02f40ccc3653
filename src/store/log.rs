//! The timerlog on disk: records, segments, segment indexes and scanning.

pub(super) mod completions;
mod flipped_bit;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
pub(super) mod lane_encoding;
pub(super) mod missing_segments;
pub(super) mod record;
pub(super) mod scan;
pub(super) mod segment;
pub(super) mod segment_allocator;
pub(super) mod segment_index;
pub(super) mod segments;
pub(super) mod start_marker;
pub(super) mod tail;
pub(super) mod timerlog;
