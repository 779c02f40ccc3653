//! An empty file, `far/lost.{start}.{end}`, records that unreadable messages with due times in that
//! range were dropped. It is the only record of the loss. Scans report it until an operator deletes
//! the file.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::clock::EpochMs;
use crate::disk::access;
use crate::store::directory::data_dir::DataDir;
use crate::store::level::Slot;
use crate::store::loss::{Loss, LossKind};

const PREFIX: &str = "lost.";

/// Creates the markers. Call this before writing the checkpoint that drops the messages.
pub(super) fn create(dir: &DataDir, slots: &BTreeSet<Slot>) -> io::Result<()> {
    if slots.is_empty() {
        return Ok(());
    }
    for slot in slots {
        dir.disk.create(&dir.far.join(format!("{PREFIX}{}.{}", slot.start_ms, slot.end_ms())))?;
    }
    dir.disk.sync_dir(&dir.far)
}

/// Each marker, with the loss that it stands for.
pub(in super::super) fn dropped_losses(far_dir: &Path) -> io::Result<Vec<(PathBuf, Loss)>> {
    access::list(far_dir, |name| {
        let (due_ms, path) = (due_range(name)?, far_dir.join(name));
        let cause = format!(
            "some were unreadable and have been dropped. To accept that, delete {}",
            path.display()
        );
        Some((path, Loss::of_slot(LossKind::Unreadable, due_ms, cause)))
    })
}

fn due_range(name: &str) -> Option<Range<EpochMs>> {
    let (start, end) = name.strip_prefix(PREFIX)?.split_once('.')?;
    Some(start.parse().ok()?..end.parse().ok()?).filter(|range| !range.is_empty())
}
