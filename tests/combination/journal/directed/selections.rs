//! A preview's token across a change of owners.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use test_support::command::Output;

use super::Test;
use crate::child_guard::{now_ms, poll_until};
use crate::journal::{A, B, Side, TOPIC};
use crate::scenario::HOUR;

/// More messages than one step changes, and fewer than a page has.
const BACKLOG_BATCHES: usize = 2_400;

/// The token that a command has printed last.
fn token_in(output: &str) -> String {
    let (_, token) = output.rsplit_once("repeat it with --confirm ").expect(output);
    token.trim_end().to_owned()
}

impl Test {
    /// Returns the path that confirms the preview.
    fn preview_selection(&self, at: Side, query: &str, matched: u64) -> String {
        let path = format!("selection?topic={TOPIC}{query}");
        let preview = self.expect_ok(at, "GET", &format!("{path}&preview=true"), "").json();
        assert_eq!(preview["matched"], matched, "{preview}");
        format!("{path}&confirm={}", preview["confirm"].as_str().unwrap())
    }

    /// Runs a command at `b`, requires this exit code, and returns the output.
    #[track_caller]
    fn run_at_standby(&self, line: &str, code: i32) -> String {
        let mut command = Command::new(crate::BINARY);
        command.args(line.split(' ')).args(["--admin", &self.group.members[B].endpoint.admin]);
        let output = Output::of(&mut command);
        assert_eq!(output.code, Some(code), "{line}: {}", output.text());
        output.stdout
    }

    /// Previews `command`, and stops the owner between the first two steps of the confirm. Returns
    /// the token.
    fn hand_over_between_steps(&mut self, command: &str, method: &str, query: &str) -> String {
        let token = token_in(&self.run_at_standby(command, 1));
        let path = format!("selection?topic={TOPIC}{query}&confirm={token}");
        let first = self.expect_ok(B, method, &path, "").json();
        assert_eq!(first["complete"], true, "{}", first["problems"]);
        let cursor = first["cursor"].as_str().expect("the confirm needs several steps");
        self.group.stop(A);
        self.group.await_owner(B, A);
        let second = self.expect_ok(B, method, &format!("{path}&cursor={cursor}"), "").json();
        assert!(second["complete"] == false && second["cursor"].is_null(), "{second}");
        token
    }

    fn due_times(&self, at: Side) -> Vec<i64> {
        let page =
            self.expect_ok(at, "GET", &format!("timers?topic={TOPIC}&limit=10000"), "").json();
        let due_ms = |it: &Value| it["dueMs"].as_i64().unwrap();
        page["messages"].as_array().unwrap().iter().map(due_ms).collect()
    }
}

#[test]
fn a_token_ends_when_a_frozen_owner_loses_its_queue_and_gets_it_back() {
    let mut test = Test::timed_pair();
    let [rescheduled, _] = [(); 2].map(|()| test.hold());
    let selection = test.preview_selection(A, "", 2);
    let range = format!("timers?topic={TOPIC}&to=3d");
    let preview = test.group.api(A, "DELETE", &range, "").json();
    let range = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());

    test.group.process(A).signal(Signal::STOP);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.reschedule(B, rescheduled, 2 * HOUR), "moved");
    test.group.process(A).signal(Signal::CONT);
    test.group.await_owner(A, A);
    test.group.await_recovery();

    for (at, path) in [(A, &selection), (B, &selection), (A, &range), (B, &range)] {
        let response = test.group.api(at, "DELETE", path, "");
        let is_incomplete = response.status == 409 || response.json()["complete"] == false;
        assert!(is_incomplete && response.body.contains("preview again"), "{response:?}");
    }
    let response = test.expect_ok(A, "DELETE", &test.preview_selection(A, "", 2), "").json();
    assert_eq!(response["complete"], true, "{response}");
    assert!(test.due_times(A).is_empty());
}

#[test]
fn a_shift_that_is_resumed_after_a_handover_moves_only_the_rest_of_its_preview() {
    let mut test = Test::pair();
    test.hold();
    let first = test.preview_selection(B, "&by=1h", 1);
    let previewed_ms = now_ms();
    let is_later = || (now_ms() > previewed_ms).then_some(());
    poll_until(Duration::from_secs(60), || "the next millisecond".to_owned(), is_later);
    test.hold();
    let due_times = test.due_times(B);
    let expected = [due_times[1], due_times[0] + HOUR];
    test.group.stop(A);
    test.group.await_owner(B, A);

    let refusal = test.group.api(B, "PATCH", &first, "");
    assert_eq!(refusal.status, 409, "{refusal:?}");
    assert_eq!(refusal.json()["restart"], "resume", "{refusal:?}");
    assert!(refusal.body.contains("the rest") && !refusal.body.contains("again"), "{refusal:?}");
    let (_, token) = first.rsplit_once('=').unwrap();
    let second = test.preview_selection(B, &format!("&by=1h&resume={token}"), 1);
    let second = second.replace(&format!("&resume={token}"), "");
    assert_eq!(test.expect_ok(B, "PATCH", &second, "").json()["complete"], true);
    assert_eq!(test.due_times(B), expected);

    for ended in [token, second.rsplit_once('=').unwrap().1] {
        let path = format!("selection?topic={TOPIC}&by=1h&preview=true&resume={ended}");
        assert_eq!(test.expect_ok(B, "GET", &path, "").json()["matched"], 0);
    }
}

#[test]
fn a_cancel_with_a_handover_between_its_steps_asks_for_a_new_preview() {
    let mut test = Test::pair();
    test.send_backlog(BACKLOG_BATCHES, HOUR);
    let total = test.due_times(B).len();
    let command = format!("cancel --all --topic {TOPIC}");
    let ended = test.hand_over_between_steps(&command, "DELETE", "");
    assert!((1..total).contains(&test.due_times(B).len()));

    let refusal = test.run_at_standby(&format!("{command} --confirm {ended} --json"), 1);
    assert!(refusal.contains("preview again"), "{refusal}");
    let token = token_in(&test.run_at_standby(&command, 1));
    test.run_at_standby(&format!("{command} --confirm {token}"), 0);
    assert!(test.due_times(B).is_empty());
}

#[test]
fn a_shift_with_a_handover_between_its_steps_prints_a_token_for_the_rest() {
    let mut test = Test::pair();
    test.send_backlog(BACKLOG_BATCHES, HOUR);
    let expected = Vec::from_iter(test.due_times(B).iter().map(|due_ms| due_ms + HOUR));
    let command = format!("reschedule --all --topic {TOPIC} --by 1h");
    let ended = test.hand_over_between_steps(&command, "PATCH", "&by=1h");

    let refusal = test.run_at_standby(&format!("{command} --confirm {ended}"), 1);
    assert!(!refusal.contains("again") && !refusal.contains("resume"), "{refusal}");
    test.run_at_standby(&format!("{command} --confirm {}", token_in(&refusal)), 0);
    assert!(test.due_times(B) == expected, "each message has moved once");

    let repeat = test.run_at_standby(&format!("{command} --confirm {ended}"), 3);
    assert!(repeat.contains("no matching message is left"), "{repeat}");
    assert!(test.due_times(B) == expected, "the ended token moves nothing");
}
