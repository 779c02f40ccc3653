//! A journal without an owner matters only if it has messages.

use serde_json::Value;

use super::Test;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B};
use crate::runner::TIMEOUT;
use crate::wire::response::OK;

#[test]
fn only_a_stopped_proxy_with_messages_is_reported_by_its_neighbors() {
    let mut test = Test::timed();
    for (name, has_messages) in [("emptied", false), ("b", true)] {
        test.group.set_flag(B, "--name", name);
        test.group.start(B);
        test.producer.disconnect();
        let held = test.send(B, OK);
        if !has_messages {
            assert_eq!(test.producer.cancel(B, By::Id, held), "never");
        }
        test.group.stop(B);
        std::fs::remove_dir_all(test.group.data_dir(B)).unwrap();
    }
    test.start_owner();
    // One check reports all journals at once.
    test.group.await_problem(A, B, "it has no owner");
    assert_eq!(test.group.queues_of(A, "emptied"), Vec::<Value>::new());
}

#[test]
fn the_empty_journal_of_a_peer_leaves_the_roster_with_it() {
    let mut test = Test::timed();
    test.group.configure_pair();
    [A, B].into_iter().for_each(|side| test.group.remove_flag(side, "--standby-for"));
    test.group.start_both();
    let listing = |test: &Test| {
        test.group.api(A, "GET", "overrides", "").json()["roster"]["b"]["broker-a"].clone()
    };
    let describe = || "a change of the roster".to_owned();
    poll_until(TIMEOUT, describe, || (listing(&test)["owner"] == "b").then_some(()));
    test.group.stop(B);
    let has_left = || {
        assert_eq!(test.group.queues_of(A, "b"), Vec::<Value>::new());
        listing(&test)["owner"].is_null().then_some(())
    };
    poll_until(TIMEOUT, describe, has_left);
    assert!(!test.status(A).contains("journal-orphaned"));

    test.group.start(B);
    test.send(B, OK);
    poll_until(TIMEOUT, describe, || (listing(&test)["owner"] == "b").then_some(()));
}
