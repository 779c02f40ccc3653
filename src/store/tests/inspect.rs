//! `survey` agrees with recovery, reports corruption and never modifies the directory.

use std::fs;
use std::path::PathBuf;

use super::*;

/// Reads the store's files, to check later that they are unchanged.
pub(super) fn contents_of(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for dir in [dir.to_path_buf(), lock_and_format::dir_of(dir), dir.join("far")] {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() {
                found.insert(path.clone(), fs::read(path).unwrap());
            }
        }
    }
    found
}

/// Surveys at both depths and asserts that they agree and modify nothing.
pub(super) fn checked_survey(dir: &Path) -> InspectReport {
    let before = contents_of(dir);
    let quick = survey(dir, Depth::Index, &mut |_, _| {}).unwrap();
    let full = survey(dir, Depth::Records, &mut |_, _| {}).unwrap();
    assert_eq!((&quick.pending, &quick.levels), (&full.pending, &full.levels));
    assert_eq!(quick.slots, full.slots);
    assert_eq!(contents_of(dir), before);
    full
}

fn count(found: &InspectReport) -> u64 {
    found.pending.values().map(|pending| pending.count).sum()
}

/// Builds a closed store of several segments: 60 holds in two lanes, the first 25 completed.
pub(super) fn closed_store() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    for i in 0..60u8 {
        let mut one = hold(NOW + i64::from(i), &[i; 900]);
        one.lane.topic = Bytes::from_static(if i % 3 == 0 { b"T" } else { b"U" });
        fixture.hold(one).unwrap();
    }
    // Stays pending, so no segment can be removed.
    fixture.hold(hold(NOW - 1, b"long past")).unwrap();
    fixture.clock.set_wall(NOW + 24);
    for due in fixture.wait_due(26) {
        if due.due_ms >= NOW {
            fixture.store.complete(due);
        }
    }
    fixture.close();
    dir
}

#[test]
fn survey_agrees_with_recovery() {
    let dir = closed_store();
    let found = checked_survey(dir.path());
    assert_eq!((found.damaged, found.notes), (vec![], vec![]));
    assert!(found.segments.len() >= 3, "{:?}", found.segments);
    assert!(found.segments.is_sorted_by_key(|segment| &segment.file));
    let pending: Vec<_> = found
        .pending
        .iter()
        .map(|(lane, all)| (lane.topic.as_ref(), all.count, all.first_ms - NOW, all.last_ms - NOW))
        .collect();
    assert_eq!(pending, [(&b"T"[..], 12, -1, 57), (b"U", 24, 25, 59)]);
    let sum = |of: fn(&SegmentReport) -> u64| found.segments.iter().map(of).sum::<u64>();
    assert_eq!((sum(|s| s.pending), sum(|s| s.ended)), (36, 25));

    let fixture = StoreFixture::open(options(dir.path()));
    assert_eq!(fixture.recovery.pending, 36);
    fixture.close();
}

/// Covers an empty timerlog, a single message, and full segments.
#[test]
fn reports_nothing_after_a_graceful_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    for holds in [0, 0, 1, 60, 0, 0] {
        let fixture = StoreFixture::open(options(dir.path()));
        for i in 0..holds {
            fixture.hold(hold(NOW + i, &[7; 900])).unwrap();
        }
        fixture.close();
        let found = checked_survey(dir.path());
        assert_eq!((found.damaged, found.notes), (vec![], vec![]), "{holds}");
    }
}

#[test]
fn every_flipped_byte_of_a_record_is_found() {
    let dir = closed_store();
    let segments = checked_survey(dir.path()).segments;
    let last = segments.last().unwrap().file.clone();
    // Spare segments are not checked, because recovery recreates them.
    for SegmentReport { file: path, bytes, .. } in segments {
        let intact = fs::read(&path).unwrap();
        let end = if path == last { 200 } else { (segment::HEADER_LEN + bytes) as usize };
        for at in (0..end).step_by(331) {
            let mut bytes = intact.clone();
            bytes[at] ^= 0x20;
            fs::write(&path, &bytes).unwrap();
            let found = survey(dir.path(), Depth::Records, &mut |_, _| {}).unwrap();
            assert!(!found.damaged.is_empty(), "{} {at}", path.display());
            assert!(found.damaged.iter().all(|damage| damage.file == path), "{:?}", found.damaged);
            let near = |damage: &Damaged| damage.offset <= at as u64;
            assert!(found.damaged.iter().any(near), "{at}: {:?}", found.damaged);
        }
        fs::write(&path, intact).unwrap();
    }
}

