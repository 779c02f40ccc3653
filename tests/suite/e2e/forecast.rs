//! The range of a forecast, and the messages after it.

use super::harness::{Proxy, TestClock, hold_all};
use super::timer_api::{order, run_cli};
use crate::support::peer::ScriptedPeer;

const HOUR_MS: u32 = 3_600_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forecast_says_how_to_see_the_messages_after_its_range() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let sends = vec![order(7, "close", 41 * HOUR_MS), order(8, "close", 41 * HOUR_MS)];
    hold_all(&mut client, sends).await;

    let hidden = "due later: 2; see them with --from 2027-01-17T01:00:00.000Z\n";
    let shown = "2027-01-17T01:00:00.000Z  due 2\n";
    for (flags, code, expected) in [
        ("--step 30m", 0, hidden),
        ("--step 30m --from 2027-01-17T01:00:00.000Z", 0, shown),
        ("--step 30m --to 42h", 0, shown),
        ("--step 30m --to 41h", 0, hidden),
        ("--step 10s --to 42h", 0, hidden),
        ("--from 40h --to 42h", 0, "to 2027-01-17T02:00:00.000Z\ndue later: 0\n"),
        ("--to 1h", 0, "due later: 2; "),
        ("--step 30m --topic Other", 0, "due later: 0\n"),
        ("--from 2h --to 1h", 64, "to: must be later than `from`"),
    ] {
        let args = Vec::from_iter(["forecast"].into_iter().chain(flags.split(' ')));
        let (actual, text) = run_cli(&proxy, &args).await;
        assert_eq!(actual, code, "{flags}: {text}");
        assert!(text.contains(expected), "{flags}: {text}");
        assert!(!text.contains("highest delivery rate"), "{flags}: {text}");
    }
    drop(client);
    proxy.stop().await;
}
