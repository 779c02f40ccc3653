//! [`OwnerState`]: its files, and which entries a directory recognizes as its own.

use std::fs;

use tempfile::TempDir;

use super::*;
use crate::disk::Disk;
use crate::journal::broker::view::LastEntry;
use crate::journal::format::owner_state::{
    OwnerFiles, OwnerState, ProcessRecord, Urgency, dir_of, lock_identity,
};

fn data_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir_of(dir.path())).unwrap();
    dir
}

fn files(dir: &TempDir) -> OwnerFiles {
    OwnerFiles::new(Disk::default(), dir.path())
}

fn process(id: u64, log_end: Option<u64>) -> ProcessRecord {
    ProcessRecord { id, log_end, lock: None }
}

fn sample_text() -> String {
    fs::read_to_string(sample_path("owner-state-v1.json")).unwrap()
}

/// The contents of the sample file.
fn state() -> OwnerState {
    let lock = Some("3f2a8c1e-5b7d-4e90-a1c6-0d9e8f7a6b5c:2049:131".to_owned());
    OwnerState {
        proxy: "proxy-b".to_owned(),
        journal: "a".to_owned(),
        broker: "broker-a".to_owned(),
        processes: vec![ProcessRecord { lock, ..process(1, Some(10)) }, process(4, None)],
        last: LastEntry { offset: 61, digest: u64::MAX, key_id: 20, header: header() },
        is_loaded: true,
        has_given_up_copies: false,
        journaled_before: 0,
        needs_reset: false,
    }
}

/// Every later release must read this file, and find it under this name.
#[tokio::test]
async fn the_sample_file_is_read_and_removed() {
    let dir = data_dir();
    fs::write(dir_of(dir.path()).join("a-ac005878a351cf19.json"), sample_text()).unwrap();
    assert_eq!(OwnerState::read_all(dir.path()).unwrap(), [state()]);
    files(&dir).remove(&state()).await.unwrap();
    assert_eq!(OwnerState::read_all(dir.path()).unwrap(), []);
}

#[tokio::test]
async fn each_queue_has_one_file() {
    let dir = data_dir();
    let mut all =
        [("a", "../broker/\0"), ("a", "broker-a"), ("b", "broker-a")].map(|(journal, broker)| {
            OwnerState { journal: journal.into(), broker: broker.into(), ..state() }
        });
    let read = || {
        let mut found = OwnerState::read_all(dir.path()).unwrap();
        found.sort_by_key(|it| (it.journal.clone(), it.broker.clone()));
        found
    };
    for needs_reset in [false, true] {
        for state in &mut all {
            state.needs_reset = needs_reset;
            files(&dir).save(state.clone(), Urgency::Required).await.unwrap();
        }
        assert_eq!(read(), all);
    }
    for _attempt in 0..2 {
        files(&dir).remove(&all[0]).await.unwrap();
        assert_eq!(read(), all[1..]);
    }
}

#[test]
fn a_missing_directory_and_other_files_mean_no_state() {
    let dir = data_dir();
    assert_eq!(OwnerState::read_all(&dir.path().join("missing")).unwrap(), []);
    fs::write(dir_of(dir.path()).join("a-0.json.tmp"), "{").unwrap();
    assert_eq!(OwnerState::read_all(dir.path()).unwrap(), []);
}

/// Without the state, the proxy would deliver journaled messages without a lease.
#[test]
fn an_unreadable_file_is_an_error() {
    let (dir, sample) = (data_dir(), sample_text());
    for (text, cause) in [
        ("", "corrupt file"),
        (&sample[..sample.len() / 2], "corrupt file"),
        (&sample.replace("isLoaded", "other"), "isLoaded"),
        (&sample.replace("\"format\": 1", "\"format\": 2"), "unknown format 2"),
    ] {
        fs::write(dir_of(dir.path()).join("a-0.json"), text).unwrap();
        let error = OwnerState::read_all(dir.path()).unwrap_err().to_string();
        assert!(error.contains("a-0.json") && error.contains(cause), "{error}");
    }
}

#[test]
fn an_entry_is_its_own_only_if_the_directory_has_its_records() {
    let state = state();
    for (owner, process, end, is_own) in [
        (3, 4, u64::MAX, true),
        (3, 1, 10, true),
        // The directory is a copy, and the original has written more.
        (3, 1, 11, false),
        // A process on another copy.
        (3, 5, 0, false),
        (7, 4, 0, false),
    ] {
        let coverage = Coverage { end, ..Coverage::default() };
        let writer = state.writer_of(&EntryHeader { owner, process, coverage, ..header() });
        assert_eq!(writer.map(|it| it.id), is_own.then_some(process), "{owner} {process} {end}");
    }
}

#[test]
fn the_log_limit_ends_when_the_running_process_is_added() {
    let mut state =
        OwnerState { processes: vec![process(1, Some(10)), process(2, Some(20))], ..state() };
    assert_eq!(state.log_limit(), 20);
    state.add_process(&process(3, None));
    assert_eq!(state.log_limit(), u64::MAX);
}

#[test]
fn the_latest_processes_are_kept_once_each() {
    let mut state = state();
    for id in (100..200).flat_map(|id| [id, id]) {
        state.add_process(&process(id, None));
    }
    let ids: Vec<_> = state.processes.iter().map(|it| it.id).collect();
    assert_eq!(ids, Vec::from_iter(136..200));
}

#[test]
fn a_copied_directory_has_another_lock_identity() {
    let (original, copy) = (data_dir(), data_dir());
    assert_eq!(lock_identity(original.path()), None);
    fs::write(original.path().join("LOCK"), "1").unwrap();
    let identity = lock_identity(original.path()).unwrap();
    fs::copy(original.path().join("LOCK"), copy.path().join("LOCK")).unwrap();
    fs::write(original.path().join("LOCK"), "2").unwrap();
    assert_eq!(lock_identity(original.path()).unwrap(), identity);
    assert_ne!(lock_identity(copy.path()).unwrap(), identity);
}
