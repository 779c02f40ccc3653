//! Enabling, compacting and retiring a journal, and moving messages in and out of it.

use super::{JOURNAL_A, Test};
use crate::backend::Backend;
use crate::journal::producer::By;
use crate::journal::{A, B, add_second_broker, copy_dir};
use crate::model::Model;
use crate::scenario::{Fault, Setup};
use crate::wire::request::CONFIG;
use crate::wire::response::{BUSY, OK};

/// Returns the flags that it has removed.
fn remove_journal_flags(test: &mut Test) -> Vec<String> {
    let is_journal_flag = |it: &mut String| {
        ["--journal", "--name", "--standby"].iter().any(|flag| it.starts_with(flag))
    };
    test.group.flags(A).extract_if(.., is_journal_flag).collect()
}

fn startup_error(test: &Test) -> String {
    let output = test.group.members[A].settings.command().output().unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn enabling_protects_earlier_messages_and_disabling_needs_a_retire() {
    let mut test = Test::timed();
    let journal_flags = remove_journal_flags(&mut test);
    test.group.start(A);
    test.hold();
    assert!(!test.broker.has_topic(JOURNAL_A) && !test.group.data_dir(A).join("journal").exists());
    test.group.stop(A);
    test.group.flags(A).extend(journal_flags);
    test.group.start_pair();
    test.group.await_journal(B, A, |it| it["copies"] == 1);

    test.group.stop(B);
    test.group.await_owner(A, B);
    test.group.stop(A);
    let journal_flags = remove_journal_flags(&mut test);
    assert!(startup_error(&test).contains("`journal --retire a`"));
    test.group.flags(A).extend(["--journal".into(), "--name=c".into()]);
    assert!(startup_error(&test).contains("belongs to the proxy named a"));
    remove_journal_flags(&mut test);
    test.group.flags(A).extend(journal_flags);
    test.group.start_both();
    test.group.await_recovery();

    assert_eq!(test.group.api(B, "POST", "journal/retire?name=a", "").status, 409);
    assert_eq!(test.group.api(A, "POST", "journal/retire?name=a", "").status, 200);
    test.group.await_journal(B, A, |it| it["copies"] == 0 && it["owner"].is_null());
    test.group.stop(A);
    remove_journal_flags(&mut test);
    test.group.start(A);
    test.finish();
}

#[test]
fn a_backup_from_a_run_without_the_journal_does_not_start() {
    let mut test = Test::timed();
    let dir = test.group.data_dir(A);
    let backup = dir.with_extension("backup");
    // The second backup is of a directory whose journal was retired.
    for _ in 0..2 {
        let journal_flags = remove_journal_flags(&mut test);
        test.group.start(A);
        test.producer.disconnect();
        let [cancelled, _] = [(); 2].map(|()| test.hold());
        test.group.stop(A);
        copy_dir(&dir, &backup);
        test.group.flags(A).extend(journal_flags);
        test.start_owner();
        test.group.await_journal(A, A, |it| it["messages"] != 0 && it["unprotected"] == 0);
        assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
        test.group.stop(A);

        std::fs::remove_dir_all(&dir).unwrap();
        std::fs::rename(&backup, &dir).unwrap();
        // A rejected start must not make the next one pass.
        for _ in 0..2 {
            assert!(startup_error(&test).contains("the journal a is in use on"));
        }
        let report = test.group.check_report(A);
        assert!(report.contains("a is in use on"), "{report}");
        test.replace_machine();
        assert_eq!(test.group.api(A, "POST", "journal/retire?name=a", "").status, 200);
        test.group.stop(A);
    }
    test.start_owner();
    test.finish();
}

#[test]
fn a_directory_without_a_journal_does_not_join_one_whose_entries_have_expired() {
    let mut test = Test::timed_single();
    test.group.lose(A);
    let journal_flags = remove_journal_flags(&mut test);
    test.group.start(A);
    test.hold();
    test.group.stop(A);
    test.broker.expire(JOURNAL_A, test.broker.end_offset(JOURNAL_A));
    test.group.flags(A).extend(journal_flags);
    assert!(startup_error(&test).contains("its entries have expired"));
}

#[test]
fn turning_the_journal_on_needs_only_one_master() {
    let mut test = Test::timed();
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    let journal_flags = remove_journal_flags(&mut test);
    test.group.start(A);
    let [cancelled, _] = [(); 2].map(|()| test.hold());
    test.group.stop(A);
    test.group.flags(A).extend(journal_flags);
    // The name server then cannot tell that the journal is unused.
    test.broker.create_topic(JOURNAL_A);
    for broker in [&test.broker, &other] {
        broker.inject(&[CONFIG], Fault::Reject(BUSY));
    }
    assert!(startup_error(&test).contains("without checking that the journal a is unused"));

    test.broker.heal();
    test.start_owner();
    test.group.await_journal(A, A, |it| it["messages"] == 2 && it["unprotected"] == 0);
    other.heal();
    test.group.await_recovery();
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.finish();
}

#[test]
fn earlier_messages_for_a_stopped_broker_leave_no_cancel_unconfirmed() {
    let mut test = Test::timed();
    let other = add_second_broker(&test.broker);
    let journal_flags = remove_journal_flags(&mut test);
    test.group.start(A);
    let mut hold_for = |broker: &str| {
        test.producer.broker = Some(broker.into());
        test.hold()
    };
    let held = ["broker-a", "broker-b"].map(&mut hold_for);
    hold_for("broker-b");
    test.group.stop(A);
    other.inject(&[CONFIG], Fault::Reject(BUSY));
    test.broker.remove_other_broker();

    test.group.flags(A).extend(journal_flags);
    test.group.configure_pair();
    test.group.start_unsettled(A);
    test.await_not_found(A);
    test.group.start(B);
    for (at, cancelled) in [B, A].into_iter().zip(held) {
        assert_eq!(test.producer.cancel(at, By::Id, cancelled), "never");
    }
    other.heal();
    test.broker.add_broker(&other);
    test.await_messages(A, "broker-b", 1);
    test.await_queue(B, "broker-b", |it| it["copies"] == 1);
}

#[test]
fn compaction_waits_for_disk_space_and_shortens_the_replay() {
    let mut test = Test::timed_with_large_messages();
    test.producer.body = Some(vec![7; 400_000]);
    let messages = [(); 8].map(|()| test.hold());
    for cancelled in &messages[..4] {
        assert_eq!(test.producer.cancel(A, By::Id, *cancelled), "never");
    }
    let replay_bytes = |state: &serde_json::Value| state["replayBytes"].as_u64().unwrap();
    let (offset, before) = (test.broker.end_offset(JOURNAL_A), test.group.journal(A, A));
    assert!(replay_bytes(&before) > 3_200_000, "{before}");
    test.broker.configure(|it| it.disk_usage = 0.82);
    assert_eq!(test.group.api(A, "POST", "journal/compact?name=a", "").status, 200);
    test.group.await_problem(A, A, "the broker's disk is 82% full");
    let entries = test.broker.read_topic(JOURNAL_A);
    assert!(entries[offset..].iter().all(|it| it.body.len() < 2_000));

    test.broker.configure(|it| it.disk_usage = 0.5);
    test.group.await_journal(A, A, |it| replay_bytes(it) < 2_400_000);
    test.broker.expire(JOURNAL_A, offset);
    test.replace_machine();
    test.group.await_journal(A, A, |it| it["messages"] == 4 && it["incomplete"].is_null());
    test.finish();
}

#[test]
fn evacuated_and_imported_messages_follow_their_new_journal() {
    let mut test = Test::timed_pair();
    let [cancelled, _] = [(); 2].map(|()| test.hold());
    test.send(B, OK);
    let export = test.group.api(A, "GET", "export", "").body;
    let evacuate = format!("evacuate?to={}", test.group.members[B].endpoint.admin);
    assert_eq!(test.expect_ok(A, "POST", &evacuate, "").json()["pending"], 0);

    [A, B].into_iter().for_each(|side| test.group.lose(side));
    test.group.start_both();
    test.group.await_recovery();
    test.group.await_journal(B, B, |it| it["messages"] == 3);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    let imported = test.group.api(B, "POST", "import", &export);
    assert_eq!(imported.status, 200, "{imported:?}");
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 2, "{imported:?}");
    test.finish();
}

