//! A replaced message leaves nothing in the journal, and still cannot be restored.

use super::sender::named;
use super::{NAME, Test};
use crate::child_guard::poll_until;
use crate::journal::{A, B, TOPIC, journal_topic};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind};
use crate::wire::response::OK;

impl Test {
    /// The bytes that a recovery of `A` reads after a compaction pass.
    fn compact(&self) -> u64 {
        assert_eq!(self.group.api(A, "POST", "journal/compact?name=a", "").status, 200);
        let is_compacted =
            || self.group.process(A).log().contains("journal compacted").then_some(());
        poll_until(TIMEOUT, || "a compaction".into(), is_compacted);
        self.group.journal(A, A)["replayBytes"].as_u64().unwrap()
    }
}

#[test]
fn a_recovery_reads_nothing_of_replaced_messages_whatever_their_due_times() {
    let mut test = Test::timed_pair();
    let heartbeat = |number: i64| named(NAME, "replace", HOUR * (1 + number % 3));
    let heartbeats: Vec<_> = (0..1_000).map(heartbeat).collect();
    for batch in heartbeats.chunks(100) {
        assert_eq!(test.sender.send(A, Kind::Batch, batch).code, OK);
    }
    // A cancel record has 86 bytes.
    let bytes = test.compact();
    assert!(bytes < 20_000, "{bytes}");
    test.group.lose(A);
    test.group.await_owner(B, A);
    test.finish(&[&heartbeats[999]]);
}

#[test]
fn an_import_skips_replaced_messages_however_their_successors_have_ended() {
    let mut test = Test::timed_pair();
    let names = ["pending", "delivered", "cancelled", "cancelled-by-id"];
    for name in names {
        test.accept(A, &named(name, "replace", 90 * HOUR));
    }
    let exported = test.group.members[A].endpoint.export(TOPIC);
    let later = names.map(|name| named(name, "replace", HOUR * i64::from(name != "delivered")));
    for message in &later {
        test.accept(A, message);
    }
    test.await_state(A, &later[1], "delivered");
    test.accept(A, &named("cancelled", "cancel", 0));
    test.expect_exit(A, &["cancel", later[3].key()], 0);
    test.compact();
    test.group.lose(B);
    test.group.lose(A);
    test.group.start_both();
    test.group.await_recovery();
    assert_eq!(test.group.members[B].endpoint.import(&exported), ["known"; 4]);
    test.finish(&[&later[0], &later[1]]);
}

#[test]
fn replaced_messages_have_a_history_of_their_own() {
    let mut test = Test::single(&[]);
    let old = test.apply(A, "replace");
    test.apply(A, "replace");
    test.group.stop(A);
    let entries = std::fs::read_dir(test.group.data_dir(A).join("history")).unwrap();
    assert_eq!(Vec::from_iter(entries.map(|it| it.unwrap().file_name())), ["replaced"]);
    test.start(A);
    assert_eq!(test.state(A, &old), "replaced");
}

#[test]
fn a_replace_outlasts_the_loss_of_its_tombstone_at_the_broker() {
    let mut test = Test::timed_pair();
    test.apply(A, "replace");
    let offset = test.broker.end_offset(&journal_topic(A));
    let newest = test.apply(A, "replace");
    test.broker.truncate(&journal_topic(A), offset);
    let is_refilled = || test.group.process(A).log().contains("journal compacted").then_some(());
    poll_until(TIMEOUT, || "a refill".into(), is_refilled);
    test.group.stop(A);
    test.group.await_owner(B, A);
    test.finish(&[&newest]);
}
