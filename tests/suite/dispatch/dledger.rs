//! Responses that are specific to DLedger brokers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;

use super::harness::{Harness, lane_config};
use super::{past, send};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, ack_sends};

/// A leader already has the message in its log when it reports a quorum timeout or lost leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_timeout_counts_as_possible_duplicate() {
    for (code, remark, duplicates) in [
        (1, "[PC_SYNCHRONIZED]broker busy, start flow control for a while", 2),
        (2, "[PC_SYNCHRONIZED]broker busy, start flow control for a while", 2),
        (1, "UNKNOWN_ERROR", 2),
        (2, "[OVERLOAD]system busy, start flow control for a while", 0),
    ] {
        let attempts = AtomicUsize::new(0);
        let broker = ScriptedPeer::start(move |seen| match seen.code() {
            310 if attempts.fetch_add(1, Ordering::SeqCst) < 2 => {
                Act::Reply(Reply::code(code).remark(remark))
            }
            _ => ack_sends(seen),
        })
        .await;
        let harness = Harness::start(&[("a", broker.address())]).await;
        harness.make_due(
            (0..2).map(|queue| harness.store.hold(&send(queue, 0), "a", past())).collect(),
        );
        harness.store.until_completed(2).await;
        harness.make_due(vec![harness.store.hold(&send(0, 2), "a", past())]);
        harness.store.until_completed(3).await;
        assert_eq!(
            harness.metrics.dispatch_possible_duplicates.get(),
            duplicates,
            "{code} {remark}"
        );
        assert_eq!(harness.metrics.dispatch_failed_over.get(), 0);
        harness.assert_idle(3).await;
    }
}

/// DLedger brokers up to 4.7 reject all batches. This is detected once for all lanes, even if the
/// first plain send fails. Large messages count too, because the broker has never accepted a batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_rejection_is_detected_once_for_all_lanes() {
    let replies = [Reply::stored(0, 0), Reply::code(12), Reply::code(2), Reply::stored(0, 0)];
    for (first_reply, length) in replies.into_iter().zip([1, 1, 1, 100_000]) {
        let plain = AtomicUsize::new(0);
        let broker = ScriptedPeer::start(move |seen| match seen.code() {
            320 => Act::Reply(Reply::code(13).remark("the message is illegal, maybe msg body")),
            310 if plain.fetch_add(1, Ordering::SeqCst) == 0 => Act::Reply(first_reply.clone()),
            _ => ack_sends(seen),
        })
        .await;
        let name_server = ScriptedPeer::name_server("{}", "{}").await;
        let config = LaneConfig { batches_after: Some(Duration::ZERO), ..lane_config() };
        let clock = Arc::new(SystemClock::new());
        let harness = Harness::start_with(&[("a", broker.address())], &name_server, clock, config);
        let message = || send_v2("Orders", 0, "DELAY\u{1}3", "x".repeat(length));
        harness.make_due((0..8).map(|_| harness.store.hold(&message(), "a", past())).collect());
        harness.store.until_completed(8).await;
        let rejected = broker.requests_of(320).len();
        // Batches of 8, 4, 2 and 1, and once more if the plain send fails.
        assert!((1..=8).contains(&rejected), "{rejected}");
        let due = (0..200).map(|n| harness.store.hold(&send(n % 4, 0), "a", past()));
        harness.make_due(due.collect());
        harness.store.until_completed(208).await;
        assert_eq!(broker.requests_of(320).len(), rejected);
        harness.assert_idle(208).await;
    }
}
