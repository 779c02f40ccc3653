//! Backups of a proxy are restored, and a broker's disk is full or busy.

use std::fs;
use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;

use super::servers::{RELEASE_4, Servers, administer, update_setting};
use super::{A, B, BROKER_A, BROKER_B, C, DISKS, Disk, Site};
use crate::cluster::BrokerIndex;
use crate::journal::producer::By;
use crate::journal::{GROUP, Side, copy_dir, journal_topic};
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Send};
use crate::wire::response::{OK, UNAVAILABLE};
use crate::wire::{Packet, Record, request};

const MIB: usize = 1 << 20;

#[test]
#[ignore = "./tests/run.sh operations"]
fn an_older_backup_is_restored() {
    let mut site = Site::start();
    for disk in DISKS {
        site.event(&format!("import an older export, {disk:?}"), |site| {
            let cancelled = site.hold(A, BROKER_A, HOUR);
            let file = site.group.members[A].settings.dir.join("export.jsonl");
            fs::write(&file, site.command(A, &["export"])).unwrap();
            assert_eq!(site.ledger.cancel(B, By::Id, cancelled), "never");
            site.await_traffic();
            site.restart_both(disk);
            // The ledger shows if it restores a message that is pending or completed.
            site.await_that("an import that meets no cancel in progress", || {
                let output = site.run(A, &["import", file.to_str().unwrap()]);
                let is_busy = output.text().contains("another request is changing");
                assert!(output.succeeded() || is_busy, "{}", output.text());
                output.succeeded()
            });
        });
    }
    // The copy issues ids again, and a change by such an id asks for the unique key.
    site.cancel_by = &[By::UniqueKey];
    site.event("start on an older copy of the data directory", |site| {
        let cancelled = site.hold(A, BROKER_A, HOUR);
        let copy = site.group.members[A].settings.dir.join("copy");
        site.stop(&[A], Disk::Kept);
        copy_dir(&site.group.data_dir(A), &copy);
        site.group.start_unsettled(A);
        site.await_standbys();
        assert_eq!(site.ledger.cancel(B, By::Id, cancelled), "never");
        site.hold_everywhere();
        site.await_traffic();
        site.stop(&[A], Disk::Empty);
        copy_dir(&copy, &site.group.data_dir(A));
        site.group.start_unsettled(A);
        site.await_standbys();
    });
}

