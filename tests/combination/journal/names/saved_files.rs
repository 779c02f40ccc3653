//! A graceful stop moves the files of expired and set-aside messages to a peer.

use std::fs;
use std::path::PathBuf;

use super::Test;
use crate::child_guard::poll_until;
use crate::journal::{A, B};
use crate::runner::TIMEOUT;

#[test]
fn expired_files_survive_a_rolling_update_on_empty_disks() {
    let mut test = Test::timed_pair();
    let late = [A, B].map(|side| {
        let message = test.expire(side);
        test.await_state(side, &message, "expired");
        message
    });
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
fn the_copies_that_release_bbe34d13_has_kept_are_taken_over_once_their_peer_is_removed() {
    let mut test = Test::timed_pair();
    let peers = || test.group.api(B, "GET", "peers", "").json();
    let store_of_a = || peers()["peers"][0]["store"].as_str().map(str::to_owned);
    let store = poll_until(TIMEOUT, || peers().to_string(), store_of_a);
    test.group.crash(A);
    test.group.stop(B);
    let copies = test.group.data_dir(B).join(format!("peer-files/{store}/expired"));
    fs::create_dir_all(&copies).unwrap();
    fs::write(copies.join("old.jsonl"), "{\"whole\":1}\n{\"torn").unwrap();
    test.group.start(B);
    let check = test.group.api(B, "GET", "peers/files", "").json();
    assert!(check["problem"].is_null(), "{check}");
    assert_eq!(test.saved(B), "");

    assert_eq!(test.group.api(B, "DELETE", "peers?address=a", "").status, 200);
    poll_until(TIMEOUT, || "the takeover of the copy".into(), || (!copies.exists()).then_some(()));
    assert_eq!(test.saved(B).trim(), r#"{"whole":1}"#);
}
