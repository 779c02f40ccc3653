//! The sizes that the capacity guide states, and the cost of lists and lookups.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::oneshot;

use super::file_filters::history_path;
use bytes::Bytes;

use super::*;
use crate::clock::ManualClock;
use crate::disk::Disk;
use crate::store::message::{Hold, LaneKey};

const NOW: EpochMs = 1_800_000_000_000;
const HOUR: EpochMs = 3_600_000;

fn writer(dir: &Path, clock: &ManualClock, max_bytes: u64) -> HistoryWriter {
    let retention = Duration::from_hours(72);
    let history = History::new(dir, 5, Arc::new(clock.clone()), retention, Counter::default());
    history.start();
    let history = Arc::new(history);
    HistoryWriter { history, disk: Disk::default(), max_bytes, min_free: 0, gauge: <_>::default() }
}

/// Messages that complete in random order, after up to a year, from `sources` topics and clients.
fn complete(history: &History, count: u64, keys: u64, sources: u64) {
    for index in 0..count {
        let random = bloom::hash_id(TimerId(index));
        let words: Vec<_> = (0..keys).map(|key| format!("order-{index}-{key}")).collect();
        let lane = LaneKey {
            broker: "broker-a".to_owned(),
            topic: format!("OrderTimeouts-{:06}", index % sources).into(),
            queue: 7,
            ordered: false,
        };
        let due_ms = history.now_ms() - (random % 5_000).cast_signed();
        let hold = Hold {
            due_ms,
            accepted_ms: due_ms - (random % 31_536_000_000).cast_signed(),
            lane,
            unique_key: format!("{random:032X}").into(),
            keys: words.join(" ").into(),
            client: format!("10.20.30.40:{}", 40_000 + index % sources),
            header: Bytes::new(),
            body: Bytes::new(),
        };
        let mut identity = Identity::of(&Held { id: TimerId(random >> 24), hold });
        identity.set_delivered("broker-a", Some((7, random >> 30)), 0);
        history.record(&identity, Completion::Delivered);
    }
}

/// Writes what is buffered, and returns the size of the directory.
fn write_all(writer: HistoryWriter) -> u64 {
    let dir = writer.history.files.dir.clone();
    writer.history.stop();
    writer.run();
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum()
}

#[test]
fn a_message_takes_at_most_the_documented_size() {
    const COUNT: u64 = 1_000;
    for (keys, sources) in [(0, 1), (1, 1), (20, 1), (1, COUNT)] {
        let dir = tempfile::tempdir().unwrap();
        let writer = writer(dir.path(), &ManualClock::new(NOW), MAX_TOTAL_BYTES);
        complete(&writer.history, COUNT, keys, sources);
        let names = sources * ("OrderTimeouts-000000".len() + "10.20.30.40:40000".len() + 4) as u64;
        let labels = 32 + (keys * "order-999-19 ".len() as u64).min(256);
        let documented = COUNT * (50 + 23 * keys + labels) + names;
        let actual = write_all(writer);
        assert!((documented * 4 / 5..=documented).contains(&actual), "{keys} {sources}: {actual}");
    }
}

#[test]
fn the_size_limit_includes_the_filters() {
    const LIMIT: u64 = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::new(NOW);
    let mut bytes = 0;
    for hour in 0..12 {
        clock.set_wall(NOW + hour * HOUR);
        let writer = writer(dir.path(), &clock, LIMIT);
        complete(&writer.history, 400, 20, 1);
        bytes = write_all(writer);
        assert!(bytes <= LIMIT, "{bytes}");
    }
    assert!(bytes > LIMIT / 2, "{bytes}");
}

/// Counts the records that a list has decoded.
#[derive(Debug)]
struct CountDecoded(Arc<AtomicUsize>);

impl HistoryTest for CountDecoded {
    fn matches_completed(&self, _details: &HistoryDetails) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed);
        true
    }
}

fn deliveries_in(at_ms: Range<EpochMs>) -> HistoryQuery {
    let end = End::Delivered;
    HistoryQuery::recent(HistoryFilter {
        end,
        ended_as: None,
        topics: <_>::default(),
        at_ms,
        before: None,
    })
}

