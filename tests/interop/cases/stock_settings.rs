//! The proxy needs none of the settings that the harnesses change at a broker.

use std::time::Duration;

use serde_json::json;

use crate::child_guard::poll_until;
use crate::cluster::{Cluster, StockOptions};
use crate::driver::{Producer, Send, Sent};
use crate::harness::{DueWindow, Harness, RECEIVE_TIMEOUT, find};

/// The default of `transactionCheckInterval`.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const DELAY_MS: i64 = 1_000;
const BURST: usize = 500;
const SYSTEM_BUSY: i32 = 2;

#[test]
fn holds_cancels_and_check_backs_work_on_an_unconfigured_broker() {
    let options =
        StockOptions { settings: String::new(), has_tls: true, ..StockOptions::new("4.9.7") };
    let harness = Harness::new(Cluster::start_with(&options));
    let topic = harness.topic("Stock", 1);
    let proxy = harness.default_proxy();
    let consumer = harness.direct_consumer(&topic);
    let options = json!({"transactions": true});
    let producer = Producer::start_with(&harness.driver, &proxy.namesrv, &options);
    let delayed = |body: &str| Send::new(&topic, body).property("TIMER_DELAY_MS", DELAY_MS);
    let named = |body| Send::new(&topic, body).property("SCHEDULE_NAME", "order-4711");

    let open = delayed("checked back").with("mode", "transaction").with("local", "unknown");
    let open = send_until_accepted(&producer, &open);
    producer.must_send(&named("cancelled").property("TIMER_DELAY_SEC", 3_600));
    producer.must_send(&named("cancel").property("SCHEDULE_MODE", "cancel"));
    let burst: Vec<_> = (0..BURST).map(|number| delayed(&number.to_string())).collect();
    let held = producer.must_send(&Send::batch(&burst));

    let messages = consumer.messages(BURST + 1, 2 * CHECK_INTERVAL + RECEIVE_TIMEOUT);
    DueWindow::after(&open, DELAY_MS).check(find(&messages, "checked back"));
    for number in 0..BURST {
        DueWindow::after(&held, DELAY_MS).check(find(&messages, &number.to_string()));
    }
    let is_empty = || (proxy.metric("store_pending") == 0).then_some(());
    poll_until(RECEIVE_TIMEOUT, || "an empty store".to_owned(), is_empty);
    assert_eq!(harness.stored_count(&topic, 1), i64::try_from(BURST + 1).expect("in range"));
}

/// A half message goes to the broker, which rejects it while it is busy.
fn send_until_accepted(producer: &Producer<'_>, send: &Send) -> Sent {
    let attempt = || Some(producer.send(send)).filter(|sent| sent.code != Some(SYSTEM_BUSY));
    let sent = poll_until(RECEIVE_TIMEOUT, || "a broker that is not busy".to_owned(), attempt);
    assert!(sent.ok, "{sent:?}");
    sent
}
