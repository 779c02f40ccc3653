use serde_json::{Value, json};

use super::*;
use crate::config::Settings;
use crate::metrics::{Metrics, Why};

#[tokio::test]
async fn live_fails_when_the_wheel_is_stuck() {
    for (stuck_s, status) in [(0, 200), (9, 200), (10, 503)] {
        let response = liveness(Duration::from_secs(stuck_s));
        assert_eq!(response.status(), status);
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let expected = json!({"live": status == 200, "wheelStuckMs": stuck_s * 1_000});
        assert_eq!(serde_json::from_slice::<Value>(&body).unwrap(), expected);
    }
}

#[test]
fn stats_reflect_metrics() {
    let mut settings = Settings::new("10.0.0.1:9876").unwrap();
    settings.policy.max_delay_ms = 7_200_000;
    let metrics = Metrics::new();
    metrics.store_pending.set(7);
    metrics.dispatch_overdue.set(3);
    metrics.dispatch_in_flight.set(2);
    metrics.dispatch_parked.set(-1);
    metrics.store_accepted.inc_by(9);
    metrics.dispatch_delivered.inc_by(2);
    for (family, why) in [
        (&metrics.intercept_refused, "seconds"),
        (&metrics.intercept_relayed, "past"),
        (&metrics.intercept_dropped, "batch"),
        (&metrics.intercept_held, "__STARTDELIVERTIME"),
    ] {
        family.get_or_create(&Why { why }).inc();
    }
    metrics.record_lateness(Duration::from_millis(2));
    metrics.record_lateness(Duration::from_secs(130));

    let stats = json!(Stats::read(&metrics, Some(&settings)).unwrap());
    for (field, value) in [
        ("pending", json!(7)),
        ("overdue", json!(3)),
        ("inFlight", json!(2)),
        ("parked", json!(0)),
        ("accepted", json!(9)),
        ("delivered", json!(2)),
        ("version", json!(env!("CARGO_PKG_VERSION"))),
    ] {
        assert_eq!(stats[field], value, "{field}");
    }
    for (family, counted, all) in [
        ("refused", "seconds", 11),
        ("relayed", "past", 10),
        ("dropped", "batch", 7),
        ("held", "__STARTDELIVERTIME", 5),
    ] {
        let family = stats[family].as_object().unwrap();
        assert_eq!(family.len(), all, "{family:?}");
        for (why, count) in family {
            assert_eq!(*count, json!(u8::from(why == counted)), "{why}");
        }
    }
    let lateness = &stats["lateness"];
    assert_eq!(lateness["count"], 2);
    assert_eq!(lateness["p50Ms"], 2.0);
    assert_eq!(lateness["p99Ms"], 130_000.0);
    let buckets = lateness["buckets"].as_array().unwrap();
    assert_eq!(buckets[2], json!({"leMs": 1.0, "count": 0}));
    assert_eq!(buckets[3], json!({"leMs": 2.0, "count": 1}));
    assert_eq!(buckets.last(), Some(&json!({"leMs": null, "count": 2})));
    assert_eq!(stats["config"]["max-delay"], "2h");
    assert_eq!(stats["config"]["namesrv"], "10.0.0.1:9876");
}
