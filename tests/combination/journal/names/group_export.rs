//! An export at any proxy has the messages of the group, and can be continued.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::exchanges::Pair;
use super::sender::{named, unnamed};
use super::{NAME, Test};
use crate::child_guard::append_to;
use crate::http::Request;
use crate::journal::{A, B, Side};
use crate::scenario::{HOUR, Kind, Setup};
use crate::wire::response::OK;

impl Test {
    fn export_command(&self, at: Side, flags: &[&str], file: File) -> Command {
        let mut command = Command::new(crate::BINARY);
        command.args(["export", "--admin", &self.group.members[at].endpoint.admin]).args(flags);
        command.stdout(file).stderr(Stdio::piped());
        command
    }

    fn pending_in_pair(&self) -> i64 {
        self.metric(A, "store_pending") + self.metric(B, "store_pending")
    }
}

/// The sorted messages of a complete export.
#[track_caller]
fn messages_in(file: &Path) -> Vec<String> {
    let mut lines = Vec::from_iter(fs::read_to_string(file).unwrap().lines().map(str::to_owned));
    let trailer = lines.pop().unwrap();
    assert_eq!(trailer, format!(r#"{{"messages":{},"complete":true}}"#, lines.len()));
    lines.sort();
    lines
}

#[test]
fn the_file_of_each_host_restores_the_group_and_duplicates_nothing() {
    let mut source = Test::with_journals(Setup::default());
    // Each group numbers its stores from 1, so ids would otherwise be shared with the importers.
    source.group.stores = 50;
    source.group.start_pair();
    let messages = [unnamed(HOUR), named(NAME, "replace", HOUR), unnamed(HOUR)];
    for (at, message) in [A, B, B].into_iter().zip(&messages) {
        source.accept(at, message);
    }
    let dir = tempfile::tempdir().unwrap();
    let files = [A, B].map(|at| {
        let file = dir.path().join(format!("{at}.jsonl"));
        let output = source.export_command(at, &[], append_to(&file)).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(messages_in(&file).len(), 3);
        file.display().to_string()
    });
    let output = source.expect_exit(B, &["import", &files[A]], 0);
    assert!(output.contains("0 imported, 3 already held, 0 rejected"), "{output}");
    drop(source);

    let target = Test::journal_pair();
    for (at, file) in [(B, &files[A]), (A, &files[B])] {
        target.expect_exit(at, &["import", file], 0);
        assert_eq!(target.pending_in_pair(), 3);
    }
    target.finish(&messages.each_ref());
}

#[test]
fn an_export_continues_after_an_interruption_and_after_a_peer_stops() {
    /// More than one proxy's share of a page.
    const BATCHES: usize = 26;
    let Pair { mut test, links, .. } = Pair::start();
    test.accept(A, &unnamed(HOUR));
    for _ in 0..BATCHES {
        let batch = [(); 100].map(|()| unnamed(HOUR));
        assert_eq!(test.sender.send(B, Kind::Batch, &batch).code, OK);
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("timers.jsonl");
    let is_later_page =
        |it: &Request| it.path.starts_with("/api/v1/export") && it.path.contains("after=");
    let mut held = links[B].hold_requests(is_later_page);
    let export = test.export_command(A, &[], append_to(&file)).spawn().unwrap();
    held.await_request();
    kill_process(Pid::from_child(&export), Signal::INT).unwrap();
    let output = export.wait_with_output().unwrap();
    drop(held);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(!fs::read_to_string(&file).unwrap().contains(r#""complete":"#));

    let notes = String::from_utf8(output.stderr).unwrap();
    let token = notes.split_whitespace().skip_while(|word| *word != "--resume").nth(1);
    let flags = ["--resume", token.expect(&notes)];
    let resume = || test.export_command(B, &flags, append_to(&file)).output().unwrap();
    let output = resume();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(resume().status.code(), Some(1), "the file has changed");
    let mut messages = messages_in(&file);
    assert_eq!(messages.len(), BATCHES * 100 + 1);
    messages.dedup();
    assert_eq!(messages.len(), BATCHES * 100 + 1);

    let file = dir.path().join("during-a-stop.jsonl");
    let mut held = links[B].hold_requests(is_later_page);
    let export = test.export_command(A, &[], append_to(&file)).spawn().unwrap();
    held.await_request();
    test.group.stop(B);
    drop(held);
    let output = export.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("reading it again"), "{output:?}");
    assert_eq!(messages_in(&file).len(), messages.len());
}
