//! What `send` does and says when its name is in use.

use std::fs;

use super::pauses::command;
use super::{Stepped, series};
use crate::journal::names::sender::named;
use crate::journal::names::{NAME, Test};
use crate::journal::{A, B, TOPIC};
use crate::scenario::HOUR;

#[track_caller]
fn send(test: &Test, flags: &[&str], code: i32) -> String {
    let common = ["send", "--topic", TOPIC, "--name", NAME];
    test.expect_exit(A, &[&common[..], flags].concat(), code)
}

fn export(test: &Test) -> Vec<u8> {
    test.run(A, &["export"]).stdout
}

#[track_caller]
fn restore(test: &Test, export: &[u8]) -> String {
    let file = test.group.members[A].settings.dir.join("export.jsonl");
    fs::write(&file, export).unwrap();
    test.expect_exit(A, &["send", "--from", file.to_str().unwrap()], 0)
}

fn series_id(test: &Test) -> String {
    test.list_series(A)[0]["id"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_says(output: &str, text: &str) {
    assert!(output.contains(text), "{text:?} is not in {output:?}");
}

#[test]
fn only_an_explicit_mode_ends_a_series_at_a_peer() {
    let mut run = Stepped::peers();
    for mode in ["--mode=cancel", "--mode=replace"] {
        run.register(B, NAME);
        let id = series_id(&run.test);
        assert_says(&send(&run.test, &[], 1), &format!("`run {TOPIC} --name {NAME}`"));
        send(&run.test, &["--mode=keep"], 1);
        assert_eq!(series_id(&run.test), id);
        assert_says(&send(&run.test, &[mode, "--delay=1h"], 0), &format!("ended the series {id}"));
        assert!(run.test.list_series(A).is_empty());
    }
    assert!(run.test.occurrences("").is_empty());
}

#[test]
fn a_send_names_the_single_message_that_it_withdraws() {
    let mut run = Stepped::peers();
    for (flag, verb) in [("--mode=cancel", "cancelled"), ("--delay=1h", "replaced")] {
        assert_says(&send(&run.test, &["--mode=cancel"], 0), "nothing to cancel");
        run.accept(B, &named(NAME, "replace", HOUR));
        let rows = run.test.lookup(A, NAME);
        let id = rows.iter().find(|it| it["state"] == "pending").unwrap()["id"].as_str().unwrap();
        assert_says(&send(&run.test, &[flag], 0), &format!("{verb} {id}, which was due"));
    }
}

#[test]
fn a_registration_says_what_it_changes() {
    let mut run = Stepped::peers();
    run.register(B, NAME);
    let register = |flags: &[&str]| send(&run.test, &[&["--repeat=300d"][..], flags].concat(), 0);
    assert_says(&register(&[]), "changed its rule, tag");
    assert_says(&register(&[]), "with nothing changed");
    assert_says(&register(&["--keys=k", "--body=b"]), "changed its keys, body\n");
}

#[test]
fn a_restore_skips_a_name_that_has_a_series() {
    let mut run = Stepped::single();
    run.accept(A, &named(NAME, "replace", HOUR));
    let single = export(&run.test);
    run.register(A, NAME);
    let older = export(&run.test);
    run.accept(A, &series(NAME, "300d"));
    let id = series_id(&run.test);
    for saved in [&single, &older] {
        let output = restore(&run.test, saved);
        assert_says(&output, "has a pending series");
        assert_says(&output, "0 sent, 1 skipped");
        assert_eq!(series_id(&run.test), id);
    }

    send(&run.test, &["--mode=replace", "--delay=1h"], 0);
    assert_says(&restore(&run.test, &older), "has a pending message");
    assert!(run.test.list_series(A).is_empty());
}

#[test]
fn a_restored_series_reports_the_pause_of_its_name() {
    let mut run = Stepped::single();
    run.register(A, NAME);
    command(&run.test, "pause");
    let saved = export(&run.test);
    send(&run.test, &["--mode=cancel"], 0);
    assert_says(&restore(&run.test, &saved), "a pause skips that occurrence");
}

#[test]
fn a_restore_skips_a_series_that_is_past_its_end() {
    let mut run = Stepped::single();
    let mut message = run.hourly(NAME);
    message.set("SCHEDULE_UNTIL", "2999-01-01T00:00:00Z");
    run.accept(A, &message);
    let saved = String::from_utf8(export(&run.test)).unwrap();
    let output = restore(&run.test, saved.replace("2999-01-01T", "2002-01-01T").as_bytes());
    assert_says(&output, "no occurrence left");
    assert_says(&output, "0 sent, 1 skipped");
}

#[test]
fn the_log_and_the_history_say_that_a_producer_has_ended_a_series() {
    const LOGGED: &str = "has replaced a series, which ends it";
    let mut run = Stepped::single();
    run.register(A, NAME);
    run.register(A, NAME);
    run.accept(A, &named(NAME, "replace", HOUR));
    let count = || run.test.group.process(A).log().matches(LOGGED).count();
    super::await_condition("a log line", || count() > 0);
    assert_eq!(count(), 1);
    let rows = run.test.lookup(A, NAME);
    let mut reasons = rows.iter().filter_map(|it| it["why"].as_str());
    assert!(reasons.any(|it| it.contains("the series has ended")), "{rows:?}");
}

#[test]
fn a_send_to_an_unknown_topic_says_so() {
    let test = Test::single(&[]);
    let output = test.run(A, &["send", "--topic=Ordres", "--name=job", "--mode=cancel"]);
    assert_says(&String::from_utf8_lossy(&output.stderr), "Ordres");
}
