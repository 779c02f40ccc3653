//! The files of expired and set-aside messages survive the loss of one disk.

use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;

use super::Test;
use super::sender::{unnamed, with_expiry};
use crate::child_guard::poll_until;
use crate::cluster::from_env;
use crate::journal::{A, B, Side};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Setup};

const UNPROTECTED: &str = "saved-files-unprotected";
const DIRS: [&str; 3] = ["expired", "journal/set-aside", "undecided-commits"];

fn entries(dir: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn contents(dir: PathBuf) -> String {
    let files = entries(dir).filter(|file| file.extension().is_some_and(|it| it == "jsonl"));
    files.filter_map(|file| fs::read_to_string(file).ok()).collect()
}

impl Test {
    /// The copies that `at` has of the files in its peer's directory `dir`.
    fn copies(&self, at: Side, dir: &str) -> String {
        let stores = entries(self.group.data_dir(at).join("peer-files"));
        stores.map(|store| contents(store.join(dir))).collect()
    }

    fn await_copies(&self, at: Side, is_expected: impl Fn(&str) -> bool) {
        let copies = || self.copies(at, "expired");
        poll_until(TIMEOUT, copies, || is_expected(&copies()).then_some(()));
    }

    fn await_status(&self, at: Side, is_expected: impl Fn(&str) -> bool) {
        let status = || self.group.api(at, "GET", "status", "").body;
        poll_until(TIMEOUT, status, || is_expected(&status()).then_some(()));
    }

    fn await_readiness(&self, at: Side) {
        let status = || self.group.api(at, "GET", "status", "").body;
        poll_until(2 * TIMEOUT, status, || (!self.group.waits_for_journal(at)).then_some(()));
    }

    fn write_saved_file(&self, at: Side, dir: &str, name: &str) -> PathBuf {
        let dir = self.group.data_dir(at).join(dir);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(name), "{}\n").unwrap();
        dir.join(name)
    }

    /// Whether `a` and `b` have files or copies, according to the overrides of `at`.
    fn await_record(&self, at: Side, expected: [bool; 2]) {
        let path = self.group.data_dir(at).join("steering.json");
        let read = || fs::read_to_string(&path).unwrap_or_default();
        let is_expected = || {
            let overrides: serde_json::Value = serde_json::from_str(&read()).ok()?;
            let has_files = |name| overrides["saved_files"][name]["has_files"].as_bool();
            (["a", "b"].map(has_files) == expected.map(Some)).then_some(())
        };
        poll_until(TIMEOUT, read, is_expected);
    }

    fn replace_disk(&mut self, side: Side) {
        self.group.lose(side);
        self.group.start(side);
    }
}

#[test]
fn expired_files_survive_a_rolling_update_on_empty_disks() {
    let mut test = Test::journal_pair();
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
        test.group.await_pair();
    }
    for file in test.expired_files(A) {
        test.expect_exit(A, &["send", "--from", file.to_str().unwrap()], 0);
    }
    test.finish(&[&late[0], &late[1]]);
}

