//! Configures RocksDB, and keeps it from writing its log to a full disk.
//!
//! Some builds of RocksDB 7, Debian's among them, abort at the first log line that follows a failed
//! one. The log cannot be turned off, but it can be limited to the header.

use std::io;
use std::path::Path;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, DBCompactionStyle, DBCompressionType, LogLevel, Options,
};

use crate::disk::{Disk, temporary};

/// Far more than the header needs, because another program may be filling the disk.
const MIN_FREE_BYTES: u64 = 16 << 20;
const PROBE_BYTES: u64 = 256 << 10;

/// The settings that the key index and a standby's copies share.
pub(crate) fn common_options(mut blocks: BlockBasedOptions) -> Options {
    // Partitioned Bloom filters let a lookup skip most SST files without reading their data blocks
    // and without keeping all filters in memory.
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_bloom_filter(10.0, false);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::None);
    // Every file spans the whole key range, so leveled compaction would keep rewriting all keys.
    options.set_compaction_style(DBCompactionStyle::Universal);
    options.set_memtable_prefix_bloom_ratio(0.02);
    // With the default sharding each shard fits one file, so lookups would keep reopening files.
    options.set_table_cache_num_shard_bits(0);
    options.set_bytes_per_sync(1 << 20);
    options.set_log_level(LogLevel::Header);
    options.set_keep_log_file_num(1);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// Like [`check_room`], but it writes nothing, and so misses a user's quota.
pub(crate) fn check_free_space(disk: &Disk, existing_dir: &Path) -> io::Result<()> {
    if disk.free(existing_dir)? < MIN_FREE_BYTES {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "less than 16 MiB are free"));
    }
    Ok(())
}

/// Checks that the disk has room to open a database in `dir` or to add a file to it. `dir` need not
/// exist.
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
