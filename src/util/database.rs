//! Keeps RocksDB from writing its log to a full disk.
//!
//! Some builds of RocksDB 7, Debian's among them, abort at the first log line that follows a failed
//! one. The log cannot be turned off, but it can be limited to the header.

use std::io;
use std::path::Path;

use rocksdb::{LogLevel, Options};

use crate::disk::{Disk, temporary};

/// Far more than the header needs, because another program may be filling the disk.
const MIN_FREE_BYTES: u64 = 16 << 20;
const PROBE_BYTES: u64 = 256 << 10;

pub(crate) fn limit_log(options: &mut Options) {
    options.set_log_level(LogLevel::Header);
    options.set_keep_log_file_num(1);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
}

/// Like [`check_room`], but it writes nothing, and so misses a user's quota.
pub(crate) fn check_free_space(disk: &Disk, existing_dir: &Path) -> io::Result<()> {
    if disk.free(existing_dir)? < MIN_FREE_BYTES {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "less than 16 MiB are free"));
    }
    Ok(())
}

/// Fails unless a database in `dir`, which need not exist, can be opened or can start a file.
pub(crate) fn check_room(disk: &Disk, dir: &Path) -> io::Result<()> {
    let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    check_free_space(disk, existing)?;
    // Only an allocation reveals a user's quota.
    let probe = temporary(&existing.join(dir.file_name().unwrap_or_default()));
    disk.unlink(&probe)?;
    let allocated = disk.allocate(&probe, PROBE_BYTES);
    disk.unlink(&probe)?;
    allocated.map(drop)
}
