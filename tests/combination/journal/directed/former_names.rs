//! The warning of messages under a former broker name lasts until they are recovered.

use super::{JOURNAL_A, Test};
use crate::child_guard::poll_until;
use crate::journal::{A, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, Setup};
use crate::wire::request::PULL;
use crate::wire::response::BUSY;

impl Test {
    #[track_caller]
    fn await_suggestion(&self, from: &str, to: &str) {
        let queue = self.await_problem(A, to, &format!("run `redirect {from} {to}`"));
        assert_eq!(queue["incomplete"], true);
    }

    fn is_not_found(&self) -> bool {
        let path = format!("timers?topic={TOPIC}&key=none");
        self.group.api(A, "DELETE", &path, "").status == 404
    }
}

#[test]
fn each_former_name_is_reported_until_it_is_recovered() {
    let mut test = Test::single();
    test.hold();
    test.lose_disk_and_rename("broker-c");
    test.hold();
    test.lose_disk_and_rename("broker-d");
    test.redirect("broker-a", "broker-d");
    test.await_queue(A, "broker-a", |it| it["role"] == "owner" && it["messages"] == 1);

    test.group.stop(A);
    test.group.start(A);
    test.await_suggestion("broker-c", "broker-d");
    test.replace_machine();
    test.await_suggestion("broker-c", "broker-d");
    test.redirect("broker-c", "broker-d");
    test.await_problem(A, "broker-c", "may be a clone");
    test.force_takeover();
    test.await_messages(A, "broker-c", 1);
    test.await_messages(A, "broker-a", 1);
    test.await_messages(A, "broker-d", 0);
}

#[test]
fn the_warning_survives_a_second_lost_disk_behind_a_foreign_message() {
    let mut test = Test::new(Setup::default());
    test.broker.append(JOURNAL_A, |_| b"foreign".to_vec());
    test.start_owner();
    test.hold();
    test.lose_disk_and_rename("broker-c");
    test.replace_machine();
    test.await_suggestion("broker-a", "broker-c");
}

#[test]
fn a_topic_that_cannot_be_searched_is_incomplete_until_its_names_are_recorded() {
    let mut test = Test::single();
    test.hold();
    test.lose_disk_and_rename("broker-c");
    let restart_without_reads = |test: &mut Test| {
        test.group.stop(A);
        test.broker.inject(&[PULL], Fault::Reject(BUSY));
        test.group.start(A);
        let queue = test.await_problem(A, "broker-c", "injected fault");
        test.broker.heal();
        queue["incomplete"] == true
    };
    assert!(restart_without_reads(&mut test));

    test.redirect("broker-a", "broker-c");
    test.await_problem(A, "broker-a", "may be a clone");
    test.force_takeover();
    test.await_messages(A, "broker-a", 1);
    test.await_messages(A, "broker-c", 0);
    // The next entry ends the search, and the ownership file follows it.
    let is_search_over = || {
        let files = std::fs::read_dir(test.group.data_dir(A).join("journal/owned")).ok()?;
        let mut texts = files.map(|file| std::fs::read_to_string(file?.path()));
        texts.all(|text| text.is_ok_and(|it| !it.contains("hasUnrecordedNames"))).then_some(())
    };
    poll_until(TIMEOUT, || "the end of the search".into(), is_search_over);
    assert!(!restart_without_reads(&mut test));
}

#[test]
fn a_name_that_returns_does_not_hide_the_one_in_between() {
    let mut test = Test::single();
    test.lose_disk_and_rename("broker-c");
    test.hold();
    test.lose_disk_and_rename("broker-a");
    test.await_suggestion("broker-c", "broker-a");
}

#[test]
fn cancels_are_incomplete_until_a_former_name_is_given_up() {
    let mut test = Test::single();
    test.hold();
    test.lose_disk_and_rename("broker-c");
    test.await_suggestion("broker-a", "broker-c");
    assert!(!test.is_not_found());
    test.force_takeover();
    poll_until(TIMEOUT, || "status 404".into(), || test.is_not_found().then_some(()));
    test.await_suggestion("broker-a", "broker-c");
}
