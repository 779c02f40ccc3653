//! SIGTERM under load: a graceful shutdown loses nothing, duplicates nothing, acknowledges every
//! accepted send and finishes in time.

use std::time::Duration;

use rocketmq_timer_proxy::clock::Clock;

use crate::harness::{Rig, door_at, seed};
use crate::load::judged;
use crate::support::client::RawClient;

const STOPS: usize = 5;
/// The default `--grace`.
const GRACE: Duration = Duration::from_secs(10);
/// Messages that fall due in the same millisecond.
const STORM: usize = 1_500;
/// Long enough to send the whole burst before it is due.
const STORM_AHEAD_MS: i64 = 4_000;

#[tokio::test(flavor = "multi_thread")]
async fn an_orderly_stop_loses_nothing_and_repeats_nothing() {
    let mut rig = Rig::start(seed(), &[]).await;
    let load = rig.load();
    for _ in 0..STOPS {
        rig.random_pause(50..1_000).await;
        rig.stop(GRACE);
        rig.revive().await;
    }
    load.stop().await;
    rig.settle().await;
    // The ledger has recorded no kill, so it allows no duplicates.
    let verdict = rig.ledger.verdict();
    println!("{STOPS} shutdowns: {verdict}");
    verdict.assert_clean();
    assert_eq!(verdict.refused, 0, "{verdict}");
    assert_eq!(verdict.unanswered_came, 0, "delivered but not acknowledged: {verdict}");
    assert!(verdict.held > 500, "{verdict}");
    rig.assert_no_errors_logged();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_in_the_middle_of_a_storm_loses_nothing_and_repeats_nothing() {
    let mut rig = Rig::start(seed(), &[]).await;
    let mut client = RawClient::connect(door_at(&rig.proxy.namesrv).await).await;
    let due_ms = rig.ledger.clock.wall_ms() + STORM_AHEAD_MS;
    for _ in 0..STORM {
        let plan = rig.ledger.next_due_at(1, due_ms);
        client.send(plan.sent(), plan.number as i32).await;
    }
    for number in 0..STORM {
        let answer = client.answer(number as i32).await;
        rig.ledger.answered(number as u64, judged(&answer));
    }
    let begun = |code: i32| matches!(code, 10 | 310 | 320);
    rig.broker
        .until("the burst to start", |log| log.requests.iter().any(|seen| begun(seen.code())))
        .await;
    rig.stop(GRACE);
    let before = rig.ledger.verdict();
    assert!(
        before.arrivals > 0 && before.lost.len() > STORM / 4,
        "the shutdown must interrupt the burst: {before}"
    );

    rig.revive().await;
    rig.settle().await;
    let verdict = rig.ledger.verdict();
    println!("stopped after {} arrivals: {verdict}", before.arrivals);
    verdict.assert_clean();
    assert_eq!((verdict.held, verdict.arrivals), (STORM, STORM), "{verdict}");
    rig.assert_no_errors_logged();
}
