//! The index itself, in RocksDB; [`super::entries`] says what stands in it. Derived: whatever is wrong with it, it is made
//! again. There is no write-ahead log: after a crash the table is as of its last flush, what it has applied included.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rocksdb::compaction_filter::Decision;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, DB, DBCompactionStyle, DBCompressionType,
    DBRawIterator, Env, IngestExternalFileOptions, LogLevel, Options, ReadOptions, SliceTransform,
    SstFileWriter, UniversalCompactOptions, WriteBatch,
};

use super::entries::{
    APPLIED, Applied, Batch, FORMER_APPLIED, Place, TOPICS, lsn_of, members, stretch_of,
    ten_minutes,
};
use crate::disk::want;
use crate::store::encoding::u16_at;
use crate::store::far::FileState;
use crate::store::message::Lsn;

/// So many become a file of their own; fewer go into the sorted list in memory, which costs twice as much for each.
const FILE: usize = 1 << 13;
/// Memory for what is not written yet; there may be two of them.
const BUFFER: usize = 8 << 20;
/// Memory for what has been read, the tables' own indexes included.
const CACHE: usize = 8 << 20;
/// Bytes that are read for one name.
const BLOCK: usize = 4 << 10;
/// Files open at once.
const OPEN_FILES: i32 = 64;
/// Tables that are merged into one: more of them cost lookups a little, and spare writing each entry
/// again and again.
const MERGED: i32 = 8;
/// Bytes a second that it writes at most: the timerlog shares the disk.
const RATE: i64 = 48 << 20;

/// Filters and indexes stand behind the entries, and take less than one part in so many.
const FILTERS: u64 = 8;

/// A file of names that is being written. What a crash leaves of it is written over.
const NEXT: &str = "next";

/// The times that there are slot files for. What is due at others has ended.
#[derive(Debug, Default)]
pub(super) struct Live(ArcSwapOption<Vec<Range<i32>>>);

impl Live {
    pub(super) fn set(&self, files: &[FileState]) {
        let mut ranges: Vec<_> = files.iter().map(|state| ten_minutes(&state.slot)).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        // Slots of several levels may overlap.
        ranges.dedup_by(|next, range| {
            let joins = next.start <= range.end;
            range.end = if joins { range.end.max(next.end) } else { range.end };
            joins
        });
        self.0.store(Some(Arc::new(ranges)));
    }

    /// Everything, until the files are known.
    fn has(&self, ten_minutes: i32) -> bool {
        self.0.load().as_ref().is_none_or(|ranges| {
            let behind = ranges.partition_point(|range| range.end <= ten_minutes);
            ranges.get(behind).is_some_and(|range| range.contains(&ten_minutes))
        })
    }
}

/// The table, open.
pub(super) struct KeyTable {
    db: DB,
    /// Of files that are written beside it.
    options: Options,
    /// The next one of them.
    next: PathBuf,
    live: Arc<Live>,
}

// === impl KeyTable ===

impl KeyTable {
    /// Opens it, or makes an empty one.
    pub(super) fn open(dir: &Path, live: &Arc<Live>) -> io::Result<Self> {
        let options = options(Arc::clone(live)).map_err(io::Error::other)?;
        let db = DB::open(&options, dir).map_err(io::Error::other)?;
        // They would write each entry again every month, whatever has become of it.
        db.set_options(&[("ttl", "0"), ("periodic_compaction_seconds", "0")])
            .map_err(io::Error::other)?;
        let table = Self { db, options, next: dir.join(NEXT), live: Arc::clone(live) };
        table.take_over().map_err(io::Error::other)?;
        table.want_filters(dir);
        Ok(table)
    }

    /// Has releases that know an entry for each id alone make their own table of what is added from now on.
    fn take_over(&self) -> Result<(), rocksdb::Error> {
        let Some(applied) = self.db.get(FORMER_APPLIED)? else { return Ok(()) };
        let mut renamed = WriteBatch::default();
        renamed.put(APPLIED, applied);
        renamed.delete(FORMER_APPLIED);
        self.db.write_without_wal(renamed)
    }

