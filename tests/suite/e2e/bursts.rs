//! Bursts: many messages with one due time, and the backlog after a broker outage.

use std::collections::{BTreeMap, BTreeSet};

use super::harness::{
    Proxy, RecordingBroker, START, TestClock, cluster_body, hold_all, namesrv_for, until,
};
use crate::support::client::{send_v1, send_v2};
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer};

const HOUR: i64 = 3_600_000;

fn sends(
    topics: usize,
    per_topic: usize,
    due: impl Fn(usize) -> i64,
) -> Vec<rocketmq_timer_proxy::remoting::command::Command> {
    let send = |n: usize| {
        let (topic, due) = (n % topics, due(n / topics));
        let properties = format!("TIMER_DELIVER_MS\u{1}{due}");
        send_v2(&format!("T{topic}"), 0, &properties, format!("{due}:{topic}:{}", n / topics))
    };
    (0..topics * per_topic).map(send).collect()
}

/// Topic and number of each message, in the order of arrival.
fn arrivals(bodies: &[String]) -> Vec<(usize, usize)> {
    let parse = |body: &String| {
        let mut parts = body.split(':').skip(1).map(|part| part.parse().unwrap());
        (parts.next().unwrap(), parts.next().unwrap())
    };
    bodies.iter().map(parse).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn burst_does_not_starve_another_topic() {
    const TOPICS: usize = 20;
    const PER_TOPIC: usize = 500;
    let clock = TestClock::new();
    let broker = RecordingBroker::start(&clock).await;
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let due = START + HOUR;
    hold_all(&mut client, sends(TOPICS, PER_TOPIC, |_| due)).await;
    // Accepted last, with the same due time as the burst.
    let properties = format!("TIMER_DELIVER_MS\u{1}{due}");
    let other = send_v2("other", 0, &properties, format!("{due}:{TOPICS}:0"));
    hold_all(&mut client, vec![other]).await;
    clock.set(due);
    proxy.delivered(TOPICS * PER_TOPIC + 1).await;
    let arrived = arrivals(&broker.bodies());
    assert_eq!(arrived.iter().collect::<BTreeSet<_>>().len(), TOPICS * PER_TOPIC + 1);
    let before = arrived.iter().position(|(topic, _)| *topic == TOPICS).unwrap();
    // Lanes are served round-robin, at most one window of messages at a time.
    assert!(before < TOPICS * 128, "{before} messages were delivered before it");
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivers_outage_backlog_along_with_newly_due_messages() {
    const TOPICS: usize = 10;
    const PER_TOPIC: usize = 200;
    let clock = TestClock::new();
    let broker = ScriptedPeer::start(|seen| {
        Act::Reply(match seen.ext("b").as_str() {
            "T3" => Reply::code(17).remark("topic[T3] not exist"),
            _ => Reply::stored(0, 0),
        })
    })
    .await;
    let relay = FaultRelay::start(broker.address()).await;
    let cluster = cluster_body(&[("broker-a", 0, &relay.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let mut proxy = Proxy::start(namesrv.address(), clock.clone()).await;
    proxy.ready().await;
    let mut client = proxy.client().await;
    // 90% are due during the one-hour outage, and the rest a minute after it.
    let step = HOUR / (PER_TOPIC as i64 * 9 / 10);
    let due = |n: usize| match n < PER_TOPIC * 9 / 10 {
        true => START + 60_000 + n as i64 * step,
        false => START + HOUR + 120_000 + n as i64,
    };
    hold_all(&mut client, sends(TOPICS, PER_TOPIC, due)).await;
    relay.set(Fault::Refuse).await;
    for minute in 1..=61 {
        clock.set(START + minute * 60_000);
    }
    let overdue = &proxy.metrics.dispatch_overdue;
    until("the backlog", || overdue.get() == (TOPICS * PER_TOPIC * 9 / 10) as i64).await;
    relay.set(Fault::Pass).await;
    clock.set(START + HOUR + 180_000);
    let deliverable = (TOPICS - 1) * PER_TOPIC;
    until("all topics except T3", || proxy.metrics.dispatch_delivered.get() == deliverable as u64)
        .await;
    assert_eq!(overdue.get(), PER_TOPIC as i64);
    let mut by_topic: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    let bodies: Vec<_> = broker.requests().iter().flat_map(|seen| seen.bodies()).collect();
    let bodies: Vec<_> =
        bodies.iter().map(|body| String::from_utf8(body.to_vec()).unwrap()).collect();
    for (topic, number) in arrivals(&bodies) {
        by_topic.entry(topic).or_default().push(number);
    }
    for (topic, numbers) in by_topic.into_iter().filter(|(topic, _)| *topic != 3) {
        assert_eq!(numbers.iter().collect::<BTreeSet<_>>().len(), PER_TOPIC, "topic {topic}");
        assert_eq!(numbers.len(), PER_TOPIC, "topic {topic} has duplicates");
    }
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_from_mixed_clients_needs_few_requests_and_keeps_its_order() {
    const MESSAGES: usize = 1_000;
    let clock = TestClock::new();
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let (dir, servers) = (tempfile::tempdir().unwrap().into(), vec![namesrv.address()]);
    let mut proxy =
        Proxy::with_settings(dir, servers, clock.clone(), |settings| settings.storm_batches = true)
            .await;
    proxy.ready().await;
    let send = |number: usize| {
        let resent = if number.is_multiple_of(3) { "BORN_TIMESTAMP\u{1}5\u{2}" } else { "" };
        let properties = format!("{resent}TIMER_DELIVER_MS\u{1}{}", START + HOUR);
        let (mut send, group) = match number % 2 {
            0 => (send_v1("T", 0, &properties, number.to_string()), "producerGroup"),
            _ => (send_v2("T", 0, &properties, number.to_string()), "a"),
        };
        send.header.ext.set(group.into(), format!("group-{}", number % 7).into());
        if number.is_multiple_of(5) {
            send.header.ext.set("AccessKey".into(), "unused".into());
            send.header.ext.set("Signature".into(), "unused".into());
        }
        send
    };
    hold_all(&mut proxy.client().await, (0..MESSAGES).map(send).collect()).await;
    broker.clear_requests();
    clock.set(START + HOUR);
    proxy.delivered(MESSAGES).await;
    let batches = broker.requests_of(320);
    let bodies: Vec<_> = batches.iter().flat_map(|batch| batch.bodies()).collect();
    assert_eq!(bodies, (0..MESSAGES).map(|number| number.to_string()).collect::<Vec<_>>());
    assert!(batches.len() <= 10, "{} requests", batches.len());
    proxy.stop().await;
}
