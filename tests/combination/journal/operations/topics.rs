//! The topic and the settings of running brokers change.

use std::collections::BTreeSet;

use super::servers::{administer, update_setting};
use super::{A, B, BROKER_A, BROKER_B, Disk, Site};
use crate::child_guard::now_ms;
use crate::journal::TOPIC;
use crate::scenario::{HOUR, Kind, QUEUES};
use crate::wire::response::ILLEGAL;
use crate::wire::{Packet, request};

const DELETE_TOPIC_IN_BROKER: i32 = 215;
const DELETE_TOPIC_IN_NAMESRV: i32 = 216;

#[test]
#[ignore = "./tests/run.sh operations"]
fn the_topic_and_a_setting_change() {
    let mut site = Site::start();
    site.event("a topic gets more queues, and then fewer", |site| {
        update_topic(site, QUEUES * 4, QUEUES * 4);
        site.await_traffic();
        let start_ms = now_ms();
        // The read queues stay, so that consumers get what the second queue has.
        update_topic(site, QUEUES, 1);
        site.roll(Disk::Empty);
        site.quiesce();
        update_topic(site, QUEUES, QUEUES);
        // A proxy keeps a route for up to 30 s.
        site.restart_both(Disk::Kept);
        expect_first_queue(site, start_ms);
        site.start_traffic();
    });
    site.event("maxMessageSize is lowered and raised at run time", |site| {
        site.ledger.body = Some(vec![7; 100_000]);
        site.hold(A, BROKER_A, HOUR);
        update_setting(&site.servers.brokers[0].address(), "maxMessageSize=65536");
        // The journal must split the large message for the new limit.
        let compacted = |site: &Site| site.queue(A, A, BROKER_A)["compacted"].take();
        let before = compacted(site);
        site.command(A, &["journal", "--compact", "a"]);
        site.await_that("a compaction", || compacted(site) != before);
        site.restart_both(Disk::Empty);
        let rejected = site.ledger.send(B, Kind::Single, HOUR);
        assert_eq!(site.ledger.messages[rejected].response.code, ILLEGAL);
        update_setting(&site.servers.brokers[0].address(), "maxMessageSize=4194304");
        site.hold(B, BROKER_A, HOUR);
        site.ledger.body = None;
    });
    site.event("a topic is deleted and created again", |site| {
        let messages =
            [(A, BROKER_A), (B, BROKER_B)].map(|(at, broker)| site.hold(at, broker, HOUR));
        // The deletion would take unread deliveries along.
        site.quiesce();
        site.servers.consumer.rewind_after(|| delete_topic(site));
        for index in messages {
            assert_eq!(site.ledger.reschedule(A, index, 1), "moved");
        }
        site.await_that("two late messages", || site.status(A)["late"] == 2);
        assert!(site.servers.route().is_empty(), "a delivery has created the topic again");
        site.stop(&[A], Disk::Empty);
        site.group.start_unsettled(A);
        site.await_that("readiness", || site.is_ready(A));
        update_topic(site, QUEUES, QUEUES);
        site.start_traffic();
        site.await_standbys();
    });
}

/// Messages of the second queue may have gone to the first one since `start_ms`.
fn expect_first_queue(site: &mut Site, start_ms: i64) {
    let delivered = site.servers.delivered();
    let moved = delivered.iter().filter(|it| it.stored_ms >= start_ms && it.queue == 0);
    let moved: BTreeSet<_> = moved.map(|it| it.key()).collect();
    for message in site.ledger.messages.iter_mut().filter(|it| moved.contains(it.record.key())) {
        message.record.queue = 0;
    }
}

/// As `mqadmin updateTopic`.
fn update_topic(site: &Site, read_queues: i32, write_queues: i32) {
    let [read_queues, write_queues] = [read_queues, write_queues].map(|it| it.to_string());
    let fields = [
        ("topic", TOPIC),
        ("defaultTopic", "TBW102"),
        ("readQueueNums", &read_queues),
        ("writeQueueNums", &write_queues),
        ("perm", "6"),
        ("topicFilterType", "SINGLE_TAG"),
        ("order", "false"),
    ];
    for node in &site.servers.brokers {
        administer(&node.address(), Packet::new(request::CREATE_TOPIC, &fields));
    }
    site.await_that("the route", || site.servers.writable_brokers() == [BROKER_A, BROKER_B]);
}

/// As `mqadmin deleteTopic`.
fn delete_topic(site: &Site) {
    for node in &site.servers.brokers {
        administer(&node.address(), Packet::new(DELETE_TOPIC_IN_BROKER, &[("topic", TOPIC)]));
    }
    administer(&site.servers.namesrv, Packet::new(DELETE_TOPIC_IN_NAMESRV, &[("topic", TOPIC)]));
}