    /// After a start nothing of the tables is in memory, and a lookup would wait for the disk once for each of them.
    fn want_filters(&self, dir: &Path) {
        for file in self.db.live_files().unwrap_or_default() {
            // One may have been merged into another meanwhile.
            let Ok(table) = File::open(dir.join(file.name.trim_start_matches('/'))) else {
                continue;
            };
            let len = table.metadata().map_or(0, |table| table.len());
            want(&table, len - len / FILTERS, len / FILTERS);
        }
    }

    /// What it has; `None` if that is nothing.
    pub(super) fn applied(&self) -> io::Result<Option<Applied>> {
        let bytes = self.db.get(APPLIED).map_err(io::Error::other)?;
        Ok(bytes.and_then(|bytes| Applied::decode(&bytes)))
    }

    pub(super) fn topics(&self) -> io::Result<Vec<Vec<u8>>> {
        let bytes = self.db.get(TOPICS).map_err(io::Error::other)?.unwrap_or_default();
        let mut rest = bytes.as_slice();
        let mut topics = Vec::new();
        while let Some(len) = u16_at(rest, 0) {
            let Some((topic, behind)) = rest[2..].split_at_checked(len.into()) else { break };
            topics.push(topic.to_vec());
            rest = behind;
        }
        Ok(topics)
    }

    /// Writes what is in the batch, and empties it.
    pub(super) fn write(&self, batch: &mut Batch) -> io::Result<()> {
        if batch.len() >= FILE {
            return self.write_file(batch).map_err(io::Error::other);
        }
        let mut all = WriteBatch::default();
        let Ok(()) = batch.drain(|key, value| {
            all.put(key, value);
            Ok::<_, Infallible>(())
        });
        self.db.write_without_wal(all).map_err(io::Error::other)
    }

    fn write_file(&self, batch: &mut Batch) -> Result<(), rocksdb::Error> {
        let mut file = SstFileWriter::create(&self.options);
        file.open(&self.next)?;
        batch.drain(|key, value| file.put(key, value))?;
        file.finish()?;
        let mut taking = IngestExternalFileOptions::default();
        taking.set_move_files(true);
        self.db.ingest_external_file_opts(&taking, vec![&self.next])
    }

    /// For names one after the other; in order they cost least.
    pub(super) fn lookup(&self) -> Lookup<'_> {
        let mut options = ReadOptions::default();
        options.set_prefix_same_as_start(true);
        Lookup { entries: self.db.raw_iterator_opt(options), live: &self.live }
    }

    /// Lets go of what has ended: reads and writes all that is left.
    pub(super) fn sweep(&self) {
        self.db.compact_range(None::<&[u8]>, None::<&[u8]>);
    }

    /// Makes what has been written last; a sweep that is under way ends.
    pub(super) fn close(&self) -> io::Result<()> {
        let flushed = self.db.flush().map_err(io::Error::other);
        self.db.cancel_all_background_work(true);
        flushed
    }
}

/// Reads the table.
pub(super) struct Lookup<'a> {
    entries: DBRawIterator<'a>,
    live: &'a Live,
}

impl Lookup<'_> {
    /// Adds up to `limit` places behind `after` that a name stands for, in order of LSN.
    pub(super) fn places(
        &mut self,
        name: u64,
        after: Option<Place>,
        limit: usize,
        places: &mut Vec<Place>,
    ) -> io::Result<()> {
        let from = [name, after.map_or(0, |place| place.lsn.0)].map(u64::to_be_bytes);
        // What has no LSN in its key comes first.
        let len = if after.is_some() { 2 } else { 1 };
        let most = places.len().saturating_add(limit);
        self.each(from[..len].as_flattened(), |place| {
            if after.is_none_or(|after| after.lsn != place.lsn) && places.len() < most {
                places.push(place);
            }
            places.len() < most
        })
    }

    /// Adds the place of the message with this LSN, if it shares an entry with others.
    pub(super) fn place_of(&mut self, lsn: Lsn, places: &mut Vec<Place>) -> io::Result<()> {
        self.each(&stretch_of(lsn).to_be_bytes(), |place| {
            let is_it = place.lsn == lsn;
            places.extend(Some(place).filter(|_| is_it));
            !is_it
        })
    }

    /// Calls `each` with the places that the name in a key stands for, from that key on, while it says so.
    fn each(&mut self, from: &[u8], mut each: impl FnMut(Place) -> bool) -> io::Result<()> {
        self.entries.seek(from);
        while let Some((key, value)) = self.entries.item() {
            if !key.starts_with(name_in(from)) {
                return Ok(());
            }
            let places = lsn_of(key).into_iter().flat_map(|lsn| members(lsn, value));
            for place in places.filter(|place| self.live.has(place.ten_minutes)) {
                if !each(place) {
                    return Ok(());
                }
            }
            self.entries.next();
        }
        self.entries.status().map_err(io::Error::other)
    }
}

