//! Kills the proxy with SIGKILL at random times under load.

use rand::RngExt;

use crate::harness::{Harness, kill_count};
use crate::support::seed::seed;

const KILLS: usize = 20;

/// Kills and restarts the proxy at random times, including during startup.
async fn kill_repeatedly(harness: &mut Harness, kills: usize) {
    let load = harness.start_load();
    let mut remaining = kills;
    while remaining > 0 {
        // One in five kills comes right after the proxy is ready.
        let pause = if harness.rng.random_ratio(1, 5) { 0..50 } else { 100..1_200 };
        harness.random_pause(pause).await;
        harness.kill();
        remaining -= 1;
        if remaining > 0 && harness.rng.random_ratio(1, 5) {
            harness.start_and_kill().await;
            remaining -= 1;
        }
        harness.restart().await;
    }
    harness.random_pause(100..500).await;
    harness.await_accepted(50 * kills, 10 * kills).await;
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_is_lost_or_early_after_random_kills() {
    let kills = kill_count(KILLS);
    let mut harness = Harness::start(seed(), &[]).await;
    kill_repeatedly(&mut harness, kills).await;
    harness.await_all_delivered().await;
    let verdict = harness.ledger.verdict();
    println!("{kills} kills: {verdict}");
    verdict.assert_clean();
    // Completions survive another kill, and their segments are removed even without new traffic.
    harness.kill();
    harness.restart().await;
    harness.await_all_delivered().await;
    assert_eq!(harness.stats().await["pending"], 0);
    harness.await_segments_freed().await;
    harness.ledger.verdict().assert_clean();
    harness.assert_no_errors_logged();
}

#[tokio::test(flavor = "multi_thread")]
async fn unsynced_messages_survive_a_kill_with_async_flush() {
    let mut harness = Harness::start(seed(), &["--flush", "async"]).await;
    kill_repeatedly(&mut harness, 4).await;
    harness.await_all_delivered().await;
    let verdict = harness.ledger.verdict();
    println!("--flush async: {verdict}");
    verdict.assert_clean();
    harness.assert_no_errors_logged();
}
