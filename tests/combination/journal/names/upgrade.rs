//! The names and series that the last release wrote keep their meaning, during and after a rolling
//! upgrade.

use super::sender::named;
use super::series::series;
use super::{NAME, Test, assert_response};
use crate::journal::{A, B, TOPIC};
use crate::releases;
use crate::scenario::{Decision, HOUR, Kind, Setup};
use crate::wire::response::OK;

#[test]
fn names_outlast_a_rolling_upgrade() {
    let mut test = Test::with_timed_journals(Setup::default());
    let current = test.group.members[A].settings.binary.clone();
    for member in &mut test.group.members {
        member.settings.binary = releases::last_binary();
    }
    test.group.start_pair();
    test.apply(A, "replace");
    let exported = test.group.members[A].endpoint.export(TOPIC);
    test.apply(A, "replace");
    let kept = named("kept", "replace", HOUR);
    test.accept(B, &kept);
    test.accept(B, &named("paid", "replace", HOUR));
    test.accept(B, &named("committed", "replace", HOUR));
    let half = test.prepare(named("committed", "replace", HOUR));

    test.group.stop(A);
    test.group.members[A].settings.binary.clone_from(&current);
    test.start(A);
    test.group.await_recovery();
    test.apply(A, "replace");
    test.apply(A, "replace");
    test.accept(A, &named("paid", "cancel", 0));
    test.end(&half, Decision::Commit);
    test.await_transactions();
    let [moved, ended] = ["moved", "ended"].map(|name| named(name, "replace", HOUR));
    for message in [&moved, &ended] {
        let path = format!("timers/{}", test.accept(A, message).get("msgId"));
        assert_eq!(test.group.api(A, "PATCH", &path, r#"{"due": "2h"}"#).status, 200);
    }
    test.accept(A, &named("ended", "cancel", 0));

    test.group.lose(A);
    test.group.await_owner(B, A);
    test.await_state(B, &moved, "pending");
    test.await_state(B, &ended, "cancelled");
    assert_eq!(test.lookup(B, NAME).iter().filter(|row| row["state"] == "pending").count(), 1);
    test.start(A);
    test.group.await_recovery();
    test.group.stop(B);
    test.group.members[B].settings.binary = current;
    test.start(B);
    test.group.await_recovery();
    assert_response(&test.accept(A, &named("kept", "keep", HOUR)), OK, "kept");
    test.apply(B, "cancel");
    assert_eq!(test.group.members[A].endpoint.import(&exported), ["known"]);
    test.finish(&[&kept, &moved, &half.0]);
}

#[test]
fn either_release_changes_the_names_of_the_other() {
    let mut test = Test::with_journals(Setup::default());
    test.group.members[B].settings.binary = releases::last_binary();
    test.group.start_pair();
    let mut expected = Vec::new();
    for (owner, at) in [(A, B), (B, A), (A, A), (B, B)] {
        let message = |name: &str, mode| named(&format!("{name}-{owner}-{at}"), mode, HOUR);
        let [replaced, kept, cancelled] =
            ["replaced", "kept", "cancelled"].map(|name| message(name, "replace"));
        for first in [&replaced, &kept, &cancelled] {
            test.accept(owner, first);
        }
        let replacement = message("replaced", "replace");
        test.accept(at, &replacement);
        assert_response(&test.accept(at, &message("kept", "keep")), OK, "kept");
        test.accept(at, &message("cancelled", "cancel"));
        let states = [&replaced, &kept, &cancelled].map(|it| test.state(at, it));
        assert_eq!(states, ["replaced", "pending", "cancelled"], "held at {owner}, sent to {at}");
        expected.extend([replacement, kept]);
    }
    for (relay, at) in [(A, B), (B, A)] {
        let name = format!("voided-{at}");
        test.accept(at, &named(&name, "replace", HOUR));
        let halves = [named(&name, "replace", HOUR)];
        let response = test.sender.send(relay, Kind::Half, &halves);
        assert_eq!(response.code, OK, "{response:?}");
        test.accept(at, &named(&name, "cancel", 0));
        test.sender.end(relay, &halves[0], &response, Decision::Commit);
    }
    test.await_transactions();
    test.finish(&Vec::from_iter(&expected));
}

#[test]
fn either_release_pauses_a_series_of_the_other() {
    let mut test = Test::with_journals(Setup::default());
    test.group.members[B].settings.binary = releases::last_binary();
    test.group.start_pair();
    for (owner, at, name) in [(A, B, "first"), (B, A, "second")] {
        test.accept(owner, &series(name, "1d"));
        for (verb, is_paused) in [("pause", true), ("resume", false)] {
            test.expect_exit(at, &[verb, TOPIC, "--name", name], 0);
            assert_eq!(test.lookup(owner, name)[0]["series"]["paused"].is_object(), is_paused);
        }
    }
    // The last release gets what it knows: the pause in force, and a PATCH in place of a POST.
    let path = format!("pauses?topic={TOPIC}");
    let long = test.group.api(B, "PUT", &path, r#"{"for": "2h"}"#).json();
    let short = test.group.api(A, "PUT", &path, r#"{"for": "5m"}"#).json();
    assert!(short["problems"].is_null() && short["pausedUntil"] == long["pausedUntil"], "{short}");
    let path = format!("timers/reschedule?topic={TOPIC}&name=second");
    let moved = test.group.api(A, "POST", &path, r#"{"due": "2h"}"#).json();
    assert!(moved["problems"].is_null() && moved["messages"][0]["outcome"] == "moved", "{moved}");
}
