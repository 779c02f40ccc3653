//! Faults of journals.

use std::fs;

use super::deployment::Deployment;
use super::{A, B, TOPICS};
use crate::scenario::{Fault, HOUR, Kind};
use crate::wire::request::{ALL_SENDS, PULL};
use crate::wire::response::{BUSY, NO_SLAVE, OK};

const JOURNAL_A: &str = "RTP_JOURNAL_a";
const BLOCKED: &str = "TimerProxyJournalBlocked page journal-unavailable";

#[test]
#[ignore = "run by tests/alerts.sh"]
fn broker_rejects_appends() {
    let mut test = Deployment::new().pair();
    test.with_due_messages(|| test.broker.inject(ALL_SENDS, Fault::Reject(BUSY)));
    test.traffic_delay_ms = Some(10_000);
    test.expect(BLOCKED);
    test.expect_explained_lateness();
    test.broker.heal();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn topic_cannot_be_created() {
    let mut test = Deployment::new();
    test.broker.configure(|it| it.creates_topics = false);
    test.configure_pair();
    test.start(A);
    test.start(B);
    test.monitor();
    test.traffic_delay_ms = Some(HOUR);
    test.expect(BLOCKED);
    test.broker.configure(|it| it.creates_topics = true);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn dead_slave() {
    let mut test = Deployment::new().pair();
    test.broker.configure(|it| it.stored_code = NO_SLAVE);
    test.traffic_delay_ms = Some(HOUR);
    test.expect("TimerProxyJournalUnprotected page journal-slave-down");
    test.broker.configure(|it| it.stored_code = OK);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn asynchronous_broker() {
    let test = Deployment::new();
    test.broker.configure(|it| it.role = "ASYNC_MASTER");
    test.pair().expect("TimerProxyJournalNotReplicated ticket journal-not-replicated");
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn slow_reads() {
    let mut test = Deployment::new().pair();
    test.broker.inject(&[PULL], Fault::Slow(7_000));
    test.expect("TimerProxyJournalLag ticket journal-lag");
    test.broker.heal();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn foreign_entry() {
    let mut test = Deployment::new().pair();
    test.broker.append(JOURNAL_A, |_| b"written by another program".to_vec());
    test.expect("TimerProxyJournalInvalidEntries ticket journal-invalid-entries");
    test.command(A, &["journal", "--compact", "a"]);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn broker_disk_is_too_full_to_compact() {
    let test = Deployment::new();
    test.broker.configure(|it| it.disk_usage = 0.82);
    let mut test = test.pair();
    // A small journal is compacted anyway.
    for _ in 0..40 {
        test.hold(A, TOPICS[0], Kind::Batch, HOUR);
    }
    test.command(A, &["journal", "--compact", "a"]);
    test.expect("TimerProxyJournalProblems ticket journal-compaction-paused");
    test.broker.configure(|it| it.disk_usage = 0.3);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn standby_is_reconfigured() {
    let mut test = Deployment::new().pair();
    test.settings[B].flags.retain(|it| !it.starts_with("--standby-for"));
    test.start(B);
    test.expect_alerts(&["TimerProxyJournalNoStandby ticket"]);
    test.flag(B, "--standby-for=a");
    test.start(B);
    test.expect_recovery();
}

/// Two faults, so two pages.
#[test]
#[ignore = "run by tests/alerts.sh"]
fn owner_dies_and_its_standby_cannot_read_the_journal() {
    let mut test = Deployment::new().pair();
    test.hold_everywhere(HOUR);
    test.kill(A);
    let entry_of_version_2 = |offset: u64| [&b"RTPJ\0\x02"[..], &offset.to_be_bytes()].concat();
    test.broker.append(JOURNAL_A, entry_of_version_2);
    test.expect_alerts(&[
        "TimerProxyDown page",
        "TimerProxyJournalNoOwner page",
        "TimerProxyJournalProblems ticket journal-standby-blocked",
    ]);
    test.expect_status(&["ticket peer-unreachable", "ticket journal-standby-blocked"]);
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn proxy_was_removed_with_its_messages() {
    let mut test = Deployment::new();
    test.enable_journal(B);
    test.start(B);
    test.hold_everywhere(HOUR);
    test.kill(B);
    test.enable_journal(A);
    test.flag(A, "--standby-for=a");
    test.single().expect("TimerProxyJournalOrphaned ticket journal-orphaned");
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn entries_expire_and_the_lost_directory_returns() {
    let mut test = Deployment::new();
    test.enable_journal(A);
    test.start(A);
    test.hold_everywhere(HOUR);
    let offset = test.broker.end_offset(JOURNAL_A);
    test.hold_everywhere(HOUR);
    test.kill(A);
    test.broker.expire(JOURNAL_A, offset);
    test.settings[A].data_dir = test.path(A, "empty");
    let mut test = test.single();
    test.await_owner(A);
    test.expect("TimerProxyJournalLoss page journal-loss");
    test.command(A, &["journal", "--acknowledge-loss", "a"]);
    test.expect_recovery();

    test.settings[A].data_dir = test.path(A, "data");
    test.start(A);
    test.expect("TimerProxyJournalSetAside page journal-set-aside");
    fs::remove_dir_all(test.path(A, "data/journal/set-aside")).unwrap();
    test.expect_recovery();
}
