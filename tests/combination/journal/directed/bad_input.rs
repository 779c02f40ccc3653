//! Misconfigured brokers and proxies, old directories, and entries that cannot be trusted.

use rustix::process::Signal;

use super::{JOURNAL_A, Test};
use crate::accounts::Account;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Promise};
use crate::journal::{A, B, SHORT_LEASE, Side, Timeouts, copy_dir};
use crate::runner::TIMEOUT;
use crate::scenario::Setup;
use crate::wire::response::UNAVAILABLE;

/// The start of an entry that claims to belong at `offset`.
fn entry_prefix(version: u16, offset: u64) -> Vec<u8> {
    [&b"RTPJ"[..], &version.to_be_bytes(), &offset.to_be_bytes()].concat()
}

#[test]
fn missing_topic_and_asynchronous_broker_are_reported() {
    let mut test = Test::timed();
    test.group.set_flag(A, "--journal", "false");
    test.group.start(A);
    let [delivered, backfilled] = [(); 2].map(|()| test.hold());
    test.group.stop(A);
    test.producer.disconnect();
    test.group.set_flag(A, "--journal", "true");
    test.broker.configure(|it| (it.creates_topics, it.role) = (false, "ASYNC_MASTER"));
    test.group.set_flag(A, "--accept-async-replication", "false");
    test.group.start(A);
    let state = test.group.await_problem(A, A, "mqadmin updateTopic");
    assert!(state["problems"].to_string().contains("only on this disk"), "{state}");
    assert_eq!(state["replication"], "none");
    assert!(test.group.api(A, "GET", "status", "").body.contains("does not replicate"));
    test.send(A, UNAVAILABLE);
    test.deliver(A, delivered);
    test.group.await_journal(A, A, |it| it["unprotected"] == 1);

    test.broker.create_topic(JOURNAL_A);
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["unprotected"] == 0);
    test.replace_machine();
    test.deliver(A, backfilled);
    test.finish();
}

#[test]
fn stale_directory_repeats_nothing_and_misses_nothing() {
    let mut test = Test::timed_single();
    let [delivered, cancelled, _] = [(); 3].map(|()| test.hold());
    test.group.stop(A);
    let (live, backup) =
        (test.group.data_dir(A), test.group.members[A].settings.dir.join("backup"));
    copy_dir(&live, &backup);
    test.start_owner();
    test.deliver(A, delivered);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.hold();

    test.group.lose(A);
    std::fs::rename(backup, live).unwrap();
    test.start_owner();
    test.group.await_journal(A, A, |it| it["messages"] == 2);
    assert!(test.group.logs().contains("the journal is ahead of this data directory"));
    // It gets the same position in the log as the previous one.
    test.hold();
    test.replace_machine();
    test.finish();
}

#[test]
fn newer_entry_blocks_a_recovery_until_it_is_forced() {
    let mut test = Test::timed_single();
    test.hold();
    test.group.lose(A);
    test.broker.append(JOURNAL_A, |at| entry_prefix(2, at));
    test.group.start(A);
    let state = test.group.await_problem(A, A, "newer release (version 2)");
    assert_eq!((&state["role"], &state["messages"]), (&"standby".into(), &0.into()));
    test.run_command(A, "journal --force-takeover a");
    assert_eq!(test.group.await_owner(A, A)["incomplete"], true);
    test.finish();
}

#[test]
fn expired_entries_are_reported_and_the_old_directory_keeps_its_messages() {
    let mut test = Test::timed_single();
    let expired = test.hold();
    let offset = test.broker.end_offset(JOURNAL_A);
    test.hold();
    test.group.crash(A);
    test.broker.expire(JOURNAL_A, offset);
    let (live, old) = (test.group.data_dir(A), test.group.members[A].settings.dir.join("old"));
    std::fs::rename(&live, &old).unwrap();
    test.start_owner();
    test.group.await_problem(A, A, "messages may be missing");
    assert!(!test.group.api(A, "GET", "status", "").body.contains("no accepted message was lost"));

    test.group.lose(A);
    std::fs::rename(old, &live).unwrap();
    test.start_owner();
    let is_reported = || test.group.api(A, "GET", "status", "").body.contains("set-aside");
    poll_until(TIMEOUT, || "a warning".into(), || is_reported().then_some(()));
    test.restore_set_aside(A, expired);
    test.run_remedy(A, "journal --acknowledge-loss");
    assert!(!test.status(A).contains("journal-loss"));
    test.finish();
}

