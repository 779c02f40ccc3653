//! SIGTERM under load: a graceful shutdown loses nothing, duplicates nothing, acknowledges every
//! accepted send and finishes in time.

use crate::harness::{Harness, broker_endpoint};
use crate::load::classify_response;
use crate::message_generator::TOPICS;
use crate::support::client::RawClient;
use crate::support::report::Violation;
use crate::support::seed::seed;

const SHUTDOWNS: usize = 5;
/// Messages that are overdue together, half of them in each topic.
const BURST_SIZE: usize = 3_000;

#[tokio::test(flavor = "multi_thread")]
async fn graceful_shutdown_causes_no_loss_or_duplicates() {
    let mut harness = Harness::start(seed(), &[]).await;
    let load = harness.start_load();
    for _ in 0..SHUTDOWNS {
        harness.random_pause(50..1_000).await;
        harness.stop();
        harness.restart().await;
    }
    harness.await_accepted(500, 0).await;
    load.stop().await;
    harness.await_all_delivered().await;
    // The ledger has recorded no kill, so it allows no duplicates.
    let verdict = harness.ledger.verdict();
    println!("{SHUTDOWNS} shutdowns: {verdict}");
    verdict.assert_clean();
    assert_eq!(verdict.rejected, 0, "{verdict}");
    assert_eq!(verdict.unacknowledged_delivered, 0, "delivered but not acknowledged: {verdict}");
    harness.assert_no_errors_logged();
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_during_a_burst_causes_no_loss_or_duplicates() {
    let mut harness = Harness::start(seed(), &[]).await;
    let mut client = RawClient::connect(broker_endpoint(&harness.proxy.namesrv).await).await;
    harness.pause_deliveries();
    for _ in 0..BURST_SIZE {
        let plan = harness.ledger.next_delayed_by(1, 1);
        client.send(plan.request(), plan.number as i32).await;
    }
    for number in 0..BURST_SIZE {
        let response = client.response(number as i32).await;
        harness.ledger.record_response(number as u64, classify_response(&response));
    }
    // Deliveries go on until all sessions have ended, and an open one takes as long as the burst.
    drop(client);
    harness.resume_deliveries(&TOPICS[..1]);
    let is_send = |code: i32| matches!(code, 10 | 310 | 320);
    harness
        .broker
        .until("the burst to start", |log| log.requests.iter().any(|seen| is_send(seen.code())))
        .await;
    harness.stop();
    let before = harness.ledger.verdict();
    assert!(
        before.arrivals > 0 && before.count(Violation::Lost) > BURST_SIZE * 5 / 8,
        "the shutdown must interrupt the burst: {before}"
    );

    harness.restart().await;
    harness.resume_deliveries(&TOPICS[1..]);
    harness.await_all_delivered().await;
    let verdict = harness.ledger.verdict();
    println!("stopped after {} arrivals: {verdict}", before.arrivals);
    verdict.assert_clean();
    assert_eq!((verdict.held, verdict.arrivals), (BURST_SIZE, BURST_SIZE), "{verdict}");
    harness.assert_no_errors_logged();
}
