//! The slave of a synchronous master freezes, is stopped, and is promoted while it is behind.

use std::time::Instant;

use super::brokers::{SLAVE, SYNC_MASTER, await_slave, promote};
use super::servers::{RELEASE_4, RELEASE_5, Servers};
use super::{A, B, BROKER_A, Disk, Site};
use crate::journal::DEFAULT_LEASE;
use crate::journal::names::sender::{NamedSender, named};
use crate::journal::producer::{By, Index};
use crate::scenario::{Decision, HOUR, Kind};
use crate::wire::response::OK;

#[test]
#[ignore = "./tests/run.sh operations"]
fn an_outage_of_a_4_x_slave_fails_no_request() {
    run(RELEASE_4, "");
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn an_outage_of_a_5_x_slave_fails_no_request() {
    run(RELEASE_5, "totalReplicas=2\ninSyncReplicas=2\n");
}

fn run(release: &str, replicas: &str) {
    let mut servers = Servers::new(release);
    let [master, slave] =
        [SYNC_MASTER, SLAVE].map(|role| servers.add(BROKER_A, &format!("{role}{replicas}")));
    servers.start_brokers(&[master, slave]);
    let mut site = Site::with_lease(servers, DEFAULT_LEASE);
    site.start_pair();
    site.group.await_slaves();
    site.event("a slave freezes", |site| {
        let half = begin_transaction(site);
        site.servers.brokers[slave].signal("STOP");
        make_each_request(site, half);
        await_report(site);
        site.servers.brokers[slave].signal("CONT");
        site.group.await_slaves();
    });
    site.event("a stopped slave is promoted without the last entries", |site| {
        // The master would lose deliveries and half messages, which the ledger would miss.
        site.quiesce();
        let half = begin_transaction(site);
        await_slave(site, master, slave);
        site.servers.stop_broker(slave);
        make_each_request(site, half);
        await_report(site);
        site.roll(Disk::Kept);
        site.servers.brokers[master].kill();
        promote(site, master, slave);
        site.await_true_status();
        // Only the journals remain, so they must have those requests.
        site.restart_both(Disk::Empty);
        site.start_traffic();
    });
}

/// Without its slave, the broker itself fails a half message.
fn begin_transaction(site: &mut Site) -> Index {
    site.ledger.broker = Some(BROKER_A.to_owned());
    site.ledger.disconnect();
    let half = site.ledger.send(A, Kind::Half, HOUR);
    assert_eq!(site.ledger.messages[half].response.code, OK);
    half
}

/// Makes each request once, for `broker-a`.
fn make_each_request(site: &mut Site, half: Index) {
    let start = Instant::now();
    let ledger = &mut site.ledger;
    for (at, other) in [(A, B), (B, A)] {
        let mut hold = |kind| {
            let index = ledger.send(at, kind, HOUR);
            let response = &ledger.messages[index].response;
            assert_eq!(response.code, OK, "{response:?}");
            index
        };
        hold(Kind::Batch);
        let moved = hold(Kind::Single);
        let ways = [By::Id, By::UniqueKey, By::Key, By::RecallHandle];
        for (by, index) in ways.map(|by| (by, hold(Kind::Single))) {
            assert_eq!(ledger.cancel(other, by, index), "never", "{by:?}");
        }
        assert_eq!(ledger.reschedule(other, moved, 2 * HOUR), "moved");
    }
    ledger.end(Some(A), half, Decision::Commit);
    let mut sender = NamedSender::new(&site.group);
    sender.broker = Some(BROKER_A);
    for (at, mode) in [(A, "replace"), (B, "replace"), (A, "keep"), (A, "cancel")] {
        let response = sender.send(at, Kind::Single, &[named("order-4711", mode, HOUR)]);
        assert_eq!(response.code, OK, "{mode}: {response:?}");
    }
    eprintln!("the requests took {:.0?}", start.elapsed());
}

fn await_report(site: &Site) {
    let is_reported = |at| site.status(at).to_string().contains("journal-slave-down");
    site.await_that("the report of the slave", || [A, B].into_iter().all(is_reported));
}