#[test]
fn a_list_decodes_only_the_newest_blocks() {
    const BLOCKS: i64 = 10;
    const BLOCK_RECORDS: u64 = 20;
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::new(NOW);
    let writer = writer(dir.path(), &clock, MAX_TOTAL_BYTES);
    let history = Arc::clone(&writer.history);
    let writing = std::thread::spawn(move || writer.run());
    for block in 1..=BLOCKS {
        clock.set_wall(NOW + block);
        complete(&history, BLOCK_RECORDS, 0, 1);
        while !history.buffer.lock().batch.block.is_empty() {
            history.flush();
        }
    }
    history.stop();
    writing.join().unwrap();

    let decoded = Arc::new(AtomicUsize::new(0));
    let query = deliveries_in(0..EpochMs::MAX).passing(CountDecoded(Arc::clone(&decoded)));
    let page = history.find(&query, 30).unwrap().records;

    let all = history.find(&deliveries_in(0..EpochMs::MAX), usize::MAX).unwrap().records;
    assert_eq!(all.len(), 200);
    assert_eq!(page, all[..30]);
    assert!((30..=40).contains(&decoded.load(Ordering::Relaxed)), "{decoded:?}");
}

#[test]
fn a_list_finds_newer_records_in_an_earlier_block() {
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::new(NOW);
    let writer = writer(dir.path(), &clock, MAX_TOTAL_BYTES);
    let history = Arc::clone(&writer.history);
    let writing = std::thread::spawn(move || writer.run());
    // A journal adds records with earlier times.
    for before_ms in [1, 9, 8, 7] {
        for id in [TimerId(1), TimerId(2)] {
            let ending =
                Completed { id, at_ms: NOW - before_ms, completion: Completion::Delivered };
            history.add(ending, &HistoryDetails::default(), &[]);
        }
        while !history.buffer.lock().batch.block.is_empty() {
            history.flush();
        }
    }
    history.stop();
    writing.join().unwrap();

    let page = history.find(&deliveries_in(0..EpochMs::MAX), 3).unwrap().records;
    assert_eq!(Vec::from_iter(page.iter().map(|it| NOW - it.ending.at_ms)), [1, 1, 7]);
}

#[test]
fn a_list_reads_no_file_that_ends_before_its_range() {
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::new(NOW);
    for hour in 0..3 {
        clock.set_wall(NOW + hour * HOUR);
        let writer = writer(dir.path(), &clock, MAX_TOTAL_BYTES);
        complete(&writer.history, 5, 0, 1);
        write_all(writer);
    }
    let history = writer(dir.path(), &clock, MAX_TOTAL_BYTES).history;
    let oldest = *history.file_sizes().keys().next().unwrap();
    std::fs::write(history_path(&history.files.dir, oldest), b"").unwrap();
    let list = |from_ms| {
        let found = history.find(&deliveries_in(from_ms..EpochMs::MAX), 100).unwrap();
        (found.records.len(), found.gap.is_some())
    };

    assert_eq!(list(NOW + HOUR + 1), (5, false));
    assert_eq!(list(NOW + HOUR), (10, false));
    assert_eq!(list(NOW), (10, true));
}

/// Removes a file at the first match, so that only a scan that has begun can read it.
#[derive(Debug)]
struct RemoveFile(PathBuf);

impl HistoryTest for RemoveFile {
    fn matches_completed(&self, _details: &HistoryDetails) -> bool {
        drop(std::fs::remove_file(&self.0));
        true
    }
}

#[test]
fn concurrent_lookups_share_a_scan_and_get_their_own_matches() {
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::new(NOW);
    // The first three messages are in both files.
    for (hour, count) in [(0, 5), (1, 3)] {
        clock.set_wall(NOW + hour * HOUR);
        let writer = writer(dir.path(), &clock, MAX_TOTAL_BYTES);
        complete(&writer.history, count, 1, 1);
        write_all(writer);
    }
    let history = writer(dir.path(), &clock, MAX_TOTAL_BYTES).history;
    let newest = history_path(&history.files.dir, *history.file_sizes().keys().last().unwrap());
    let id = |index| TimerId(bloom::hash_id(TimerId(index)) >> 24);
    let by_id = |index| HistoryQuery::ids([id(index)]);
    let by_key = HistoryQuery::default().or_key(Some(b"OrderTimeouts-000000"), b"order-1-0");
    let cases = [
        (by_id(0).passing(RemoveFile(newest)), 9, vec![(id(0), 1), (id(0), 0)]),
        (by_id(4), 9, vec![(id(4), 0)]),
        (by_key, 9, vec![(id(1), 1), (id(1), 0)]),
        (by_id(2), 1, vec![(id(2), 1)]),
        (by_id(7), 9, vec![]),
    ];
    let (mut lookups, mut results) = (Vec::new(), Vec::new());
    for (query, limit, expected) in cases {
        let (reply, result) = oneshot::channel();
        lookups.push(HistoryLookup { query, limit, reply });
        results.push((result, expected));
    }

    history.find_together(lookups);

    for (mut result, expected) in results {
        let HistoryMatches { records, gap } = result.try_recv().unwrap().unwrap();
        let found = records.iter().map(|it| (it.ending.id, (it.ending.at_ms - NOW) / HOUR));
        assert_eq!((Vec::from_iter(found), gap), (expected, None));
    }
}
