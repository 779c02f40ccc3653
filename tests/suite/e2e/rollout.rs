//! Gradual rollout: observe mode and topic filters.

use std::sync::Arc;

use rocketmq_timer_proxy::config::adoption::{Adoption, Mode};

use super::harness::{Proxy, START, TestClock, cluster_body, is_from_proxy, until};
use super::transactions::{COMMIT, broker, commit, decisions, half};
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;

async fn start_proxy(
    broker: &ScriptedPeer,
    change: impl FnOnce(&mut Adoption),
) -> (Proxy, ScriptedPeer) {
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let (dir, clock) = (Arc::new(tempfile::tempdir().unwrap()), TestClock::new());
    let change = |settings: &mut rocketmq_timer_proxy::config::Settings| {
        change(&mut settings.adoption);
    };
    let mut proxy = Proxy::with_settings(dir, vec![namesrv.address()], clock, change).await;
    proxy.ready().await;
    (proxy, namesrv)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observe_mode_relays_everything_and_reports_would_be_outcomes() {
    let (broker, _halves) = broker().await;
    let (proxy, _namesrv) = start_proxy(&broker, |adoption| adoption.mode = Mode::Observe).await;
    let mut client = proxy.client().await;
    let at = format!("__STARTDELIVERTIME\u{1}{}\u{2}", START + 60_000);
    let misspelled = "timer_delay_ms\u{1}5000\u{2}";
    let sends = [
        "DELAY\u{1}3\u{2}",
        &at,
        misspelled,
        "TIMER_DELAY_MS\u{1}soon\u{2}",
        "TIMER_DEL_UNIQKEY\u{1}A\u{2}",
    ];
    for properties in sends {
        let response = client.call(send_v2("Orders", 0, properties, "x"), 1).await;
        assert!(response.header.code == 0 && !is_from_proxy(&response), "{response:?}");
        assert_eq!(broker.requests_of(310).pop().unwrap().ext("i"), properties);
    }
    // The commit reaches the broker, as it would without the proxy.
    let delayed = half("TIMER_DELAY_SEC\u{1}5\u{2}", "x");
    assert_eq!(client.call(delayed.clone(), 2).await.header.code, 0);
    assert_eq!(broker.requests_of(310).pop().unwrap().request.header.ext, delayed.header.ext);
    assert_eq!(commit(&mut client, 0, false).await.header.code, 0);
    assert_eq!(decisions(&broker), [COMMIT]);

    let (_, observed) = proxy.json("/api/v1/observed").await;
    let rows = observed["observed"].as_array().unwrap();
    let rows: Vec<_> = rows
        .iter()
        .map(|row| [&row["would"], &row["by"], &row["longestDelay"]].map(|it| it.as_str().unwrap()))
        .collect();
    assert_eq!(
        rows,
        [
            ["change", "TIMER_DELAY_SEC", "5s"],
            ["hold", "DELAY", "10s"],
            ["hold", "__STARTDELIVERTIME", "1m"],
            ["refuse", "unreadable", "0s"],
        ]
    );
    assert_eq!(observed["observed"][3]["messages"], 2);
    assert_eq!(proxy.metrics.store_pending.get(), 0);
    drop(client);
    proxy.stop().await;
}

#[tokio::test]
async fn relays_sends_to_excluded_topics() {
    let broker = ScriptedPeer::broker().await;
    let (proxy, _namesrv) = start_proxy(&broker, |adoption| {
        adoption.topics = "Orders*".parse().unwrap();
        adoption.skipped = "Orders-old".parse().unwrap();
    })
    .await;
    let mut client = proxy.client().await;
    for (topic, is_held) in [
        ("Orders", true),
        ("orders", true),
        ("Orders-old", false),
        ("Orders-OLD", true),
        ("Mail", false),
    ] {
        let response = client.call(send_v2(topic, 0, "DELAY\u{1}3\u{2}", "x"), 1).await;
        assert_eq!(is_from_proxy(&response), is_held, "{topic}");
    }
    until("three pending messages", || proxy.metrics.store_pending.get() == 3).await;
    drop(client);
    proxy.stop().await;
}
