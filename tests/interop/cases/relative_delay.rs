//! A relative delay starts when the send reaches the proxy, not at the born or store timestamp.

use std::net::SocketAddr;
use std::time::Duration;

use crate::cluster::route;
use crate::driver::{Send, Sent};
use crate::fault::{Fault, FaultRelay};
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, assert_held, find};
use crate::proxy::start_proxy;

const LAG: Duration = Duration::from_millis(400);
const LAG_MS: i64 = 400;

/// The advertised address, at which the slow network relay listens.
const SLOW_HOST: &str = "127.0.0.2";

#[test]
fn relative_delays_count_from_arrival() {
    let harness = harness::lock();
    let topic = harness.topic("Arrival", 1);
    let proxy = start_proxy(&harness.cluster.namesrv, &["--advertise", SLOW_HOST]);
    let slow = broker_address(&route(&proxy.namesrv, &topic).expect("a route"), SLOW_HOST);
    let relay = FaultRelay::spawn_at(slow, format!("127.0.0.1:{}", slow.port()));
    relay.blocking_set(Fault::DelayRequests(LAG));
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);

    let kinds =
        [("DELAY", "1", 1000), ("TIMER_DELAY_SEC", "1", 1000), ("TIMER_DELAY_MS", "1000", 1000)];
    let sent: Vec<(&str, i64, Sent)> = kinds
        .iter()
        .map(|&(kind, value, delay_ms)| {
            let sent = producer.must_send(&Send::new(&topic, kind).property(kind, value));
            assert_held(&sent, &proxy);
            assert!(sent.answered_ms >= sent.sent_ms + LAG_MS, "no lag was added: {sent:?}");
            (kind, delay_ms, sent)
        })
        .collect();

    let messages = direct_consumer.messages(kinds.len(), Duration::from_secs(2) + RECEIVE_TIMEOUT);
    for (kind, delay_ms, sent) in &sent {
        let message = find(&messages, kind);
        // The request cannot reach the proxy earlier than `LAG` after the send began.
        let due = DueWindow {
            earliest_ms: sent.sent_ms + LAG_MS + delay_ms,
            latest_ms: sent.answered_ms + delay_ms,
        };
        due.check(message);
        let latest_born_ms = message.store_timestamp - delay_ms - LAG_MS;
        let born_times = sent.sent_ms..=latest_born_ms;
        assert!(born_times.contains(&message.born_timestamp), "wrong born time: {message:?}");
    }
}

/// Extracts the broker address on `host` from a route body.
pub(super) fn broker_address(route: &str, host: &str) -> SocketAddr {
    let start = route.find(host).unwrap_or_else(|| panic!("{host} is not in {route}"));
    let address: String = route[start..]
        .chars()
        .take_while(|&c| c.is_ascii_digit() || c == '.' || c == ':')
        .collect();
    address.parse().unwrap_or_else(|e| panic!("{address:?}: {e}"))
}
