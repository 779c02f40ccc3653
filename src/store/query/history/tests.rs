//! The sizes that the capacity guide states.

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