#[test]
fn standby_that_saw_an_asynchronous_broker_lose_changes_needs_an_operator() {
    let mut test = Test::timed();
    test.broker.configure(|it| it.role = "ASYNC_MASTER");
    test.group.start_pair();
    test.hold();
    let offset = test.broker.end_offset(JOURNAL_A);
    test.hold();
    test.group.await_journal(B, A, |it| it["copies"] == 2);
    test.group.lose(A);
    test.broker.truncate(JOURNAL_A, offset);
    let state = test.group.await_problem(B, A, "cannot take over: the broker has lost entries");
    assert_eq!(state["copies"], 1);

    assert_eq!(test.group.api(B, "POST", "journal/takeover?name=a", "").status, 200);
    test.group.await_owner(B, A);
    test.group.await_problem(B, A, "messages may be missing");
    test.expect_ok(B, "POST", "import", &set_aside(&test, B));
    test.finish();
}

#[test]
fn copy_of_a_running_directory_says_why_it_waits() {
    let mut test = Test::timed_single();
    test.hold();
    test.group.process(A).signal(Signal::STOP);
    copy_dir(&test.group.data_dir(A), &test.group.data_dir(B));
    test.group.process(A).signal(Signal::CONT);
    *test.group.flags(B) = test.group.flags(A).clone();
    test.group.start(B);
    test.group.await_problem(B, A, "is a copy of one that a running proxy uses");
    test.group.lose(B);
    test.finish();
}

/// A refill counts as one.
fn await_compactions(test: &Test, count: usize) {
    let is_done = || test.group.logs().matches("journal compacted").count() >= count;
    poll_until(TIMEOUT, || format!("{count} compactions"), || is_done().then_some(()));
}

/// Waits for the first file, because a loss is reported before its messages are saved.
pub(super) fn set_aside(test: &Test, side: Side) -> String {
    let dir = test.group.data_dir(side).join("journal/set-aside");
    let read = || {
        let paths = std::fs::read_dir(&dir).ok()?.map(|it| it.unwrap().path());
        let exports = paths.filter(|path| path.extension().is_some_and(|it| it == "jsonl"));
        let text: String = exports.map(|path| std::fs::read_to_string(path).unwrap()).collect();
        (!text.is_empty()).then_some(text)
    };
    poll_until(TIMEOUT, || format!("a file in {}", dir.display()), read)
}

#[test]
fn entries_are_encrypted_and_need_their_secret() {
    let setup = Setup { broker_acl: true, ..Setup::default() };
    let mut test = Test::with(setup, Timeouts::Long, SHORT_LEASE);
    test.group.flags(A).push("--acl=probe".into());
    test.group.start(A);
    test.group.await_problem(A, A, "set --access-key and --secret-key-file");
    test.group.stop(A);
    test.group.use_account(A, Account::Proxy);
    test.start_owner();
    test.producer.body = Some(b"a confidential body".to_vec());
    let [first, _] = [(); 2].map(|()| test.hold());
    for entry in test.broker.read_topic(JOURNAL_A) {
        assert!(!String::from_utf8_lossy(&entry.body).contains("confidential"));
    }
    test.replace_machine();
    test.deliver(A, first);

    test.group.lose(A);
    test.group.use_account(A, Account::Operator);
    let old_secrets = test.group.members[A].settings.dir.join("old-secrets");
    std::fs::write(&old_secrets, "").unwrap();
    test.group.flags(A).push(format!("--journal-old-secrets={}", old_secrets.display()));
    test.group.start(A);
    test.group.await_problem(A, A, "add their writer's secret to --journal-old-secrets");
    std::fs::write(&old_secrets, Account::Proxy.secret()).unwrap();
    await_compactions(&test, 1);

    std::fs::write(&old_secrets, "").unwrap();
    test.replace_machine();
    test.finish();
}

#[test]
fn plaintext_entries_never_gain_the_signature_of_an_account() {
    let mut test = Test::timed_single();
    let unauthenticated = test.hold();
    test.group.lose(A);
    test.group.use_account(A, Account::Proxy);
    test.group.start(A);
    test.group.await_problem(A, A, "are not encrypted");
    assert_eq!(test.group.api(A, "POST", "journal/takeover?name=a", "").status, 200);
    test.group.await_owner(A, A);
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 0);
    test.producer.messages[unauthenticated].promise = Promise::Cancelled;
    test.finish();
}
