//! What the preview and the confirm of a selection report.

use std::ffi::OsString;

use serde_json::Value;

use super::Test;
use super::sender::{named, unnamed};
use crate::journal::{A, B, TOPIC};
use crate::scenario::HOUR;

impl Test {
    /// Previews a command, runs `between`, and confirms. Returns the sorted outcomes.
    fn confirm_after(
        &mut self,
        command: &str,
        exit: i32,
        between: impl FnOnce(&mut Self),
    ) -> String {
        let run = |test: &Self, flags: &str, exit| -> Value {
            let line = format!("{command} --topic {TOPIC} --to 2d --json{flags}");
            let output = test.run(A, &Vec::from_iter(line.split(' ')));
            let text = String::from_utf8_lossy(&output.stdout);
            assert_eq!(output.status.code(), Some(exit), "{line}: {text}");
            serde_json::from_str(&text).unwrap()
        };
        let token = run(self, "", 1)["confirm"].as_str().unwrap().to_owned();
        between(self);
        let response = run(self, &format!(" --confirm {token}"), exit);
        let results = response["messages"].as_array().unwrap().iter();
        let mut outcomes = Vec::from_iter(results.map(|it| it["outcome"].as_str().unwrap()));
        outcomes.sort_unstable();
        outcomes.join(" ")
    }
}

#[test]
fn a_confirm_reports_what_was_cancelled_or_replaced_since_the_preview() {
    for mut test in [Test::single(&[]), Test::journal_pair()] {
        for (command, exit, expected) in [
            ("reschedule --all --by 1h", 3, "moved never never"),
            ("cancel --all", 0, "never never never"),
            ("cancel", 0, "never never never"),
        ] {
            for name in ["cancelled", "replaced", "kept"] {
                test.accept(A, &named(name, "replace", HOUR));
            }
            let outcomes = test.confirm_after(command, exit, |test| {
                test.accept(A, &named("cancelled", "cancel", 0));
                test.accept(A, &named("replaced", "replace", HOUR));
            });
            assert_eq!(outcomes, expected, "{command}");
        }
    }
}

#[test]
fn a_cancel_counts_the_replacing_messages_and_has_one_backup_id_for_the_group() {
    let mut test = Test::journal_pair();
    for (command, range) in [("cancel --all", ""), ("cancel", " --to 2d")] {
        // A replacing message may be due before or after the one that it replaces.
        for (at, name, delay_ms) in [
            (A, "earlier", 2 * HOUR),
            (B, "earlier", HOUR),
            (A, "later", HOUR),
            (A, "later", 2 * HOUR),
            (B, "new", HOUR),
        ] {
            test.accept(at, &named(name, "replace", delay_ms));
        }
        let line = format!("{command} --topic {TOPIC}{range}");
        let mut command = Vec::from_iter(line.split(' '));
        let preview = test.expect_exit(A, &command, 1);
        assert!(preview.contains("matching messages: 3."), "{preview}");
        assert!(preview.contains("have replaced an earlier message: 2."), "{preview}");

        let (_, token) = preview.rsplit_once("--confirm ").unwrap();
        command.extend(["--confirm", token.trim_end()]);
        let [id, repeated] = [A, B].map(|at| {
            let printed = test.expect_exit(at, &command, 0);
            let undo = printed.lines().find_map(|it| it.strip_prefix("undo with: "));
            let (_, arguments) = undo.and_then(|it| it.split_once("-proxy undo ")).expect(&printed);
            arguments.split(' ').next().unwrap().to_owned()
        });
        assert_eq!(id, repeated);
        for at in [A, B] {
            let files = std::fs::read_dir(test.group.data_dir(at).join("cancelled")).unwrap();
            let names = Vec::from_iter(files.map(|it| it.unwrap().file_name()));
            let has_id = |it: &&OsString| it.to_string_lossy().ends_with(&format!("-{id}-0.jsonl"));
            assert_eq!(names.iter().filter(has_id).count(), 1, "{id}: {names:?}");
        }
    }
}

#[test]
fn a_repeated_confirm_leaves_a_restored_message_alone() {
    let mut test = Test::single(&[]);
    let message = unnamed(HOUR);
    test.accept(A, &message);
    let mut command = vec!["cancel", "--all", "--topic", TOPIC];
    let preview = test.expect_exit(A, &command, 1);
    let (_, token) = preview.rsplit_once("--confirm ").unwrap();
    command.extend(["--confirm", token.trim_end()]);
    test.expect_exit(A, &command, 0);
    let mut backups = std::fs::read_dir(test.group.data_dir(A).join("cancelled")).unwrap();
    let backup = backups.next().unwrap().unwrap().path();
    test.expect_exit(A, &["send", "--from", backup.to_str().unwrap()], 0);

    assert!(test.expect_exit(A, &command, 0).contains("1 never"));
    test.finish(&[&message]);
}
