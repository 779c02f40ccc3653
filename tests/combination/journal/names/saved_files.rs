//! A graceful stop moves the files of expired and set-aside messages to a peer.

use std::fs;
use std::path::PathBuf;

use super::Test;
use crate::journal::{A, B};

#[test]
fn expired_files_survive_a_rolling_update_on_empty_disks() {
    let mut test = Test::timed_pair();
    let late = [(A, "first"), (B, "second")].map(|(side, name)| test.expire_and_wait(side, name));
    for side in [A, B] {
        test.group.stop(side);
        assert_eq!(test.expired_files(side), Vec::<PathBuf>::new());
        test.group.lose(side);
        test.start(side);
        test.group.await_recovery();
    }
    for file in test.expired_files(A) {
        test.expect_exit(A, &["send", "--from", file.to_str().unwrap()], 0);
    }
    test.finish(&[&late[0], &late[1]]);
}

#[test]
fn an_expired_file_stays_if_no_peer_takes_it() {
    let mut test = Test::timed_pair();
    let late = test.expire(A);
    test.await_state(A, &late, "expired");
    for query in ["kind=expired&name=../FORMAT.jsonl", "kind=timerlog&name=a.jsonl"] {
        let response = test.group.api(B, "POST", &format!("import/file?{query}"), "{}\n");
        assert!(matches!(response.status, 400 | 409), "{response:?}");
    }
    test.group.crash(B);
    test.group.stop(A);
    assert!(test.saved(A).contains(late.key()));
    assert!(test.group.logs().contains("keep this data directory"));
}

#[test]
fn a_stop_moves_every_file_of_every_kind() {
    const DIRS: [&str; 3] = ["expired", "journal/set-aside", "undecided-commits"];
    let mut test = Test::timed_pair();
    for dir in DIRS.map(|dir| test.group.data_dir(A).join(dir)) {
        fs::create_dir_all(&dir).unwrap();
        for number in 0..50 {
            fs::write(dir.join(format!("{number}.jsonl")), "{}\n").unwrap();
        }
    }
    test.group.stop(A);
    for dir in DIRS {
        let count = |side| fs::read_dir(test.group.data_dir(side).join(dir)).unwrap().count();
        assert_eq!([A, B].map(count), [0, 50], "{dir}");
    }
}

#[test]
fn the_copies_that_release_0_2_0_has_kept_are_adopted_once() {
    let mut test = Test::single(&[]);
    test.group.stop(A);
    let copies = test.group.data_dir(A).join("peer-files");
    let expired = copies.join("0123456789abcdef/expired");
    fs::create_dir_all(&expired).unwrap();
    fs::write(expired.join("old.jsonl"), "{\"whole\":1}\n{\"torn").unwrap();
    for _ in 0..2 {
        test.start(A);
        assert!(!copies.exists());
        assert_eq!(test.saved(A).trim(), r#"{"whole":1}"#);
        test.group.stop(A);
    }
}