#[test]
fn a_proxy_is_renamed_after_the_printed_retire() {
    let mut test = Test::timed_single();
    test.hold();
    test.group.stop(A);
    let old = remove_journal_flags(&mut test);
    let new = Vec::from_iter(old.iter().map(|it| it.replace("--name=a", "--name=b")));
    test.group.flags(A).clone_from(&new);
    let error = startup_error(&test);
    *test.group.flags(A) = old;
    test.start_owner();
    test.run_command(A, error.rsplit('`').nth(1).unwrap());
    test.group.stop(A);
    *test.group.flags(A) = new;
    test.group.start(A);
    test.group.await_journal(A, B, |it| it["messages"] == 1 && it["unprotected"] == 0);
    test.deliver(A, 0);
}

#[test]
fn a_journaled_directory_with_a_damaged_state_file_is_replaced_by_an_empty_one() {
    let mut test = Test::timed();
    test.start_owner();
    let [cancelled, _] = [(); 2].map(|()| test.hold());
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.group.stop(A);
    for entry in test.group.data_dir(A).join("journal/owned").read_dir().unwrap() {
        std::fs::write(entry.unwrap().path(), "{").unwrap();
    }
    assert!(startup_error(&test).contains("start on an empty --data-dir"));
    test.replace_machine();

    test.group.stop(A);
    std::fs::write(test.group.data_dir(A).join("cluster.json"), "{").unwrap();
    test.group.start(A);
    test.await_status(A, "start once with --adopt-store");
    test.group.stop(A);
    test.replace_machine();
    test.finish();
}