/// The name in a key. RocksDB's own prefixes end the process at keys that are shorter.
fn name_in(key: &[u8]) -> &[u8] {
    key.get(..size_of::<u64>()).unwrap_or(key)
}

fn options(live: Arc<Live>) -> Result<Options, rocksdb::Error> {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&rocksdb::Cache::new_lru_cache(CACHE)?);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_block_size(BLOCK);
    // Most tables do not have a name: that has to be known without a look at their blocks, and without all filters in
    // memory.
    blocks.set_bloom_filter(10.0, false);
    blocks.set_whole_key_filtering(false);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    let mut merging = UniversalCompactOptions::default();
    merging.set_min_merge_width(MERGED);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_prefix_extractor(SliceTransform::create("name", name_in, None));
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::None);
    options.set_compaction_style(DBCompactionStyle::Universal);
    options.set_universal_compaction_options(&merging);
    options.set_level_zero_file_num_compaction_trigger(MERGED);
    // Tables are merged once there are enough of one size. Writes that waited for fewer tables would wait for ever.
    options.set_level_zero_slowdown_writes_trigger(i32::MAX);
    options.set_level_zero_stop_writes_trigger(i32::MAX);
    options.set_write_buffer_size(BUFFER);
    options.set_memtable_prefix_bloom_ratio(0.02);
    options.set_max_open_files(OPEN_FILES);
    // In parts, each would have room for one table, and those of one part would be opened again for every lookup.
    options.set_table_cache_num_shard_bits(0);
    options.set_ratelimiter(RATE, 100_000, 10);
    options.set_bytes_per_sync(1 << 20);
    // What it says of itself.
    options.set_log_level(LogLevel::Error);
    options.set_keep_log_file_num(1);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_compaction_filter("ended", move |_, key, value| {
        let has_ended = |lsn| members(lsn, value).all(|place| !live.has(place.ten_minutes));
        if lsn_of(key).is_some_and(has_ended) { Decision::Remove } else { Decision::Keep }
    });
    // Messages come first.
    let mut env = Env::new()?;
    env.lower_thread_pool_cpu_priority();
    env.lower_high_priority_thread_pool_cpu_priority();
    options.set_env(&env);
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::far::Entry;
    use crate::store::level::{Level, Slot};
    use crate::store::query::key_index::entries::STRETCH_BITS;

    const HOUR: i64 = 3_600_000;

    fn file(number: u32, level: Level, start_ms: i64) -> FileState {
        let slot = Slot { level, start_ms };
        FileState { number, slot, len: 64, messages: 1, split: 0, closed: false }
    }

    fn entry(due_ms: i64, lsn: u64) -> Entry {
        Entry { due_ms, lsn: Lsn(lsn), at: 8, len: 0, lane: 0, names: 0 }
    }

    #[test]
    fn what_no_file_is_for_has_ended() {
        let live = Live::default();
        assert!(live.has(5), "nothing is known yet");
        live.set(&[
            file(1, Level::Day, 48 * HOUR),
            file(2, Level::Hour, 50 * HOUR),
            file(3, Level::TenMinutes, -HOUR),
        ]);
        let day = 48 * 6;
        for (ten_minutes, has) in
            [(-7, false), (-6, true), (-5, false), (day - 1, false), (day, true)]
        {
            assert_eq!(live.has(ten_minutes), has, "{ten_minutes}");
        }
        assert!(live.has(day + 143) && !live.has(day + 144));
        live.set(&[]);
        assert!(!live.has(day));
    }

    #[test]
    fn names_are_told_apart_and_from_other_keys() {
        let dir = tempfile::tempdir().unwrap();
        let table = KeyTable::open(dir.path(), &Arc::default()).unwrap();
        let before = u64::from_be_bytes(*b"applied-") - 1;
        let mut batch = Batch::default();
        batch.add(&entry(HOUR, 7), &[before - 1]);
        batch.add(&entry(2 * HOUR, 9), &[before - 1, 7]);
        batch.add(&entry(2 * HOUR, 9 + (1 << STRETCH_BITS)), &[]);
        batch.set_applied(&Applied::default());
        for checkpoint in 0..3 {
            table.write(&mut batch).unwrap();
            let mut lookup = table.lookup();
            for (name, wanted) in [(before - 1, vec![7, 9]), (before, vec![]), (7, vec![9])] {
                let mut places = Vec::new();
                lookup.places(name, None, 10, &mut places).unwrap();
                let found: Vec<_> = places.iter().map(|place| place.lsn.0).collect();
                assert_eq!(found, wanted, "{name}");
                assert!(places.iter().all(|place| place.at == Some(8)));
            }
            let far = 9 + (1 << STRETCH_BITS);
            for (lsn, due) in [(7, Some(6)), (8, None), (9, Some(12)), (far, Some(12))] {
                let mut places = Vec::new();
                lookup.place_of(Lsn(lsn), &mut places).unwrap();
                let found = due.map(|due| Place { lsn: Lsn(lsn), ten_minutes: due, at: Some(8) });
                assert_eq!(places, Vec::from_iter(found), "{lsn}");
            }
            // From its file, too; and where some are read again, for the same checkpoint or the next.
            table.db.flush().unwrap();
            if checkpoint > 0 {
                batch = Batch::new(checkpoint);
            }
            batch.add(&entry(HOUR, 7), &[]);
        }
        assert_eq!(table.applied().unwrap(), Some(Applied::default()));
    }

    #[test]
    fn a_table_of_the_first_releases_is_read_on_and_no_more_by_them() {
        let dir = tempfile::tempdir().unwrap();
        let of_id = 7_u64.to_be_bytes();
        let former = KeyTable::open(dir.path(), &Arc::default()).unwrap();
        former.db.put(of_id, [6_i32.to_le_bytes(), 8_i32.to_le_bytes()].concat()).unwrap();
        former.db.put(FORMER_APPLIED, Applied::default().encode()).unwrap();
        former.close().unwrap();
        drop(former);

        let table = KeyTable::open(dir.path(), &Arc::default()).unwrap();
        let mut places = Vec::new();
        table.lookup().places(7, None, 10, &mut places).unwrap();
        assert_eq!(places, [Place { lsn: Lsn(7), ten_minutes: 6, at: Some(8) }]);
        assert_eq!(table.applied().unwrap(), Some(Applied::default()));
        assert_eq!(table.db.get(FORMER_APPLIED).unwrap(), None);
    }

    /// As tens of millions of names leave them.
    #[test]
    fn many_tables_of_different_sizes_hold_up_no_write() {
        let dir = tempfile::tempdir().unwrap();
        let table = KeyTable::open(dir.path(), &Arc::default()).unwrap();
        let (done, finished) = std::sync::mpsc::channel();
        let writer = std::thread::spawn(move || {
            let sizes = [128, 64, 32, 16, 8].map(|size| size * 1_000).into_iter().chain([500; 15]);
            let mut batch = Batch::default();
            for (lsn, size) in (1_u64..).zip(sizes) {
                (0..size).for_each(|name| batch.add(&entry(HOUR, lsn << 20 | name), &[]));
                table.write(&mut batch).unwrap();
                table.db.flush().unwrap();
            }
            table.close().unwrap();
            done.send(()).unwrap();
        });
        finished.recv_timeout(std::time::Duration::from_secs(60)).expect("a write waits for ever");
        writer.join().unwrap();
    }
}
