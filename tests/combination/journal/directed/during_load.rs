//! Requests while a new owner loads the messages.

use std::process::Command;

use serde_json::Value;

use super::Test;
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Index};
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind};

/// About 30 pages. Each request waits for one or two.
const BACKLOG_BATCHES: usize = 5_000;
/// A count may include the pages that are stored meanwhile twice.
const MAX_EXCESS: u64 = 4 * 512;

impl Test {
    /// Sends messages that are loaded first, and are not part of the audit.
    fn send_backlog(&mut self) {
        std::thread::scope(|scope| {
            for _ in 0..8 {
                let mut producer = self.group.producer();
                scope.spawn(move || {
                    for _ in 0..BACKLOG_BATCHES / 8 {
                        producer.send(A, Kind::Batch, HOUR * 3 / 4);
                    }
                });
            }
        });
    }

    /// The requests go to `at`, and `loading` claims the journal of `a`. Returns whether the first
    /// was decided before the end of the load.
    fn change_during_load(&mut self, at: Side, loading: Side, messages: [Index; 4]) -> bool {
        let [by_id, by_handle, by_key, rescheduled] = messages;
        self.group.await_journal(loading, A, |it| it["role"] == "loading" || it["role"] == "owner");
        assert_eq!(self.producer.cancel(at, By::Id, by_id), "never");
        let was_loading = self.group.journal(loading, A)["role"] == "loading";
        assert_eq!(self.producer.cancel(at, By::RecallHandle, by_handle), "never");
        assert_eq!(self.producer.reschedule(at, rescheduled, 2 * HOUR), "moved");
        let key = self.producer.messages[by_key].record.get("KEYS").rsplit(' ').next().unwrap();
        let found = self.group.api(at, "GET", &format!("timers?topic={TOPIC}&key={key}"), "");
        let unique_key = self.producer.messages[by_key].record.key();
        assert_eq!(found.json()["messages"][0]["uniqueKey"], unique_key);
        assert_eq!(self.producer.cancel(at, By::UniqueKey, by_key), "never");
        was_loading
    }

    fn is_loading(&self) -> bool {
        self.group.journal(B, A)["role"] == "loading"
    }

    /// Lists and counts at `b`, which has taken `pending` messages over. `last` are due after the
    /// backlog. Returns whether the responses have preceded the end of the load.
    fn list_during_load(&self, pending: u64, last: &[Index]) -> bool {
        let is_complete = |body: &Value| body["unanswered"].as_array().is_none_or(Vec::is_empty);
        let status = || Some(self.group.api(B, "GET", "status", "").json()).filter(is_complete);
        let status = poll_until(TIMEOUT, || "a complete status".into(), status);
        let counted = status["pending"].as_u64().unwrap();
        assert!((pending..=pending + MAX_EXCESS).contains(&counted), "{pending}: {status}");

        let path = format!("timers?topic={TOPIC}&from=50m");
        let list = || Some(self.group.api(B, "GET", &path, "").json()).filter(is_complete);
        let page = poll_until(TIMEOUT, || "a complete list".into(), list);
        assert_eq!(page["messages"].as_array().unwrap().len(), last.len(), "{page}");
        for index in last {
            let key = self.producer.messages[*index].record.key();
            assert!(page.to_string().contains(key), "{key} in {page}");
        }
        let preview = self.group.api(B, "DELETE", &path, "").json();
        assert_eq!(preview["count"], last.len(), "{preview}");
        self.is_loading()
    }

    /// Returns the trailer of the export at `b`, and whether that has waited for the load.
    fn export_during_load(&self) -> (Value, bool) {
        let admin = self.group.members[B].endpoint.admin.to_string();
        let mut export = Command::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"));
        let export = export.args(["export", "--admin", &admin]).output().unwrap();
        let notes = String::from_utf8_lossy(&export.stderr);
        assert!(export.status.success(), "{notes}");
        let lines = String::from_utf8_lossy(&export.stdout);
        let trailer = serde_json::from_str(lines.lines().next_back().unwrap()).unwrap();
        (trailer, notes.contains("waiting"))
    }
}

#[test]
fn changes_are_decided_before_a_takeover_or_a_handback_has_loaded_everything() {
    let mut test = Test::pair();
    test.send_backlog();
    let delivered = test.hold();
    test.deliver(A, delivered);
    let mut during_takeover = false;
    let mut during_handback = false;
    // On a busy machine, this thread may sleep through a load.
    for _ in 0..5 {
        let [first, second] = [(); 2].map(|()| [(); 4].map(|()| test.hold()));
        let pending = test.group.api(A, "GET", "status", "").json()["pending"].as_u64().unwrap();
        test.group.await_journal(B, A, |it| it["copies"] == pending);

        test.group.lose(A);
        during_takeover |= test.change_during_load(B, B, first);
        assert_eq!(test.producer.cancel(B, By::Id, delivered), "delivered");
        test.group.await_owner(B, A);

        test.group.start(A);
        during_handback |= test.change_during_load(B, A, second);
        test.group.await_pair();
        test.group.await_journal(B, A, |it| it["copies"] == pending - 6);
        assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], pending - 6);
        if during_takeover && during_handback {
            return test.finish();
        }
        test.producer.disconnect();
    }
    panic!("decided during a takeover: {during_takeover}, during a handback: {during_handback}");
}

#[test]
fn counts_lists_and_exports_are_complete_during_a_load() {
    let mut test = Test::pair();
    test.send_backlog();
    let last = [(); 4].map(|()| test.hold());
    let pending = test.group.api(A, "GET", "status", "").json()["pending"].as_u64().unwrap();
    let mut has_listed = false;
    // On a busy machine, this thread may sleep through a load.
    for _ in 0..6 {
        test.group.await_journal(B, A, |it| it["role"] == "standby" && it["copies"] == pending);
        test.group.lose(A);
        test.group.await_journal(B, A, |it| it["role"] == "loading" || it["role"] == "owner");
        has_listed = has_listed || test.list_during_load(pending, &last);
        let (trailer, has_waited) = test.export_during_load();
        assert!(trailer.to_string().contains(&pending.to_string()), "{pending}: {trailer}");
        if has_listed && has_waited {
            return;
        }
        test.group.start(A);
        test.group.await_pair();
    }
    panic!("every load has ended before the requests");
}
