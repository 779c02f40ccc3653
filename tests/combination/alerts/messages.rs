//! Messages that are rejected, late or undecided.

use std::fs;
use std::process::Command;

use super::deployment::{Deployment, GROUP};
use super::{A, B, TOPICS};
use crate::accounts::Sender;
use crate::backend::Backend;
use crate::child_guard::{ChildGuard, now_ms};
use crate::client::{Client, Transaction};
use crate::clock::Clock;
use crate::cluster::scratch_dir;
use crate::fault::{Exchange, FaultRelay};
use crate::pair::interceptor::imports_messages;
use crate::ports::ReservedPorts;
use crate::producer::{record, send_request};
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, Fault, HOUR, Kind, Message, Property, Send};
use crate::wire::request::{ALL_SENDS, VIEW};
use crate::wire::response::{BUSY, FORBIDDEN, OK};
use crate::wire::{Packet, offset_of};

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn near_memory_is_full() {
    let mut test = Deployment::new();
    test.flag(A, "--near-memory=64KiB");
    let mut test = test.single();
    let is_rejected =
        |kind| test.send(A, TOPICS[0], kind, 110_000).is_some_and(|it| it.code == BUSY);
    test.hold_everywhere(HOUR);
    assert!((0..100).any(|_| is_rejected(Kind::Batch)));
    assert!((0..200).any(|_| is_rejected(Kind::Single)));
    test.expect("TimerProxyMemoryFull page memory-full");
    test.await_series(r#"rocketmq_timer_proxy_store_failed_sends_total{why="memory"} > 0"#);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn topic_nears_its_quota() {
    let mut test = Deployment::new();
    test.flag(A, format!("--max-pending={}=10", TOPICS[0]));
    let mut test = test.single();
    for _ in 0..9 {
        test.hold(A, TOPICS[0], Kind::Single, HOUR);
    }
    test.expect("TimerProxyTopicQuota ticket topic-quota");
    test.hold(A, TOPICS[0], Kind::Single, HOUR);
    let is_rejected = |it: Packet| it.code == BUSY && it.remark.contains("--max-pending");
    test.wait_until("a rejection", || {
        test.send(A, TOPICS[0], Kind::Single, HOUR).is_some_and(is_rejected)
    });
    test.expect("TimerProxyQuotaExceeded page quota-exceeded");
    test.command(A, &["quota", TOPICS[0], "100"]);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn orderly_consumer_has_retry_delays() {
    let mut test = Deployment::new();
    test.flag(A, "--retry-delays=pay=1h");
    let mut test = test.single();
    test.call(A, Packet::new(41, &[]).with_body(r#"{"consumerGroup":"pay"}"#));
    test.expect("TimerProxyRetryDelaysIgnored ticket retry-delays-ignored");
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn external_address_fits_no_store_host() {
    let (mut test, ports) = (Deployment::new(), ReservedPorts::new(6));
    test.settings[A].broker_ports = format!("{}-{}", ports.first + 3, ports.first + 5);
    test.flag(A, format!("--external-local-ports={}-{}", ports.first, ports.first + 2));
    test.flag(A, "--external-listen=127.0.0.1:0");
    test.flag(A, "--external-advertise=::1");
    let mut test = test.single();
    test.hold(A, TOPICS[0], Kind::Single, 1);
    test.expect_messages(0, 1);
    let fields = [
        ("consumerGroup", "pay"),
        ("topic", TOPICS[0]),
        ("queueId", "0"),
        ("queueOffset", "0"),
        ("maxMsgNums", "1"),
    ];
    let pull = Packet { language: Some("GO"), ..Packet::new(11, &fields) };
    let mut consumer = Client::connect(&ports.address(), Default::default()).unwrap();
    assert_eq!(consumer.call(pull, TIMEOUT).unwrap().code, OK);
    test.expect("TimerProxySendBackAddress ticket send-back-address");
}

fn delete_topics(test: &Deployment) {
    test.with_due_messages(|| {
        test.broker.configure(|it| it.creates_topics = false);
        TOPICS.iter().for_each(|topic| test.broker.delete_topic(topic));
    });
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn deleted_topics() {
    let mut test = Deployment::new().pair();
    delete_topics(&test);
    test.expect("TimerProxyMessagesRejected page messages-rejected");
    test.expect_explained_lateness();
    TOPICS.iter().for_each(|topic| test.broker.create_topic(topic));
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn restart_with_parked_messages() {
    const PARKED: &str = "TimerProxyMessagesParked ticket messages-parked";
    let mut test = Deployment::new();
    test.flag(A, "--park-after=1s");
    let mut test = test.single();
    delete_topics(&test);
    test.expect(PARKED);
    // With the default --park-after, and a Prometheus that remembers no alert.
    test.settings[A].flags.clear();
    test.start(A);
    test.monitor();
    test.expected.clear();
    test.expect(PARKED);
    TOPICS.iter().for_each(|topic| test.broker.create_topic(topic));
    test.command(A, &["redrive"]);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn slow_broker_has_a_backlog() {
    let mut test = Deployment::new().single();
    test.hold_everywhere(HOUR);
    // At most 1,024 messages are in flight, so these take over three minutes.
    test.broker.inject(ALL_SENDS, Fault::Slow(5_000));
    for _ in 0..400 {
        test.hold(A, TOPICS[0], Kind::Batch, 1_000);
    }
    test.expect("TimerProxyMessagesLate page messages-late");
    test.broker.heal();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn rate_limit_is_too_low() {
    let mut test = Deployment::new().single();
    test.hold_everywhere(HOUR);
    for topic in TOPICS {
        test.command(A, &["rate", topic, "1"]);
        for _ in 0..4 {
            test.hold(A, topic, Kind::Batch, 1_000);
        }
    }
    test.expect("TimerProxyRateLimited ticket rate-limited");
    for topic in TOPICS {
        test.command(A, &["rate", topic, "off"]);
    }
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn messages_expire_during_a_pause() {
    let mut test = Deployment::new();
    test.flag(A, format!("--expire-after={}=1s", TOPICS[0]));
    let mut test = test.single();
    test.command(A, &["pause", TOPICS[0], "--for=5s"]);
    test.hold(A, TOPICS[0], Kind::Single, 500);
    test.expect("TimerProxyMessagesExpired ticket messages-expired");
    fs::remove_dir_all(test.settings[A].data_dir.join("expired")).unwrap();
    test.expect_recovery();
    test.expect_messages(0, 0);
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn a_busy_pair_with_a_paused_topic_raises_nothing() {
    let mut test = Deployment::new().pair();
    test.command(A, &["pause", TOPICS[1]]);
    test.hold_everywhere(1_000);
    test.traffic_delay_ms = Some(1_000);
    test.expect_explained_lateness();
    test.expect_recovery();
}

/// Sends a half message to `a`, and returns its commit.
fn prepare(test: &Deployment) -> Packet {
    let response = test.hold(A, TOPICS[0], Kind::Half, HOUR);
    let key = test.broker.open_halves().pop().unwrap();
    let offset = offset_of(response.get("msgId")).to_string();
    let mut transaction = Transaction::new(GROUP, Sender::Publisher, Decision::Commit);
    transaction.report(&key, &offset, response.get("queueOffset"))
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn half_message_cannot_be_read() {
    let mut test = Deployment::new().single();
    let commit = prepare(&test);
    test.broker.inject(&[VIEW], Fault::Reject(BUSY));
    test.call(A, commit);
    test.expect("TimerProxyCommitsOpen page commits-open");
    test.broker.heal();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn commit_waits_a_day_for_a_peer() {
    let mut test = Deployment::new();
    let (mut clock, mut timeline) = Clock::install(&mut test.settings[A], 0);
    let offset_ms = timeline.now() - now_ms();
    clock.step(&mut timeline, -offset_ms);
    test.flag(A, format!("--peers={}", test.settings[B].admin));
    test.start(A);
    let mut commit = prepare(&test);
    commit.ext.insert("fromTransactionCheck".into(), "true".into());
    test.call(A, commit);
    test.monitor();
    test.expect("TimerProxyPeerUnreachable page peer-unreachable");
    clock.step(&mut timeline, 25 * HOUR);
    test.await_series("rocketmq_timer_proxy_transactions_set_aside > 0");
    test.flag(B, format!("--peers={}", test.settings[A].admin));
    test.start(B);
    test.expect("TimerProxyCommitsSetAside page commits-set-aside");
    test.expect_messages(0, 0);
    // `send` shares the real clock with `b`, where the message is not due yet.
    for entry in fs::read_dir(test.path(A, "data/undecided-commits")).unwrap() {
        let mut send = Command::new(crate::BINARY);
        send.args(["send", "--namesrv", &test.proxy(B).namesrv, "--from"]);
        let output = send.arg(entry.unwrap().path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    test.expect_recovery();
    test.expect_messages(1, 0);
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn interrupted_evacuation() {
    let mut test = Deployment::new().single();
    test.start(B);
    let target = test.proxies[B].take().unwrap();
    let relay = FaultRelay::spawn_http(Some(target.admin.clone()));
    relay.drop_requests(imports_messages);
    test.hold_everywhere(HOUR);
    // The command keeps retrying.
    let evacuate =
        [crate::BINARY, "evacuate", "--admin", &test.proxy(A).admin, "--to", &relay.address()];
    let _command = ChildGuard::spawn(&evacuate.map(String::from), &[], scratch_dir("evacuate"));
    test.expect("TimerProxyHandoffInDoubt page handoff-in-doubt");
    relay.set_hook(Exchange::pass);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn read_only_topics() {
    let mut test = Deployment::new().single();
    test.with_due_messages(|| {
        test.broker.configure(|it| it.permission = 4);
        test.broker.inject(ALL_SENDS, Fault::Reject(FORBIDDEN));
    });
    test.expect("TimerProxyMessagesRejected page topic-not-writable");
    test.expect_explained_lateness();
    test.broker.configure(|it| it.permission = 6);
    test.broker.heal();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn an_occurrence_expires_during_a_pause() {
    let mut test = Deployment::new();
    test.flag(A, format!("--expire-after={}=1s", TOPICS[0]));
    let mut test = test.single();
    test.command(A, &["pause", TOPICS[0], "--for=10s"]);
    let message = Message::Delayed(Property::StartDeliverTime, 3_000);
    let send = Send::new(Kind::Single, &[message]);
    let mut series = record(GROUP, TOPICS[0], &send, 0, message, now_ms());
    series.set("SCHEDULE_NAME", "monthly");
    series.set("SCHEDULE_MODE", "repeat");
    series.set("SCHEDULE_REPEAT", "30d");
    assert_eq!(test.call(A, send_request(GROUP, &send, &[series])).unwrap().code, OK);
    test.expect("TimerProxySeriesExpired ticket series-expired");
}
