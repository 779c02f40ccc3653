//! Checks the files outside the timerlog and `far/`.

use std::io;
use std::path::{Path, PathBuf};

use super::report::{Damaged, InspectReport};
use crate::disk::Disk;
use crate::disk::state_file::survey::{Consequence, find_damaged};
use crate::store::corruption::Corruption;
use crate::store::log::lock_and_format::Format;
use crate::store::progress_files::{ProgressFiles, SavedProgress};
use crate::store::query::history;

/// Returns what the state files say about the timerlog and the checkpoints.
pub(super) fn inspect_state_files(
    dir: &Path,
    format: Format,
    report: &mut InspectReport,
) -> io::Result<SavedProgress> {
    for found in find_damaged(dir)? {
        let why = format!("{}; {}", found.cause, found.consequence.describe());
        report.damaged.push(Damaged { file: found.path, offset: 0, bytes: 0, why });
        report.refused |= found.consequence == Consequence::PreventsStart;
    }
    // A read error has just been reported.
    Ok(ProgressFiles::new(dir, format, &Disk::default()).load().unwrap_or_default())
}

pub(super) fn inspect_history(
    dir: &Path,
    format: Format,
    report: &mut InspectReport,
) -> io::Result<()> {
    let mut add = |file: PathBuf, corruption: Corruption| {
        let Corruption { offset, len, reason } = corruption;
        report.damaged.push(Damaged { file, offset, bytes: len, why: reason.to_owned() });
    };
    history::DIRS
        .iter()
        .try_for_each(|it| history::verify(&dir.join(it), format.store_id, &mut add))
}
