//! Proxies are added, removed, evacuated and moved to another cluster.

use std::fs;

use super::servers::{RELEASE_5, Servers};
use super::{A, B, BROKER_A, BROKER_B, C, DISKS, Disk, Site};
use crate::journal::{NAMES, Side};

const TAKEN_OVER: &str = "journal-taken-over";

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_group_is_scaled_on_its_disks() {
    scale(Disk::Kept);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_group_is_scaled_on_empty_disks() {
    scale(Disk::Empty);
}

fn scale(disk: Disk) {
    let mut site = Site::start();
    site.event(&format!("scale from two proxies to three, {disk:?}"), |site| {
        site.set_members(&[A, B, C]);
        site.group.start_unsettled(C);
        site.roll(disk);
    });
    site.event(&format!("scale from three proxies to two, {disk:?}"), |site| {
        site.set_members(&[A, B]);
        site.stop(&[C], Disk::Empty);
        site.roll(disk);
        site.restart_both(disk);
        await_adoption(site, C);
        site.await_that("the report of the adoption", || site.has_condition(A, TAKEN_OVER));
        site.expected_conditions.push(TAKEN_OVER);
        site.command(A, &["peers", "--remove", NAMES[C]]);
    });
    site.event(&format!("retire the journal of a removed proxy, {disk:?}"), |site| {
        retire(site, C);
        site.expected_conditions.retain(|code| *code != TAKEN_OVER);
        site.roll(disk);
        let is_in_use = |it: &serde_json::Value| it["journal"] == "c" && it["role"] != "retired";
        assert!(!site.queues(A).iter().any(is_in_use), "{}", site.describe());
    });
}

/// The running proxies that own a queue of the journal of `of`, once for each queue.
fn owners(site: &Site, of: Side) -> Vec<Side> {
    let queues = site.group.running().into_iter().flat_map(|at| [(at, BROKER_A), (at, BROKER_B)]);
    queues
        .filter(|(at, broker)| site.queue(*at, of, broker)["role"] == "owner")
        .map(|it| it.0)
        .collect()
}

fn await_adoption(site: &Site, of: Side) {
    site.await_that("an owner for both queues", || owners(site, of).len() == 2);
}

/// Retires the empty journal of a removed proxy at each proxy that owns one of its queues.
fn retire(site: &Site, of: Side) {
    let mut owners = owners(site, of);
    owners.dedup();
    assert!(!owners.is_empty(), "{}", site.describe());
    let outputs = owners.iter().map(|at| site.run(*at, &["journal", "--retire", NAMES[of]]));
    let outputs: Vec<_> = outputs.collect();
    // Only the last owner can complete it.
    assert!(outputs.last().unwrap().succeeded(), "{outputs:?}{}", site.describe());
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_proxy_is_evacuated() {
    let mut site = Site::new(Servers::with_two_masters(""));
    site.group.set_flag(A, "--lame-duck", "10s");
    site.start_pair();
    for disk in DISKS {
        site.event(&format!("evacuate and retire a proxy, and add it again, {disk:?}"), |site| {
            let completions =
                |site: &Site| site.group.logs().matches("evacuation complete").count();
            let before = completions(site);
            site.group.process(A).terminate();
            site.command(A, &["evacuate", "--to", &site.group.members[B].endpoint.admin]);
            site.await_exit(A, disk);
            assert!(completions(site) > before, "the log does not confirm the evacuation");
            await_adoption(site, A);
            site.await_that("an empty journal", || {
                [BROKER_A, BROKER_B].iter().all(|broker| site.queue(B, A, broker)["messages"] == 0)
            });
            retire(site, A);
            // The messages must be in the journal of the target.
            site.stop(&[B], disk);
            site.start_pair();
        });
    }
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_moves_to_another_cluster() {
    const NEW_NAMES: [(&str, &str); 2] = [(BROKER_A, "new-a"), (BROKER_B, "new-b")];
    let mut site = Site::start();
    site.event("move to a 5.3.3 cluster with other broker names", |site| {
        let mut servers = Servers::new(RELEASE_5);
        let nodes = NEW_NAMES.map(|(_, name)| servers.add(name, ""));
        servers.start_brokers(&nodes);
        // The open transactions of the old cluster must end there.
        site.quiesce();
        let files = [A, B].map(|side| {
            let file = site.group.members[side].settings.dir.join("export.jsonl");
            fs::write(&file, site.command(side, &["export"])).unwrap();
            file.display().to_string()
        });
        site.stop(&[A, B], Disk::Empty);
        servers.consumer.inherit(site.servers.delivered());
        site.servers = servers;
        for member in &mut site.group.members {
            member.settings.upstream = site.servers.namesrv.clone();
        }
        site.start_pair();
        site.start_traffic();
        for side in [A, B] {
            NEW_NAMES.iter().for_each(|(old, new)| _ = site.command(side, &["redirect", old, new]));
            site.command(side, &["import", &files[side]]);
        }
        NEW_NAMES.iter().for_each(|(old, _)| _ = site.command(A, &["redirect", old, "off"]));
        site.restart_both(Disk::Empty);
    });
}
