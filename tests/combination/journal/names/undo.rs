//! The way back from an operator's mistake: `undo`, and `import --restore-replaced`.

use serde_json::Value;

use super::Test;
use super::sender::{named, unnamed};
use super::series::series;
use crate::child_guard::{now_ms, poll_until};
use crate::clock::Clock;
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Setup};

impl Test {
    /// Previews and confirms a cancel. Returns the id for its undo.
    #[track_caller]
    fn cancel_in_bulk(&self, at: Side, flags: &[&str]) -> String {
        let command = [&["cancel", "--topic", TOPIC, "--json"], flags].concat();
        let field = |arguments: &[&str], code, name: &str| {
            let output = self.run(at, arguments);
            assert_eq!(output.status.code(), Some(code), "{output:?}");
            let response: Value = serde_json::from_slice(&output.stdout).unwrap();
            response[name].as_str().unwrap().to_owned()
        };
        let token = field(&command, 1, "confirm");
        field(&[&command[..], &["--confirm", &token]].concat(), 0, "undo")
    }

    #[track_caller]
    fn expect_output(&self, at: Side, arguments: &[&str], code: i32, part: &str) {
        let output = self.expect_exit(at, arguments, code);
        assert!(output.contains(part), "{part:?} is not in {output}");
    }

    /// Exports each proxy into one file, and returns its path.
    fn back_up(&self) -> String {
        let mut lines = Vec::new();
        for at in self.group.running() {
            let output = self.run(at, &["export"]);
            assert!(output.status.success(), "{output:?}");
            lines.extend(output.stdout);
        }
        let file = self.group.members[A].settings.dir.join("backup.jsonl");
        std::fs::write(&file, lines).unwrap();
        file.to_str().unwrap().to_owned()
    }
}

#[test]
fn one_command_undoes_a_bulk_cancel_except_what_the_application_has_ended() {
    let mut test = Test::journal_pair();
    let [at_a, at_b, paid_before, paid_after, sent_again] =
        ["a", "b", "paid-before", "paid-after", "sent-again"].map(|name| named(name, "", HOUR));
    let [plain_a, plain_b] = [unnamed(HOUR), unnamed(HOUR)];
    for message in [&at_a, &paid_before, &paid_after, &plain_a] {
        test.accept(A, message);
    }
    for message in [&at_b, &sent_again, &plain_b, &series("daily", "1d")] {
        test.accept(B, message);
    }
    test.accept(B, &named("paid-before", "cancel", 0));
    let first = test.cancel_in_bulk(A, &["--all", "--series", "include"]);
    test.accept(B, &named("paid-after", "cancel", 0));
    let newer = named("sent-again", "", 3 * HOUR);
    test.accept(A, &newer);

    test.expect_output(B, &["undo"], 0, &first);
    test.expect_output(B, &["undo", "0123456789abcdef"], 4, "no proxy has a backup");
    let summary = "7 messages: 5 restored, 0 already held, 2 skipped, 0 rejected";
    test.expect_output(B, &["undo", &first], 0, summary);
    test.expect_output(A, &["undo", &first], 0, "0 restored, 5 already held, 2 skipped");

    let daily = test.lookup(A, "daily");
    assert!(
        daily.iter().any(|it| it["state"] == "pending" && it["series"].is_object()),
        "{daily:?}"
    );
    test.accept(A, &named("daily", "cancel", 0));
    // A restored message can be cancelled and restored again, here by its due time.
    let second = test.cancel_in_bulk(B, &["--to", "2h"]);
    test.expect_output(A, &["undo", &first], 0, "0 restored, 0 already held, 7 skipped");
    test.expect_output(A, &["undo", &second], 0, "4 messages: 4 restored");
    test.accept(A, &named("b", "cancel", 0));
    test.expect_output(B, &["undo", &second], 0, "0 restored, 3 already held, 1 skipped");
    test.finish(&[&at_a, &plain_a, &plain_b, &newer]);
}

#[test]
fn a_backup_restores_the_reminders_that_a_bad_release_has_replaced() {
    let mut test = Test::journal_pair();
    let names = ["a", "b", "paid-first", "paid-before", "paid-after", "undone", "untouched"];
    let good = names.map(|name| named(name, "", HOUR));
    for (message, at) in good.iter().zip([A, B].into_iter().cycle()) {
        test.accept(at, message);
    }
    let backup = test.back_up();
    test.accept(B, &named("paid-first", "cancel", 0));
    for name in &names[..5] {
        test.accept(A, &named(name, "", 9 * HOUR));
    }
    let wrongly_cancelled = named("undone", "", 5 * HOUR);
    test.accept(A, &wrongly_cancelled);
    test.accept(B, &named("paid-before", "cancel", 0));
    test.cancel_in_bulk(B, &["--all", "--from", "8h"]);
    let other = test.cancel_in_bulk(B, &["--all", "--from", "4h"]);
    test.accept(B, &named("paid-after", "cancel", 0));

    test.expect_output(B, &["import", &backup], 0, "--restore-replaced");
    let restore = ["import", &backup, "--restore-replaced"];
    test.expect_output(B, &restore, 0, "3 imported, ");
    test.expect_output(A, &restore, 0, "0 imported, ");
    // Of two restored messages of a name, the later one stays.
    test.expect_output(B, &["undo", &other], 0, "1 restored");
    test.expect_output(A, &restore, 0, "0 imported, ");
    // A second cancel of that one lets the same export restore the earlier one again.
    test.cancel_in_bulk(B, &["--all", "--from", "4h"]);
    test.expect_output(A, &restore, 0, "1 imported, ");
    test.expect_output(B, &restore, 0, "0 imported, ");
    test.finish(&[&good[0], &good[1], &good[5], &good[6]]);
}

#[test]
fn a_late_undo_names_its_risk_and_delivers_what_is_overdue_once() {
    let mut test = Test::new(Setup::default());
    let (mut clock, mut timeline) = Clock::install(&mut test.group.members[A].settings, 0);
    let offset_ms = timeline.now() - now_ms();
    clock.step(&mut timeline, -offset_ms);
    test.start(A);
    let (reminder, plain) = (named("reminder", "", HOUR / 2), unnamed(HOUR / 2));
    test.accept(A, &reminder);
    test.accept(A, &plain);
    let id = test.cancel_in_bulk(A, &["--all"]);
    let distant = named("distant", "", 9 * HOUR);
    test.accept(A, &distant);
    let done = test.cancel_in_bulk(A, &["--all"]);
    test.expect_output(A, &["undo", &done], 0, "1 restored");

    clock.step(&mut timeline, HOUR);

    test.expect_output(A, &["undo", &done], 0, "0 restored, 1 already held");
    let output = test.expect_exit(A, &["undo", &id], 1);
    for part in ["1 restored", "1 rejected", "over 55 minutes old", "repeat with --again"] {
        assert!(output.contains(part), "{part:?} is not in {output}");
    }
    test.expect_output(A, &["undo", &id, "--again"], 0, "1 restored");
    let is_delivered = || (test.metric(A, "store_pending") == 1).then_some(());
    poll_until(TIMEOUT, || "two deliveries".into(), is_delivered);
    test.expect_output(A, &["undo", &id, "--again"], 0, "0 restored, 0 already held, 2 skipped");
    test.finish(&[&reminder, &plain, &distant]);
}