#[test]
fn an_expired_file_stays_if_no_peer_takes_it() {
    let mut test = Test::journal_pair();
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
fn expired_files_survive_the_loss_of_their_disk_unless_they_were_deleted() {
    let mut test = Test::journal_pair();
    let deleted = test.expire(A);
    test.await_copies(B, |it| it.contains(deleted.key()));
    fs::remove_dir_all(test.group.data_dir(A).join("expired")).unwrap();
    test.await_copies(B, str::is_empty);

    let late = test.expire(A);
    test.await_copies(B, |it| it.contains(late.key()));
    assert_eq!(test.saved(B), "", "a copy needs no decision");
    for store in ["..", "1f"] {
        let path = format!("peers/file?kind=expired&name=a.jsonl&store={store}");
        assert_eq!(test.group.api(B, "PUT", &path, "{}\n").status, 409);
    }

    test.group.lose(A);
    test.start(A);
    test.group.await_pair();
    test.await_copies(A, |it| it.contains(late.key()));
    for file in test.expired_files(B) {
        test.expect_exit(B, &["send", "--from", file.to_str().unwrap()], 0);
    }
    test.await_copies(A, str::is_empty);
    test.finish(&[&late]);
}

#[test]
fn a_peer_takes_over_a_file_that_a_restored_directory_lacks() {
    let mut test = Test::journal_pair();
    let late = test.expire(A);
    test.await_copies(B, |it| it.contains(late.key()));
    test.group.crash(A);
    fs::remove_dir_all(test.group.data_dir(A).join("expired")).unwrap();
    test.start(A);
    let is_taken_over = || test.saved(B).contains(late.key()).then_some(());
    poll_until(TIMEOUT, || test.group.logs(), is_taken_over);
}

#[test]
fn a_message_expires_only_after_the_peer_has_its_line() {
    let mut test = Test::journal_pair();
    for count in 1..=10 {
        let late = test.expire(A);
        test.await_state(A, &late, "expired");
        let copies = test.copies(B, "expired");
        assert!(copies.contains(late.key()) && copies.lines().count() == count, "{copies}");
    }
    assert_eq!(test.saved(B), "");
}

#[test]
fn files_of_every_kind_survive_two_lost_disks_with_only_readiness_in_between() {
    let mut test = Test::journal_pair();
    for dir in DIRS {
        test.write_saved_file(A, dir, "saved.jsonl");
    }
    // First the disk with the copies, then the one with the files, and then their new owner's.
    for side in [B, A, B] {
        test.replace_disk(side);
        test.await_readiness(side);
    }
    for dir in DIRS {
        assert_eq!(contents(test.group.data_dir(A).join(dir)), "{}\n", "{dir}");
        assert_eq!(test.copies(B, dir), "{}\n", "{dir}");
    }
}

#[test]
fn a_frozen_peer_does_not_stop_an_expiry_and_status_reports_the_missing_copy() {
    let mut test = Test::journal_pair();
    test.group.process(B).signal(Signal::STOP);
    // A named send would need the peer.
    let late = with_expiry(unnamed(-HOUR), 1_000);
    test.accept(A, &late);
    let has_expired = || (test.metric(A, "expired_messages_total") == 1).then_some(());
    poll_until(TIMEOUT, || "the expiry".into(), has_expired);
    test.await_status(A, |it| it.contains(UNPROTECTED));

    test.group.process(B).signal(Signal::CONT);
    test.await_status(A, |it| !it.contains(UNPROTECTED));
    assert!(test.copies(B, "expired").contains(late.key()));
}

#[test]
fn a_new_peer_is_not_ready_while_a_file_cannot_be_copied() {
    let mut test = Test::journal_pair();
    let name = "has a space.jsonl";
    let file = test.write_saved_file(A, "expired", name);
    for is_forced in [true, false] {
        test.replace_disk(B);
        test.group.await_pair();
        test.await_status(B, |it| it.contains("only copy of a saved file") && it.contains(name));
        assert!(test.group.waits_for_journal(B));
        if is_forced {
            test.expect_exit(B, &["journal", "--force-takeover", "b"], 0);
        } else {
            fs::remove_file(&file).unwrap();
        }
        test.await_readiness(B);
    }
}

#[test]
fn a_copy_that_a_crash_has_torn_is_taken_over_without_its_last_line() {
    let mut test = Test::journal_pair();
    let late = test.expire(A);
    test.await_state(A, &late, "expired");
    test.group.lose(A);
    let store = entries(test.group.data_dir(B).join("peer-files")).next().unwrap();
    let copy = entries(store.join("expired")).next().unwrap();
    let whole = fs::read_to_string(&copy).unwrap();
    fs::write(&copy, format!("{whole}{{\"id")).unwrap();
    test.group.start(A);
    test.await_readiness(A);
    assert_eq!(test.saved(B), whole);
}

#[test]
fn an_upgraded_proxy_is_not_ready_while_an_earlier_release_has_a_set_aside_file() {
    let mut test = Test::with_journals(Setup::default());
    test.group.members[A].settings.binary = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6");
    test.group.start_pair();
    let file = test.write_saved_file(A, "journal/set-aside", "saved.jsonl");
    test.await_status(A, |it| it.contains("journal/set-aside"));
    test.replace_disk(B);
    test.group.await_pair();
    test.await_status(B, |it| it.contains("its release does not copy"));
    assert!(test.group.waits_for_journal(B));
    fs::remove_file(file).unwrap();
    test.await_readiness(B);
}

#[test]
fn a_new_proxy_that_waits_for_its_peers_is_not_ready_while_one_is_frozen() {
    let mut test = Test::journal_pair();
    test.group.process(A).signal(Signal::STOP);
    test.group.flags(B).push("--wait-for-peers".to_owned());
    test.replace_disk(B);
    for journal in [B, A] {
        test.group.await_owner(B, journal);
    }
    test.await_status(B, |it| it.contains("only copy of a saved file"));
    assert!(test.group.waits_for_journal(B));
    test.group.process(A).signal(Signal::CONT);
    test.await_readiness(B);
}

#[test]
fn a_new_proxy_waits_for_an_absent_peer_if_the_journal_says_that_files_exist() {
    // The file is at the absent peer, or its copy is.
    for (with_file, is_frozen) in [(A, true), (B, false)] {
        let mut test = Test::journal_pair();
        let late = test.expire(with_file);
        test.await_state(with_file, &late, "expired");
        match is_frozen {
            true => test.group.process(A).signal(Signal::STOP),
            false => test.group.crash(A),
        }
        test.replace_disk(B);
        for journal in [B, A] {
            test.group.await_owner(B, journal);
        }
        test.await_status(B, |it| it.contains("only copy of a saved file"));
        assert!(test.group.waits_for_journal(B));
        match is_frozen {
            true => test.group.process(A).signal(Signal::CONT),
            false => test.group.start(A),
        }
        test.await_readiness(B);
        assert!(test.copies(B, "expired").contains(late.key()));
    }
}

#[test]
fn a_new_proxy_does_not_wait_for_an_absent_peer_whose_files_were_deleted() {
    let mut test = Test::journal_pair();
    let late = test.expire(A);
    test.await_copies(B, |it| it.contains(late.key()));
    test.await_record(A, [true, true]);
    fs::remove_dir_all(test.group.data_dir(A).join("expired")).unwrap();
    test.await_copies(B, str::is_empty);
    test.await_record(A, [false, false]);
    // Its entry follows the record of the deletion.
    test.accept(A, &unnamed(HOUR));
    test.group.crash(A);
    test.replace_disk(B);
    test.await_readiness(B);
}

#[test]
fn a_new_proxy_that_waits_for_its_peers_is_not_ready_while_a_name_does_not_resolve() {
    let mut test = Test::journal_pair();
    let flags = test.group.flags(B);
    flags.retain(|flag| !flag.starts_with("--peers"));
    // No resolver accepts an empty label, so no query leaves this machine.
    flags.extend(["--peers=a..invalid:1", "--wait-for-peers"].map(str::to_owned));
    test.group.lose(A);
    test.replace_disk(B);
    test.group.await_owner(B, B);
    test.await_status(B, |it| it.contains("a..invalid:1 may have the only copy"));
    assert!(test.group.waits_for_journal(B));
}

#[test]
fn a_graceful_stop_moves_the_record_of_its_files_with_them() {
    let mut test = Test::journal_pair();
    let late = test.expire(A);
    test.await_state(A, &late, "expired");
    // It keeps `a` from leaving the group.
    test.accept(A, &unnamed(HOUR));
    test.group.stop(A);
    assert!(test.saved(B).contains(late.key()));
    test.await_record(B, [false, true]);
}
