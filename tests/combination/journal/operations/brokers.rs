//! Brokers and the name server are restarted, upgraded, drained, renamed, added and removed.

use rustix::process::Signal;

use super::claims::NOTHING_LOST;
use super::disks::offset;
use super::servers::{RELEASE_4, RELEASE_5, Servers, update_setting};
use super::{A, B, BROKER_A, BROKER_B, BROKER_C, Disk, Site};
use crate::child_guard::now_ms;
use crate::cluster::BrokerIndex;
use crate::journal::DEFAULT_LEASE;
use crate::journal::producer::{By, Promise};
use crate::scenario::HOUR;
use crate::wire::request::MAX_OFFSET;

pub(super) const SYNC_MASTER: &str = "brokerId=0\nbrokerRole=SYNC_MASTER\n";
const ASYNC_MASTER: &str = "brokerId=0\nbrokerRole=ASYNC_MASTER\n";
pub(super) const SLAVE: &str = "brokerId=1\nbrokerRole=SLAVE\n";

#[test]
#[ignore = "./tests/run.sh operations"]
fn the_servers_are_restarted() {
    let mut site = Site::start();
    site.event("cancels during a broker restart", |site| {
        let first = site.ledger.messages.len();
        let messages = [A, B].repeat(10).into_iter().map(|at| site.hold(at, BROKER_B, 20_000));
        let messages: Vec<_> = messages.collect();
        site.stop_broker(1);
        // One request, so that all of them are made before the due time.
        let ids: Vec<_> = messages.iter().map(|it| &*site.ledger.messages[*it].id).collect();
        site.group.api(A, "POST", "timers/cancel", &ids.join("\n"));
        let due_ms = site.ledger.messages[*messages.last().unwrap()].due.earliest();
        site.await_that("the due time", || now_ms() > due_ms);
        site.servers.start_brokers(&[1]);
        site.await_standbys();
        for index in messages {
            assert_eq!(site.ledger.cancel(B, By::Id, index), "never");
        }
        site.stop_traffic();
        site.promise_unconfirmed(first);
        site.start_traffic();
    });
    site.event("a proxy starts on an empty disk while a broker is down", |site| {
        let message = site.hold(A, BROKER_B, HOUR);
        site.stop_broker(1);
        site.stop(&[A, B], Disk::Empty);
        [A, B].into_iter().for_each(|side| site.group.start_unsettled(side));
        site.await_that("the recovery of the other queues", || {
            [A, B].into_iter().all(|side| site.queue(side, side, BROKER_A)["role"] == "owner")
        });
        let path = format!("timers/{}", site.ledger.messages[message].id);
        for at in [A, B] {
            let response = site.group.api(at, "DELETE", &path, "");
            assert_eq!(response.status, 503, "{response:?}");
            assert!(!site.status(at).to_string().contains(NOTHING_LOST), "{}", site.describe());
        }
        site.ledger.messages[message].promise = Promise::Open;
        site.servers.start_brokers(&[1]);
        site.await_standbys();
        assert_eq!(site.ledger.cancel(A, By::Id, message), "never");
    });
    site.event("the name server restarts, and a proxy with it, Empty", |site| {
        site.servers.kill_namesrv();
        site.await_traffic();
        site.stop(&[A], Disk::Empty);
        site.servers.start_namesrv();
        site.group.start_unsettled(A);
        (0..2).for_each(|node| site.servers.await_registration(node));
        site.await_standbys();
    });
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn the_cluster_is_upgraded() {
    let mut site = Site::start();
    site.event("rolling upgrade of the cluster from 4.9.7 to 5.3.3", |site| {
        site.servers.kill_namesrv();
        site.servers.options.release = RELEASE_5.into();
        site.servers.start_namesrv();
        (0..2).for_each(|node| site.servers.await_registration(node));
        for node in 0..2 {
            site.restart_broker(node, |site| {
                site.servers.brokers[node].options.release = RELEASE_5.into()
            });
            site.await_traffic();
        }
        site.restart_both(Disk::Empty);
    });
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_broker_is_renamed() {
    let mut site = Site::start();
    // The old queue stays for an hour, and the redirect with it.
    site.expected_conditions.push("journal-redirected");
    site.event("a broker returns under a new name", |site| {
        site.restart_broker(1, |site| site.servers.brokers[1].name = BROKER_C.to_owned());
        site.await_that("the queues of the old name", || {
            [A, B].into_iter().all(|side| site.queue(side, side, BROKER_B)["role"] == "owner")
        });
        site.quiesce();
        site.start_traffic();
        site.roll(Disk::Kept);
        site.roll(Disk::Empty);
    });
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn brokers_are_added_and_removed_with_disks() {
    add_and_remove(Disk::Kept);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn brokers_are_added_and_removed_without_disks() {
    add_and_remove(Disk::Empty);
}

fn add_and_remove(disk: Disk) {
    // The proxies must create their topics on each broker.
    let settings = "autoCreateTopicEnable=false\nautoCreateSubscriptionGroup=false";
    let mut site = Site::new(Servers::with_two_masters(settings));
    site.start_pair();
    let added = site.servers.add(BROKER_C, settings);
    site.event(&format!("add a broker, without automatic creation, {disk:?}"), |site| {
        site.servers.start_brokers(&[added]);
        site.await_standbys();
        site.hold_everywhere();
        site.roll(disk);
    });
    site.event(&format!("drain a broker, {disk:?}"), |site| {
        drain(site, added);
        site.roll(disk);
    });
    site.event(&format!("remove an empty broker, {disk:?}"), |site| {
        site.command(A, &["redirect", BROKER_C, BROKER_A, "--permanent"]);
        remove(site, added);
        site.restart_both(disk);
    });
    site.event(
        &format!("redirect --permanent from a live broker, and remove it, {disk:?}"),
        |site| {
            drain(site, 1);
            site.command(A, &["redirect", BROKER_B, BROKER_A, "--permanent"]);
            // The broker's open transactions must end before it stops.
            site.quiesce();
            site.start_traffic();
            remove(site, 1);
            site.restart_both(disk);
        },
    );
}

fn drain(site: &Site, id: BrokerIndex) {
    let node = &site.servers.brokers[id];
    update_setting(&node.address(), "brokerPermission=4");
    site.await_that("a drained route", || !site.servers.writable_brokers().contains(&node.name));
    site.await_traffic();
}

/// Stops a broker once `journal` no longer lists it.
fn remove(site: &mut Site, id: BrokerIndex) {
    let name = site.servers.brokers[id].name.clone();
    let rows = |site: &Site| site.queues(A).into_iter().filter(|it| it["broker"] == name);
    site.await_that("the rows to leave", || rows(site).count() == 0);
    site.servers.consumer.unsubscribe(&name);
    site.servers.stop_broker(id);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn synchronous_brokers_and_their_proxies_are_restarted() {
    let mut servers = Servers::new(RELEASE_4);
    let roles = ["brokerRole=SYNC_MASTER", "brokerId=1\nbrokerRole=SLAVE"];
    let nodes = [BROKER_A, BROKER_B].map(|name| roles.map(|role| servers.add(name, role)));
    servers.start_brokers(nodes.as_flattened());
    restart_replicated(servers, ["sync", "sync"], &nodes[0]);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_slave_replaces_its_lost_master() {
    let mut servers = Servers::new(RELEASE_4);
    let nodes =
        [BROKER_A, BROKER_B].map(|name| [SYNC_MASTER, SLAVE].map(|role| servers.add(name, role)));
    servers.start_brokers(nodes.as_flattened());
    let [master, slave] = nodes[0];
    let mut site = Site::with_lease(servers, DEFAULT_LEASE);
    site.start_pair();
    site.group.await_slaves();
    site.event("a master is lost, and its slave is promoted", |site| {
        let start_ms = now_ms();
        site.servers.brokers[master].kill();
        site.group.note_fault(start_ms);
        site.servers.stop_broker(slave);
        promote(site, master, slave);
        site.restart_both(Disk::Empty);
    });
}

/// Starts two stopped replicas in each other's roles, and waits until the proxies write again.
pub(super) fn promote(site: &mut Site, master: BrokerIndex, slave: BrokerIndex) {
    site.servers.brokers[slave].settings = site.servers.brokers[master].settings.clone();
    site.servers.start_brokers(&[slave]);
    // A new slave copies the promoted one.
    std::fs::remove_dir_all(&site.servers.brokers[master].store).unwrap();
    site.servers.brokers[master].settings = SLAVE.into();
    site.servers.start_brokers(&[master]);
    site.await_standbys();
    site.group.await_slaves();
    site.hold_everywhere();
}

/// The table in `docs/reference/brokers.md#asynchronous-masters`.
#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_on_asynchronous_masters_survives_each_single_fault() {
    let mut servers = Servers::new(RELEASE_4);
    let [master, slave] = [ASYNC_MASTER, SLAVE].map(|role| servers.add(BROKER_A, role));
    let other = servers.add(BROKER_B, ASYNC_MASTER);
    servers.start_brokers(&[master, slave, other]);
    let mut site = Site::with_lease(servers, DEFAULT_LEASE);
    site.start_pair();
    assert_eq!(site.queue(A, A, BROKER_A)["replication"], "none");
    for disk in [Disk::Kept, Disk::Empty] {
        site.event(&format!("a proxy crashes, {disk:?}"), |site| {
            match disk {
                Disk::Kept => site.group.crash(A),
                Disk::Empty => site.group.lose(A),
            }
            site.await_takeover(B, A);
            site.await_traffic();
            site.group.start_unsettled(A);
            site.await_standbys();
        });
    }
    site.event("a proxy freezes", |site| {
        let start_ms = now_ms();
        site.group.process(B).signal(Signal::STOP);
        site.await_takeover(A, B);
        site.group.process(B).signal(Signal::CONT);
        site.group.note_fault(start_ms);
        site.group.may_repeat_commits = true;
        site.await_standbys();
    });
    site.event("a master restarts", |site| {
        site.restart_broker(master, |_| {});
        site.hold_everywhere();
    });
    site.event("a slave is promoted without the last entries", |site| {
        lose_async_master(site, master, slave, true);
    });
    // The promotion has swapped the roles.
    site.event("a slave is promoted with all entries", |site| {
        lose_async_master(site, slave, master, false);
    });
    site.event("a slave is lost", |site| {
        site.servers.brokers[slave].kill();
        site.hold_everywhere();
    });
}

/// Promotes the slave of `broker-a` right after some holds and cancels, which it lacks if it lags.
fn lose_async_master(site: &mut Site, master: BrokerIndex, slave: BrokerIndex, lags: bool) {
    // The master may lose deliveries and half messages, which the ledger would miss.
    site.quiesce();
    let held = [A, B].map(|at| site.hold(at, BROKER_A, HOUR));
    let hold_and_cancel = |site: &mut Site| {
        site.hold_everywhere();
        for index in held {
            assert_eq!(site.ledger.cancel_eventually(A, By::Id, index), "never");
        }
    };
    if lags {
        await_slave(site, master, slave);
        site.servers.stop_broker(slave);
        hold_and_cancel(site);
        site.servers.brokers[master].kill();
    } else {
        hold_and_cancel(site);
        await_slave(site, master, slave);
        site.servers.brokers[master].kill();
        site.servers.stop_broker(slave);
    }
    promote(site, master, slave);
    site.await_standbys();
    site.await_true_status();
    // Only the journals remain, so they must have those holds and cancels.
    site.restart_both(Disk::Empty);
    site.start_traffic();
}

/// Waits until the slave has the next heartbeat of a journal, and so all that was stored before it.
pub(super) fn await_slave(site: &Site, master: BrokerIndex, slave: BrokerIndex) {
    let end = offset(site, master, MAX_OFFSET, A);
    site.await_that("the slave", || offset(site, slave, MAX_OFFSET, A) > end);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn dledger_brokers_and_their_proxies_are_restarted() {
    let mut servers = Servers::new(RELEASE_4);
    // A second group of three would be too much for a small machine.
    let nodes = [(BROKER_A, 3), (BROKER_B, 1)].map(|(name, size)| {
        let members = servers.dledger_settings(name, size);
        members.iter().map(|settings| servers.add(name, settings)).collect::<Vec<_>>()
    });
    servers.start_brokers(&nodes.concat());
    // A group of one has no replica.
    restart_replicated(servers, ["dledger", "none"], &nodes[0]);
}

fn restart_replicated(servers: Servers, [replication, of_b]: [&str; 2], replicas: &[BrokerIndex]) {
    // A change of leader takes seconds, so a short lease would cause takeovers.
    let mut site = Site::with_lease(servers, DEFAULT_LEASE);
    site.start_pair();
    let assert_replication = |site: &Site| {
        for side in [A, B] {
            assert_eq!(site.queue(side, side, BROKER_A)["replication"], replication);
            assert_eq!(site.queue(side, side, BROKER_B)["replication"], of_b);
        }
    };
    assert_replication(&site);
    site.event(&format!("rolling restarts of the proxies, {replication}"), |site| {
        site.roll(Disk::Kept);
        site.roll(Disk::Empty);
    });
    assert_replication(&site);
    site.event(&format!("rolling restart of a broker's replicas, {replication}"), |site| {
        for node in replicas.iter().rev() {
            site.restart_broker(*node, |_| {});
            site.hold_everywhere();
            site.group.await_slaves();
        }
        site.restart_both(Disk::Empty);
    });
    assert_replication(&site);
}
