//! A standby keeps its copies across a restart.

use super::{JOURNAL_A, Test};
use crate::accounts::Account;
use crate::journal::producer::By;
use crate::journal::{A, B, Group};
use crate::model::INJECTED;
use crate::scenario::Fault;
use crate::wire::request::PULL;
use crate::wire::response::BUSY;

#[test]
fn a_restarted_standby_needs_only_the_entries_since_its_stop() {
    let mut test = Test::timed_pair();
    let [kept, cancelled] = [(); 2].map(|()| test.hold());
    let last_hold = test.broker.end_offset(JOURNAL_A) - 1;
    test.hold();
    test.group.await_journal(B, A, |it| it["copies"] == 3);
    // So that each knows which journal the other has.
    for side in [A, B] {
        assert_eq!(test.group.api(side, "GET", "status", "").json()["pending"], 3);
    }
    test.group.stop(B);
    test.group.await_owner(A, B);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.hold();

    test.group.lose(A);
    test.broker.expire(JOURNAL_A, last_hold + 1);
    test.group.start(B);
    let queue = test.group.await_journal(B, A, |it| it["role"] == "owner" && it["messages"] == 3);
    assert!(queue["incomplete"].is_null(), "{queue}");
    assert_eq!([kept, cancelled].map(|it| test.state(B, it)), ["pending", "cancelled"]);
    test.finish();
}

#[test]
fn an_account_without_peers_does_not_trust_the_copies_of_an_unencrypted_journal() {
    let mut test = Test::timed_pair();
    test.hold();
    test.group.await_journal(B, A, |it| it["copies"] == 1);
    test.group.stop(B);
    test.group.lose(A);
    test.group.use_account(B, Account::Proxy);
    test.group.remove_flag(B, "--peers");
    test.group.start(B);
    assert_eq!(test.group.await_problem(B, A, "are not encrypted")["copies"], 0);
}

#[test]
fn damaged_copies_are_read_from_the_queue_again() {
    for extension in ["sst", "blob"] {
        let mut test = Test::timed_pair();
        test.hold();
        test.group.await_journal(B, A, |it| it["copies"] == 1);
        test.group.stop(B);
        let mut damaged = 0;
        for table in std::fs::read_dir(test.group.data_dir(B).join("journal/copies")).unwrap() {
            for file in std::fs::read_dir(table.unwrap().path()).unwrap() {
                let path = file.unwrap().path();
                if path.extension().is_some_and(|it| it == extension) {
                    let mut bytes = std::fs::read(&path).unwrap();
                    bytes[100] ^= 1;
                    std::fs::write(path, bytes).unwrap();
                    damaged += 1;
                }
            }
        }
        assert!(damaged > 0, "{extension}");
        test.group.lose(A);
        test.group.start(B);
        test.group.await_journal(B, A, |it| it["role"] == "owner" && it["messages"] == 1);
        test.finish();
    }
}

#[test]
fn a_restart_does_not_lift_the_block_after_lost_entries() {
    let mut test = Test::timed();
    test.broker.configure(|it| it.role = "ASYNC_MASTER");
    test.group.start_pair();
    let cancelled = test.hold();
    let offset = test.broker.end_offset(JOURNAL_A);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.hold();
    test.hold();
    test.group.await_journal(B, A, |it| it["copies"] == 2);
    test.group.lose(A);
    test.broker.truncate(JOURNAL_A, offset);
    test.group.await_problem(B, A, "the broker has lost entries");
    for end in [Group::crash, Group::stop] {
        end(&mut test.group, B);
        test.group.start(B);
        test.group.await_problem(B, A, "the broker has lost entries");
    }
}

#[test]
fn a_new_standby_is_not_ready_while_only_its_peer_has_some_messages() {
    let mut test = Test::timed();
    test.group.has_small_segments = false;
    test.group.start_pair();
    test.producer.body = Some(vec![7; 400_000]);
    for _ in 0..4 {
        test.hold();
    }
    test.broker.configure(|it| it.disk_usage = 0.87);
    test.broker.expire(JOURNAL_A, test.broker.end_offset(JOURNAL_A) - 1);
    test.group.lose(B);
    test.group.start(B);
    test.group.await_owner(B, B);
    test.group.await_problem(B, A, "this standby lacks messages");
    assert!(test.group.waits_for_journal(B));
    test.broker.inject(&[PULL], Fault::Reject(BUSY));
    test.group.await_problem(B, A, INJECTED);
    assert!(test.group.waits_for_journal(B));
    test.broker.heal();

    test.broker.configure(|it| it.disk_usage = 0.5);
    test.group.await_journal(B, A, |it| it["copies"] == 4 && it["problems"][0].is_null());
    test.group.await_recovery();
    assert!(!test.group.waits_for_journal(B));
}
