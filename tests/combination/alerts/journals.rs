//! Faults of journals.

use std::fs;

use super::deployment::Deployment;
use super::prometheus::Files;
use super::{A, B, TOPICS};
use crate::child_guard::now_ms;
use crate::clock::Clock;
use crate::scenario::{Fault, HOUR, Kind};
use crate::wire::request::{ALL_SENDS, PULL};
use crate::wire::response::{BUSY, NO_SLAVE, OK};

const JOURNAL_A: &str = "RTP_JOURNAL_a";
const BLOCKED: &str = "TimerProxyJournalBlocked page journal-unavailable";

#[test]
#[ignore = "run by tests/run.sh alerts"]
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
#[ignore = "run by tests/run.sh alerts"]
fn topic_cannot_be_created() {
    let mut test = Deployment::new();
    test.start(A);
    test.hold_everywhere(HOUR);
    test.broker.configure(|it| it.creates_topics = false);
    test.configure_pair();
    test.start(A);
    test.start(B);
    test.monitor();
    test.traffic_delay_ms = Some(HOUR);
    test.expect(BLOCKED);
    test.expect_effect("journal-unprotected");
    test.broker.configure(|it| it.creates_topics = true);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn dead_slave() {
    let mut test = Deployment::new().pair();
    test.broker.configure(|it| it.stored_code = NO_SLAVE);
    test.traffic_delay_ms = Some(HOUR);
    test.expect("TimerProxyJournalNotReplicated ticket journal-slave-down");
    test.broker.configure(|it| it.stored_code = OK);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn asynchronous_broker() {
    let mut test = Deployment::new();
    test.broker.configure(|it| it.role = "ASYNC_MASTER");
    test.flag(A, "--accept-async-replication=false");
    let mut test = test.pair();
    test.expect("TimerProxyJournalNotReplicated ticket journal-not-replicated");
    test.broker.configure(|it| it.role = "SYNC_MASTER");
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn slow_reads() {
    let mut test = Deployment::new().pair();
    test.broker.inject(&[PULL], Fault::Slow(7_000));
    test.expect("TimerProxyJournalLag ticket journal-lag");
    test.broker.heal();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn foreign_entry() {
    let mut test = Deployment::new().pair();
    test.broker.append(JOURNAL_A, |_| b"written by another program".to_vec());
    test.expect("TimerProxyJournalInvalidEntries ticket journal-invalid-entries");
    test.command(A, &["journal", "--compact", "a"]);
    test.expect_recovery();
}

/// Starts a pair in which `a` is asked to compact its journal, and cannot.
fn block_compaction(test: Deployment) -> Deployment {
    test.broker.configure(|it| it.disk_usage = 0.82);
    let test = test.pair();
    // A small journal is compacted anyway.
    for _ in 0..40 {
        test.hold(A, TOPICS[0], Kind::Batch, HOUR);
    }
    test.command(A, &["journal", "--compact", "a"]);
    test
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn full_broker_deletes_entries() {
    let mut test = block_compaction(Deployment::new());
    test.broker.expire(JOURNAL_A, 20);
    test.expect("TimerProxyJournalUnprotected page journal-entries-expired");
    test.broker.configure(|it| it.disk_usage = 0.3);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn broker_disk_is_too_full_to_compact() {
    let mut test = block_compaction(Deployment::new());
    test.expect("TimerProxyJournalProblems ticket journal-compaction-paused");
    test.broker.configure(|it| it.disk_usage = 0.3);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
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
#[ignore = "run by tests/run.sh alerts"]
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
#[ignore = "run by tests/run.sh alerts"]
fn proxy_was_removed_with_its_messages() {
    let mut test = Deployment::new();
    test.enable_journal(B);
    test.start(B);
    test.hold_everywhere(HOUR);
    test.kill(B);
    test.enable_journal(A);
    test.flag(A, "--standby-for=a");
    let mut test = test.single();
    test.expect("TimerProxyJournalOrphaned ticket journal-orphaned");
    test.settings[A].flags.last_mut().unwrap().push_str(",b");
    test.start(A);
    test.expect_messages(3, 0);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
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

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn clocks_differ() {
    const SKEW_MS: i64 = 30_000;
    let mut test = Deployment::new();
    let (mut clock, mut timeline) = Clock::install(&mut test.settings[A], 0);
    let offset_ms = timeline.now() - now_ms();
    clock.step(&mut timeline, -offset_ms);
    let mut test = test.pair();
    clock.step(&mut timeline, -SKEW_MS);
    test.expect("TimerProxyJournalProblems ticket journal-clock-skew");
    clock.step(&mut timeline, SKEW_MS);
    test.expect_recovery();
}

/// Leaves `a` stopped, with messages in its journal and an empty directory.
fn lose_disk(batches: usize, delay_ms: i64) -> Deployment {
    let mut test = Deployment::new();
    test.enable_journal(A);
    test.start(A);
    for _ in 0..batches {
        test.hold(A, TOPICS[0], Kind::Batch, delay_ms);
    }
    test.kill(A);
    test.settings[A].data_dir = test.path(A, "empty");
    test
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn recovery_waits_for_a_long_lease() {
    let mut test = Deployment::new();
    test.enable_journal(A);
    test.flag(A, "--journal-lease=1m");
    test.start(A);
    test.await_owner(A);
    test.settings[A].data_dir = test.path(A, "empty");
    test.start(A);
    // The wait of 96 s must outlast the alert's period.
    test.monitor_with(&Files::shortened_by(12));
    test.expect("TimerProxyStarting ticket journal-starting");
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn recovery_exceeds_near_memory() {
    let mut test = lose_disk(30, 280_000);
    test.flag(A, "--near-memory=64KiB");
    let mut test = test.single();
    test.expect("TimerProxyMemoryFull page memory-full");
    test.expect_effect("journal-load-paused");
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn broker_is_renamed_before_a_recovery() {
    let test = lose_disk(1, HOUR);
    test.broker.rename_broker("broker-c");
    let mut test = test.single();
    test.expect("TimerProxyJournalBlocked page journal-not-recovered");
    test.command(A, &["redirect", "broker-a", "broker-c"]);
    test.expect_recovery();
}
