//! Finds the segments that should exist and do not. Recovery, `verify` and the check for hidden
//! cancels all use this list.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::segment::{SegmentSeq, log_path};
use super::start_marker;
use crate::disk::access;
use crate::store::directory::lock_and_format::Format;

/// Returns the gaps, which may overlap. `seqs` are the segments that exist, sorted, and `is_used`
/// tells whether one of them has a record.
pub(crate) fn find(
    log_dir: &Path,
    seqs: &[SegmentSeq],
    is_used: bool,
    format: &Format,
) -> io::Result<Vec<Range<SegmentSeq>>> {
    let parse_index = |name: &str| name.strip_suffix(".idx")?.parse().ok().map(SegmentSeq);
    let indexed = access::list(log_dir, parse_index)?;
    let orphans = indexed.into_iter().filter(|seq| seqs.binary_search(seq).is_err());
    let mut gaps: Vec<_> = orphans.map(|seq| seq..seq.next()).collect();
    gaps.extend(seqs.iter().zip(seqs.iter().skip(1)).map(|(seq, next)| seq.next()..*next));
    if let Some(&oldest) = seqs.first() {
        gaps.extend(start_marker::read(log_dir)?.map(|first| first..oldest));
        // The last used segment is only reclaimed after a record is synced in its successor.
        if !is_used && oldest > format.first {
            gaps.push(SegmentSeq(oldest.0 - 1)..oldest);
        }
    }
    gaps.retain(|gap| !gap.is_empty());
    Ok(gaps)
}

/// The first file of each gap, sorted.
pub(crate) fn paths(log_dir: &Path, gaps: &[Range<SegmentSeq>]) -> Vec<PathBuf> {
    let mut paths: Vec<_> = gaps.iter().map(|gap| log_path(log_dir, gap.start)).collect();
    paths.sort_unstable();
    paths.dedup();
    paths
}