#[test]
fn reports_missing_files() {
    let dir = closed_store();
    let sealed = files(dir.path(), ".idx");
    let log = lock_and_format::dir_of(dir.path());
    for name in [sealed[0].clone(), sealed[1].clone()] {
        let index = log.join(&name);
        let file = index.with_extension("log");
        let bytes = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        let found = checked_survey(dir.path());
        assert_eq!(found.damaged.len(), 1, "{:?}", found.damaged);
        assert_eq!(found.damaged[0].file, file);
        fs::write(file, bytes).unwrap();
    }
    fs::remove_file(log.join(&sealed[1])).unwrap();
    let found = checked_survey(dir.path());
    assert_eq!(found.damaged, []);
    assert_eq!(found.notes.len(), 1);
    assert_eq!((found.notes[0].file.clone(), count(&found)), (log.join(&sealed[1]), 36));
}

#[test]
fn reports_a_corrupt_or_mismatched_index() {
    let dir = closed_store();
    let log = lock_and_format::dir_of(dir.path());
    let sealed = files(dir.path(), ".idx");
    let path = log.join(&sealed[0]);
    let intact = fs::read(&path).unwrap();
    fs::write(&path, &intact[..intact.len() - 1]).unwrap();
    let found = checked_survey(dir.path());
    assert_eq!(found.damaged.len(), 1, "{:?}", found.damaged);
    assert!(found.damaged[0].file == path && found.damaged[0].why.contains("it is rebuilt"));

    // A well-formed index that lacks one of the segment's messages.
    let format = lock_and_format::read(dir.path()).unwrap();
    let seq = segment::list(&log).unwrap()[0];
    let mut other = segment_index::SegmentContents::decode(&intact, seq, &format).unwrap();
    other.holds.pop();
    fs::write(&path, other.encode(seq, &format)).unwrap();
    let found = survey(dir.path(), Depth::Records, &mut |_, _| {}).unwrap();
    assert_eq!(found.damaged.len(), 1, "{:?}", found.damaged);
    assert!(found.damaged[0].why.contains("does not match its segment"));
}

#[test]
fn torn_write_is_not_reported_as_corruption() {
    let dir = closed_store();
    let last = checked_survey(dir.path()).segments.pop().unwrap();
    let mut bytes = fs::read(&last.file).unwrap();
    let end = (segment::HEADER_LEN + last.bytes) as usize;
    bytes[end..end + 5].fill(9);
    fs::write(&last.file, bytes).unwrap();
    let found = checked_survey(dir.path());
    assert_eq!((count(&found), found.damaged.len()), (36, 0));
    let note = &found.notes[0];
    assert_eq!((&note.file, note.offset, note.bytes), (&last.file, end as u64, 5));
}

#[test]
fn rejects_a_locked_empty_or_newer_directory() {
    let dir = closed_store();
    let survey_error = |dir: &Path| survey(dir, Depth::Index, &mut |_, _| {}).unwrap_err();
    let fixture = StoreFixture::open(options(dir.path()));
    assert!(matches!(survey_error(dir.path()), OpenError::Serving(_)));
    fixture.close();
    assert!(survey(dir.path(), Depth::Index, &mut |_, _| {}).is_ok());
    let empty = tempfile::tempdir().unwrap();
    assert!(matches!(survey_error(empty.path()), OpenError::NoStore(_)));
    assert_eq!(fs::read_dir(empty.path()).unwrap().count(), 0, "no file may be created");
    fs::write(dir.path().join("FORMAT"), br#"{"format":9}"#).unwrap();
    assert!(matches!(survey_error(dir.path()), OpenError::Newer { found: 9, .. }));
}

#[test]
fn progress_counts_the_segments() {
    let dir = closed_store();
    let mut progress = Vec::new();
    survey(dir.path(), Depth::Records, &mut |done, total| progress.push((done, total))).unwrap();
    let all = files(dir.path(), ".log").len();
    assert_eq!(progress, (0..all).map(|done| (done, all)).collect::<Vec<_>>());
}
