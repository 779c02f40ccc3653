//! Responses that are specific to DLedger brokers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::dispatch::lane::Pace;

use super::harness::{Rig, pace};
use super::{past, send};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, stores};

/// A leader already has the message in its log when it reports a quorum timeout or lost leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_no_quorum_confirmed_in_time_may_be_there_twice() {
    for (code, remark, duplicates) in [
        (1, "[PC_SYNCHRONIZED]broker busy, start flow control for a while", 2),
        (2, "[PC_SYNCHRONIZED]broker busy, start flow control for a while", 2),
        (1, "UNKNOWN_ERROR", 2),
        (2, "[OVERLOAD]system busy, start flow control for a while", 0),
    ] {
        let tries = AtomicUsize::new(0);
        let broker = ScriptedPeer::start(move |seen| match seen.code() {
            310 if tries.fetch_add(1, Ordering::SeqCst) < 2 => {
                Act::Reply(Reply::code(code).remark(remark))
            }
            _ => stores(seen),
        })
        .await;
        let rig = Rig::start(&[("a", broker.address())]).await;
        rig.fall_due((0..2).map(|queue| rig.shelf.hold(&send(queue, 0), "a", past())).collect());
        rig.shelf.until_completed(2).await;
        rig.fall_due(vec![rig.shelf.hold(&send(0, 2), "a", past())]);
        rig.shelf.until_completed(3).await;
        assert_eq!(rig.metrics.dispatch_possible_duplicates.get(), duplicates, "{code} {remark}");
        assert_eq!(rig.metrics.dispatch_failed_over.get(), 0);
        rig.assert_idle(3);
    }
}

/// DLedger brokers up to 4.7 reject all batches. This is detected once for all lanes, even if the
/// first plain send fails. Large messages count too, because the broker has never accepted a batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_refuses_every_batch_is_remembered() {
    let answers = [Reply::stored(0, 0), Reply::code(12), Reply::code(2), Reply::stored(0, 0)];
    for (first_answer, length) in answers.into_iter().zip([1, 1, 1, 100_000]) {
        let plain = AtomicUsize::new(0);
        let broker = ScriptedPeer::start(move |seen| match seen.code() {
            320 => Act::Reply(Reply::code(13).remark("the message is illegal, maybe msg body")),
            310 if plain.fetch_add(1, Ordering::SeqCst) == 0 => Act::Reply(first_answer.clone()),
            _ => stores(seen),
        })
        .await;
        let name_server = ScriptedPeer::name_server("{}", "{}").await;
        let pace = Pace { batches_after: Some(Duration::ZERO), ..pace() };
        let clock = Arc::new(SystemClock::new());
        let rig = Rig::start_with(&[("a", broker.address())], &name_server, clock, pace);
        let message = || send_v2("Orders", 0, "DELAY\u{1}3", "x".repeat(length));
        rig.fall_due((0..8).map(|_| rig.shelf.hold(&message(), "a", past())).collect());
        rig.shelf.until_completed(8).await;
        let refused = broker.requests_of(320).len();
        assert!((1..=4).contains(&refused), "{refused}");
        let due = (0..200).map(|n| rig.shelf.hold(&send(n % 4, 0), "a", past()));
        rig.fall_due(due.collect());
        rig.shelf.until_completed(208).await;
        assert_eq!(broker.requests_of(320).len(), refused);
        rig.assert_idle(208);
    }
}
