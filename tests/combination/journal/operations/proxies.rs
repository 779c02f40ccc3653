//! Proxies are restarted, upgraded and frozen.

use rustix::process::Signal;

use super::servers::Servers;
use super::{A, B, BROKER_A, BROKER_B, DISKS, Disk, Site};
use crate::accounts::Sender;
use crate::child_guard::now_ms;
use crate::journal::GROUP;
use crate::journal::producer::{By, Index};
use crate::producer::send_request;
use crate::releases;
use crate::scenario::{HOUR, Kind, Send};

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_is_restarted() {
    let mut site = Site::start();
    for (disk, memory) in DISKS.into_iter().zip(["32MiB", "16MiB"]) {
        site.event(&format!("rolling restart, {disk:?}"), |site| site.roll(disk));
        site.event(&format!("rolling restart with changed flags, {disk:?}"), |site| {
            for side in [A, B] {
                site.group.set_flag(side, "--near-memory", memory);
                site.group.set_flag(side, "--journal-rate", memory);
            }
            site.roll(disk);
        });
        site.event(&format!("all proxies stop at once, {disk:?}"), |site| site.restart_both(disk));
    }
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_is_upgraded_on_its_disks() {
    upgrade(Disk::Kept);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_is_upgraded_on_empty_disks() {
    upgrade(Disk::Empty);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_without_journals_gets_them_at_its_upgrade() {
    let mut site = Site::new(Servers::with_two_masters(""));
    let current = site.group.members[A].settings.binary.clone();
    for member in &mut site.group.members {
        member.settings.binary = releases::last_binary();
        // The checks of a site need its names.
        member.settings.flags.retain(|it| it.starts_with("--peers") || it.starts_with("--name"));
        member.settings.has_default_journal = true;
    }
    site.group.start_both();
    site.event("rolling upgrade of a pair with only --peers", |site| {
        for side in [B, A] {
            site.stop(&[side], Disk::Kept);
            site.group.members[side].settings.binary = current.clone();
            site.group.start_unsettled(side);
            site.await_that("a ready proxy", || site.is_ready(side));
            site.await_traffic();
        }
    });
    site.event("both disks are lost after that upgrade", |site| site.restart_both(Disk::Empty));
}

fn upgrade(disk: Disk) {
    let mut site = Site::new(Servers::with_two_masters(""));
    let current = site.group.members[A].settings.binary.clone();
    for member in &mut site.group.members {
        member.settings.binary = releases::last_binary();
    }
    site.start_pair();
    site.event(&format!("rolling upgrade, {disk:?}"), |site| {
        for side in [B, A] {
            site.stop(&[side], disk);
            site.group.members[side].settings.binary = current.clone();
            site.group.start_unsettled(side);
            site.await_standbys();
            site.await_traffic();
        }
    });
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_proxy_is_frozen() {
    let mut site = Site::start();
    site.event("a frozen proxy resumes with sends in its socket", |site| {
        site.ledger.connect_all(A);
        let start_ms = now_ms();
        site.group.process(A).signal(Signal::STOP);
        let brokers = [BROKER_A, BROKER_B].into_iter().cycle();
        let retries: Vec<_> = brokers.take(10).map(|it| send_and_retry(site, it)).collect();
        site.await_takeover(B, A);
        for index in retries {
            // A cancel by key would wait in the socket too, and find the first attempt there.
            assert_eq!(site.ledger.cancel_eventually(B, By::Id, index), "never");
        }
        site.group.process(A).signal(Signal::CONT);
        site.group.note_fault(start_ms);
        site.group.may_repeat_commits = true;
        site.await_standbys();
    });
    site.event("a frozen proxy is replaced, Empty", |site| {
        let start_ms = now_ms();
        site.group.process(B).signal(Signal::STOP);
        site.await_takeover(A, B);
        site.group.lose(B);
        site.group.note_fault(start_ms);
        site.group.start_unsettled(B);
        site.await_standbys();
    });
}

/// Writes a send to the frozen `a`, and holds its retry at `b`.
fn send_and_retry(site: &mut Site, broker: &str) -> Index {
    let retry = site.hold(B, broker, HOUR);
    let mut record = site.ledger.messages[retry].record.clone();
    // The producer has waited this long for a response.
    record.born_ms -= 3_000;
    let request = send_request(GROUP, &Send::new(Kind::Single, &[]), &[record]);
    site.ledger.connect(A).unwrap().write(&Sender::Publisher.sign(request));
    retry
}
