//! Counts the requests of a burst in which every second body is compressed.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::dispatch::lane::LaneConfig;

use super::bodies;
use super::harness::{Harness, lane_config};
use crate::e2e::harness::{START, TestClock};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, ack_sends};

/// Four full waves.
const MESSAGES: usize = 1_024;

/// The broker responds only to the first `responses` messages.
async fn start_burst(threads: usize, late_ms: i64, responses: usize) -> (ScriptedPeer, Harness) {
    let broker =
        ScriptedPeer::start(move |seen| match bodies(std::slice::from_ref(seen)).first() {
            None => Act::Reply(Reply::body(format!("sendMessageThreadPoolNums={threads}\n"))),
            Some(number) if number.parse::<usize>().unwrap() < responses => ack_sends(seen),
            Some(_) => Act::Never,
        })
        .await;
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let config =
        LaneConfig { batches_after: Some(Duration::ZERO), window: (256, 256), ..lane_config() };
    let clock = Arc::new(TestClock::new());
    let harness = Harness::start_with(&[("a", broker.address())], &name_server, clock, config);
    let hold = |number: usize| {
        let mut send =
            send_v2("Orders", 0, &format!("KEYS\u{1}order-{number}"), number.to_string());
        send.header.ext.set("f".into(), (number % 2).to_string().into());
        harness.store.hold(&send, "a", START - late_ms)
    };
    harness.make_due((0..MESSAGES).map(hold).collect());
    (broker, harness)
}

fn numbers(broker: &ScriptedPeer) -> Vec<usize> {
    bodies(&broker.requests()).iter().map(|it| it.parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_wave_takes_two_requests_if_the_broker_has_several_threads() {
    let (broker, harness) = start_burst(4, 1_000, MESSAGES).await;
    harness.store.until_completed(MESSAGES).await;
    let sizes: Vec<_> = broker.requests_of(320).iter().map(|it| it.bodies().len()).collect();
    assert_eq!(sizes, [128; 8]);
    assert!(numbers(&broker).iter().enumerate().all(|(at, number)| at.abs_diff(*number) < 256));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_order_is_kept_within_a_second_and_for_a_broker_with_one_thread() {
    for (threads, late_ms) in [(4, 999), (1, 1_000)] {
        let (broker, harness) = start_burst(threads, late_ms, MESSAGES).await;
        harness.store.until_completed(MESSAGES).await;
        assert_eq!(numbers(&broker), Vec::from_iter(0..MESSAGES));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_wave_is_pipelined_if_the_broker_has_one_thread() {
    let (broker, _harness) = start_burst(1, 1_000, 32).await;
    broker.until_requests(320, 256).await;
    assert_eq!(numbers(&broker), Vec::from_iter(0..256));
}
