//! The consumer of the recipe for offline detection.

use crate::child_guard::now_ms;
use crate::harness;

use super::recipes::{RecipeClient, Recipes};

const SENT: &str = "returned";
const POSTPONED: &str = "returned RECONSUME_LATER []";
const DROPPED: &str = "returned CONSUME_SUCCESS []";

#[test]
fn only_silent_devices_are_reported_after_a_long_outage() {
    let harness = harness::lock();
    let topic = harness.topic("Watchdog", 1);
    let proxy = harness.proxy();
    let home = harness.cluster.scratch();
    let mut recipes = Recipes::start(RecipeClient::Watchdog, &home, &proxy.namesrv, &topic);
    // The consumer's clock is in the past, so the proxy delivers each message at once.
    let start_ms = now_ms() - 3_600_000;

    for (alive, dead, service_restarts) in [("a1", "d1", false), ("a2", "d2", true)] {
        assert_eq!(recipes.call("start service"), "returned");
        recipes.must_send("heartbeat", alive, start_ms);
        recipes.must_send("heartbeat", dead, start_ms);
        if service_restarts {
            assert_eq!(recipes.call("start service"), "returned");
        }
        let reported = format!("returned CONSUME_SUCCESS [{dead}]");
        for (second, method, device, expected) in [
            (90, "consume", alive, POSTPONED),
            (90, "consume", dead, POSTPONED),
            // The outage ends.
            (600, "heartbeat", "other", SENT),
            (601, "consume", alive, POSTPONED),
            (625, "heartbeat", alive, SENT),
            (626, "consume", alive, DROPPED),
            (650, "heartbeat", "other", SENT),
            (675, "heartbeat", "other", SENT),
            (689, "consume", dead, POSTPONED),
            (690, "consume", dead, reported.as_str()),
            (690, "consume", alive, DROPPED),
        ] {
            let reply = recipes.call(&format!("{method} {device} {}", start_ms + second * 1000));
            assert_eq!(reply, expected, "{method} {device} after {second} s");
        }
    }
}