const DISK_MIB: usize = 256;
const COMMIT_LOG_MIB: usize = 8;

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_broker_with_a_nearly_full_disk_deletes_entries() {
    let mut servers = Servers::new(RELEASE_4);
    let settings = format!(
        "mappedFileSizeCommitLog={}\nmaxHashSlotNum=10000\nmaxIndexNum=100000\n\
         cleanResourceInterval=2000",
        COMMIT_LOG_MIB * MIB
    );
    let full = servers.add(BROKER_A, &settings);
    servers.mount_disk(full, DISK_MIB);
    let other = servers.add(BROKER_B, "");
    servers.start_brokers(&[full, other]);
    let mut site = Site::new(servers);
    site.start_pair();
    for disk in DISKS {
        site.event(
            &format!("a former owner returns to a broker that is 87% full, {disk:?}"),
            |site| {
                // A smaller journal is written again even on a full disk.
                hold_megabytes(site, A, 2);
                site.stop(&[A], disk);
                site.await_takeover(B, A);
                delete_entries(site, full);
                site.await_that("the alert", || site.has_condition(B, "journal-entries-expired"));

                site.group.start_unsettled(A);
                let takeovers =
                    |site: &Site| site.group.logs().matches("journal taken over").count();
                let explains = || {
                    site.queue(A, A, BROKER_A)["problems"].to_string().contains("keeps the journal")
                };
                site.await_that("the reason why there is no handback", explains);
                site.await_that("the other handback", || {
                    site.queue(A, A, BROKER_B)["role"] == "owner"
                });
                let before = takeovers(site);
                // Several takeover timeouts, counted in the owner's entries.
                let end = offset(site, full, request::MAX_OFFSET, A) + 40;
                site.await_that("further entries", || {
                    assert_eq!(site.queue(B, A, BROKER_A)["role"], "owner", "{}", site.describe());
                    offset(site, full, request::MAX_OFFSET, A) >= end
                });
                assert_eq!(takeovers(site), before);

                fs::remove_file(site.servers.brokers[full].store.join("ballast")).unwrap();
                site.await_standbys();
            },
        );
    }
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn sends_leave_a_master_whose_disk_is_full() {
    let mut servers = Servers::new(RELEASE_4);
    let settings = format!(
        "mappedFileSizeCommitLog={}\nmaxHashSlotNum=10000\nmaxIndexNum=100000\n\
         cleanResourceInterval=1000",
        COMMIT_LOG_MIB * MIB
    );
    let full = servers.add(BROKER_A, &settings);
    servers.mount_disk(full, DISK_MIB);
    let other = servers.add(BROKER_B, "");
    servers.start_brokers(&[full, other]);
    let mut site = Site::new(servers);
    site.start_pair();
    let cancelled = site.hold(A, BROKER_B, HOUR);

    let store = site.servers.brokers[full].store.clone();
    let disk = rustix::fs::statvfs(&store).unwrap();
    let missing = disk.f_bfree * disk.f_frsize - (DISK_MIB * MIB * 7 / 100) as u64;
    let mut ballast = fs::File::create(store.join("ballast")).unwrap();
    io::copy(&mut io::repeat(1).take(missing), &mut ballast).unwrap();
    let is_refused =
        |at| site.queue(at, at, BROKER_A)["problems"].to_string().contains("with code 14");
    site.await_that("the refusals", || is_refused(A) && is_refused(B));
    assert_eq!(site.ledger.cancel(B, By::Id, cancelled), "never");
    // This proxy has written nothing to the broker.
    *site.group.flags(C) = vec!["--journal=false".to_owned()];
    site.group.start(C);
    let codes = |site: &mut Site, broker: &str| {
        site.ledger.broker = Some(broker.to_owned());
        [A, B, C].map(|at| {
            let index = site.ledger.send(at, Kind::Single, HOUR);
            site.ledger.messages[index].response.code
        })
    };
    assert_eq!(codes(&mut site, BROKER_A), [UNAVAILABLE; 3]);
    assert_eq!(codes(&mut site, BROKER_B), [OK; 3]);

    ballast.set_len(0).unwrap();
    let is_owner = |at| site.queue(at, at, BROKER_A)["role"] == "owner";
    site.await_that("the journals", || is_owner(A) && is_owner(B));
    assert_eq!(codes(&mut site, BROKER_A), [OK; 3]);
    assert!(site.servers.delivered().is_empty(), "no consumer sees a probe");
}

/// Holds messages of 128 KiB on `broker-a`.
fn hold_megabytes(site: &mut Site, at: Side, mib: usize) {
    let mut body = vec![0; MIB / 8];
    StdRng::seed_from_u64(crate::seed::seed()).fill_bytes(&mut body);
    site.ledger.body = Some(body);
    for _ in 0..mib * 8 {
        site.hold(at, BROKER_A, HOUR);
    }
    site.ledger.body = None;
}

/// The first offset or the end of a journal queue.
pub(super) fn offset(site: &Site, node: BrokerIndex, code: i32, of: Side) -> u64 {
    let request = Packet::new(code, &[("topic", &journal_topic(of)), ("queueId", "0")]);
    administer(&site.servers.brokers[node].address(), request).get("offset").parse().unwrap()
}

/// Waits until the broker has passed its current half messages. Each is then decided, or was written
/// again for a check-back. Otherwise it would be deleted with its file, which no proxy can notice.
fn await_check_backs(site: &Site, id: BrokerIndex) {
    const QUERY_CONSUMER_OFFSET: i32 = 14;
    let queue = [
        ("topic", "RMQ_SYS_TRANS_HALF_TOPIC"),
        ("queueId", "0"),
        ("consumerGroup", "CID_RMQ_SYS_TRANS"),
    ];
    let offset = |code| -> u64 {
        let response = administer(&site.servers.brokers[id].address(), Packet::new(code, &queue));
        response.get("offset").parse().unwrap()
    };
    let end = offset(request::MAX_OFFSET);
    site.await_that("the check-backs", || offset(QUERY_CONSUMER_OFFSET) >= end);
}

/// Makes the broker start another commit log file, and fills its disk until it has deleted the
/// entries so far. The disk stays 87% full.
fn delete_entries(site: &Site, id: BrokerIndex) {
    let (node, end) = (&site.servers.brokers[id], offset(site, id, request::MAX_OFFSET, A));
    let filler =
        Record { topic: "Filler".into(), body: vec![1; MIB / 2].into(), ..Record::default() };
    for _ in 0..COMMIT_LOG_MIB * 2 {
        let send = Send::new(Kind::Single, &[]);
        administer(&node.address(), send_request(GROUP, &send, std::slice::from_ref(&filler)));
    }
    await_check_backs(site, id);
    // The consumer must read the old file first.
    site.servers.delivered();
    let ballast = fs::File::create(node.store.join("ballast")).unwrap();
    let fill = || {
        let disk = rustix::fs::statvfs(&node.store).unwrap();
        let missing =
            (disk.f_bfree * disk.f_frsize).saturating_sub((DISK_MIB * MIB * 13 / 100) as u64);
        io::copy(&mut io::repeat(1).take(missing), &mut &ballast).unwrap();
    };
    // A broker deletes nothing in its first minute.
    site.await_that("the deletion", || {
        fill();
        offset(site, id, request::MIN_OFFSET, A) >= end
    });
    fill();
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_broker_is_busy_now_and_then() {
    const PENDING_MIB: usize = 12;
    let mut site = Site::new(Servers::with_two_masters(""));
    // The pass then takes longer than the time between two busy periods.
    site.group.set_flag(A, "--journal-rate", "1MiB");
    site.start_pair();
    site.event("a compaction on a broker that is busy one second in ten", |site| {
        hold_megabytes(site, A, PENDING_MIB);
        let compacted = || site.queue(A, A, BROKER_A)["compacted"].take();
        let (before, stored_before, is_over) =
            (compacted(), stored_bytes(site), AtomicBool::new(false));
        scope(|scope| {
            let (address, is_over) = (site.servers.brokers[0].address(), &is_over);
            let busy_periods = scope.spawn(move || reject_sends_now_and_then(&address, is_over));
            site.command(A, &["journal", "--compact", "a"]);
            site.await_that("the end of the pass", || {
                ![&before, &Value::Null].contains(&&compacted())
            });
            is_over.store(true, Ordering::Relaxed);
            assert!(busy_periods.join().unwrap() > 0);
        });
        assert!(site.group.process(A).log().contains("system busy"), "no append was rejected");
        let written = stored_bytes(site) - stored_before;
        assert!((PENDING_MIB * MIB..2 * PENDING_MIB * MIB).contains(&written), "{written} bytes");
        site.restart_both(Disk::Empty);
    });
}

/// The size of the commit log of `broker-a`.
fn stored_bytes(site: &Site) -> usize {
    let info =
        administer(&site.servers.brokers[0].address(), Packet::new(request::RUNTIME_INFO, &[]));
    let info: Value = serde_json::from_slice(&info.body).unwrap();
    info["table"]["commitLogMaxOffset"].as_str().unwrap().parse().unwrap()
}

/// Returns the number of busy periods. A broker whose transient pool is turned on at run time has
/// no buffers, so it rejects each send with code 2, as it does when the pool is exhausted.
fn reject_sends_now_and_then(address: &str, is_over: &AtomicBool) -> usize {
    let (deadline, mut periods) = (Instant::now() + TIMEOUT, 0);
    for second in 0.. {
        if is_over.load(Ordering::Relaxed) || Instant::now() > deadline {
            break;
        }
        let is_busy = second % 10 == 2;
        if is_busy {
            update_setting(address, "transientStorePoolEnable=true");
        }
        sleep(Duration::from_secs(1));
        if is_busy {
            update_setting(address, "transientStorePoolEnable=false");
            periods += 1;
        }
    }
    periods
}
