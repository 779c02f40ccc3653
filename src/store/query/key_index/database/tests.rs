//! The database with real files, and in memory.

use super::*;
use crate::store::far::SlotEntry;
use crate::store::level::{Level, Slot};

use crate::store::query::key_index::entries::GROUP_BITS;

const HOUR: i64 = 3_600_000;

fn entry(due_ms: i64, lsn: u64) -> SlotEntry {
    SlotEntry { due_ms, lsn: Lsn(lsn), offset_units: 8, len: 0, lane: 0, hash_count: 0 }
}

#[test]
fn distinguishes_hashes_ids_and_metadata_keys() {
    let dir = tempfile::tempdir().unwrap();
    let table = KeyDatabase::open(dir.path(), &Arc::default(), &Disk::default()).unwrap();
    let before = u64::from_be_bytes(*b"applied-") - 1;
    let mut batch = IndexBatch::default();
    batch.add(&entry(HOUR, 7), &[before - 1]);
    batch.add(&entry(2 * HOUR, 9), &[before - 1, 7]);
    batch.add(&entry(2 * HOUR, 9 + (1 << GROUP_BITS)), &[]);
    batch.set_applied(&AppliedState::default());
    for checkpoint in 0..3 {
        table.write(&mut batch).unwrap();
        let mut cursor = table.cursor();
        for (hash, expected) in [(before - 1, vec![7, 9]), (before, vec![]), (7, vec![9])] {
            let mut locations = Vec::new();
            cursor.locate(hash, Lsn(0), 10, &mut locations).unwrap();
            let found: Vec<_> = locations.iter().map(|location| location.lsn.0).collect();
            assert_eq!(found, expected, "{hash}");
            assert!(locations.iter().all(|location| location.scaled_offset == 8));
        }
        let far = 9 + (1 << GROUP_BITS);
        for (lsn, due) in [(7, Some(6)), (8, None), (9, Some(12)), (far, Some(12))] {
            let mut locations = Vec::new();
            cursor.locate_id(Lsn(lsn), &mut locations).unwrap();
            let found =
                due.map(|due| SlotLocation { lsn: Lsn(lsn), ten_minutes: due, scaled_offset: 8 });
            assert_eq!(locations, Vec::from_iter(found), "{lsn}");
        }
        // Repeat after a flush, and after reindexing a message for the same or a later
        // checkpoint.
        table.db.flush().unwrap();
        if checkpoint > 0 {
            batch = IndexBatch::new(checkpoint);
        }
        batch.add(&entry(HOUR, 7), &[]);
    }
    assert_eq!(table.applied().unwrap(), Some(AppliedState::default()));
}

#[test]
fn a_database_in_memory_flushes_ingests_and_compacts() {
    let live = Arc::new(LiveRanges::default());
    live.set([(Slot::of(Level::Hour, HOUR), 0)]);
    let table = KeyDatabase::in_memory(&live).unwrap();
    let mut lsns = 1..;
    for count in [10, MIN_INGEST_ENTRIES, 10] {
        let mut batch = IndexBatch::default();
        for lsn in lsns.by_ref().take(count) {
            batch.add(&entry(HOUR, lsn), &[7]);
        }
        table.write(&mut batch).unwrap();
        table.db.flush().unwrap();
    }
    table.sweep();
    let mut locations = Vec::new();
    table.cursor().locate(7, Lsn(0), usize::MAX, &mut locations).unwrap();
    assert_eq!(locations.len(), MIN_INGEST_ENTRIES + 20);
    table.close().unwrap();
}

#[test]
fn an_ingest_writes_no_probe_file() {
    struct NoProbe;
    impl crate::disk::Fault for NoProbe {
        fn before(&self, op: crate::disk::DiskOp, path: &Path) -> io::Result<()> {
            panic!("{op:?} of {}", path.display())
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::new(Arc::new(NoProbe));
    let table = KeyDatabase::open_with(dir.path(), &Arc::default(), Some(disk)).unwrap();
    let mut batch = IndexBatch::default();
    (0..MIN_INGEST_ENTRIES as u64).for_each(|lsn| batch.add(&entry(HOUR, lsn << 20), &[7]));
    table.write(&mut batch).unwrap();
    assert!(!table.db.live_files().unwrap().is_empty());
}

#[test]
fn obsolete_entries_of_release_0_1_0_are_ignored() {
    let table = KeyDatabase::in_memory(&Arc::default()).unwrap();
    let value = [6_i32, 8].map(i32::to_le_bytes).concat();
    table.db.put(7_u64.to_be_bytes(), &value).unwrap();
    table.db.put([7_u64, 8].map(u64::to_be_bytes).concat(), &value).unwrap();
    let mut batch = IndexBatch::default();
    batch.add(&entry(HOUR, 9), &[7]);
    table.write(&mut batch).unwrap();

    let mut locations = Vec::new();
    table.cursor().locate(7, Lsn(0), 10, &mut locations).unwrap();
    assert_eq!(locations, [SlotLocation { lsn: Lsn(9), ten_minutes: 6, scaled_offset: 8 }]);
}

/// Simulates the SST file sizes that tens of millions of keys produce.
#[test]
fn many_sst_files_of_different_sizes_do_not_stall_writes() {
    let dir = tempfile::tempdir().unwrap();
    let table = KeyDatabase::open(dir.path(), &Arc::default(), &Disk::default()).unwrap();
    let (done, finished) = std::sync::mpsc::channel();
    let writer = std::thread::spawn(move || {
        let sizes = [128, 64, 32, 16, 8].map(|size| size * 1_000).into_iter().chain([500; 15]);
        let mut batch = IndexBatch::default();
        for (lsn, size) in (1_u64..).zip(sizes) {
            (0..size).for_each(|name| batch.add(&entry(HOUR, lsn << 20 | name), &[]));
            table.write(&mut batch).unwrap();
            table.db.flush().unwrap();
        }
        table.close().unwrap();
        done.send(()).unwrap();
    });
    finished.recv_timeout(std::time::Duration::from_secs(60)).expect("a write stalled");
    writer.join().unwrap();
}
