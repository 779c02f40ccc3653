//! A real process whose clock disagrees with its broker's, under the default settings.

use super::binary::discover_broker;
use super::harness::{hold_all, is_from_proxy, until};
use crate::support::child_guard::now_ms;
use crate::support::client::{RawClient, send_v2};
use crate::support::clock::{Clock, Timeline};
use crate::support::model::{Config, Fault, Model};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::wire::request::RUNTIME_INFO;
use crate::support::wire::response::FORBIDDEN;
use crate::support::wire::{encode_properties, fields, text};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const TOPIC: &str = "T";

struct Test {
    proxy: ProxyProcess,
    broker: Model,
    clock: Clock,
    timeline: Timeline,
}

impl Test {
    fn start() -> Self {
        let broker = Model::start(Config::default());
        broker.add_topic(TOPIC);
        let mut settings = Settings::temporary(crate::BINARY, broker.namesrv_address());
        let (clock, timeline) = Clock::install_checked(&mut settings);
        Self { proxy: ProxyProcess::start(settings), broker, clock, timeline }
    }

    fn step(&mut self, by_ms: i64) {
        self.clock.step(&mut self.timeline, by_ms);
    }

    fn restart_after_step(&mut self, by_ms: i64) {
        self.proxy.stop();
        self.step(by_ms);
        self.proxy.start_again();
        self.proxy.settle();
    }

    async fn client(&self) -> RawClient {
        RawClient::connect(discover_broker(&self.proxy).await.0).await
    }

    /// Sends a message from a producer whose clock is right, and requires that it is held.
    async fn hold(&self, body: &'static str, properties: &[(&str, &str)]) {
        let mut send = send_v2(TOPIC, 0, &encode_properties(&fields(properties)), body);
        send.header.ext.set("g".into(), now_ms().to_string().into());
        hold_all(&mut self.client().await, vec![send]).await;
    }

    async fn hold_until(&self, body: &'static str, due_ms: i64) {
        self.hold(body, &[("__STARTDELIVERTIME", &due_ms.to_string())]).await;
    }

    async fn hold_for(&self, body: &'static str, delay_ms: i64) {
        self.hold(body, &[("TIMER_DELAY_MS", &delay_ms.to_string())]).await;
    }

    async fn hold_expiring(&self, due_ms: i64) {
        let due = due_ms.to_string();
        self.hold("expiring", &[("__STARTDELIVERTIME", &due), ("SCHEDULE_EXPIRE_MS", "3600000")])
            .await;
    }

    async fn start_series(&self) {
        let properties =
            [("SCHEDULE_NAME", "tick"), ("SCHEDULE_MODE", "repeat"), ("SCHEDULE_REPEAT", "1s")];
        self.hold("tick", &properties).await;
    }

    fn arrivals(&self, body: &str) -> usize {
        self.broker.records(TOPIC).iter().filter(|it| text(&it.body) == body).count()
    }

    async fn await_more(&self, body: &str, count: usize) {
        let expected = self.arrivals(body) + count;
        until(body, || self.arrivals(body) >= expected).await;
    }

    async fn await_arrival(&self, body: &str) {
        until(body, || self.arrivals(body) == 1).await;
    }

    fn has_condition(&self, code: &str) -> bool {
        self.proxy.admin_get("/api/v1/status").contains(&format!(r#""code":"{code}""#))
    }

    fn pending(&self) -> u64 {
        self.proxy.metric("store_pending")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_that_the_broker_does_not_share_affects_no_message() {
    for step_ms in [DAY_MS, -DAY_MS] {
        let mut test = Test::start();
        let later_ms = now_ms() + 12 * HOUR_MS;
        test.hold_until("later", later_ms).await;
        test.hold_expiring(later_ms).await;
        test.start_series().await;

        test.step(step_ms);
        assert!(test.has_condition("clock-jumped"));
        test.hold_until("later", later_ms).await;
        test.hold_for("later", 12 * HOUR_MS).await;
        test.hold_for("soon", 100).await;
        test.await_arrival("soon").await;
        test.await_more("tick", 2).await;

        test.step(-step_ms);
        assert!(!test.has_condition("clock-jumped"));
        test.await_more("tick", 2).await;
        assert_eq!((test.arrivals("later"), test.arrivals("expiring")), (0, 0));
        until("five pending messages", || test.pending() == 5).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_is_followed_once_the_broker_shares_it() {
    let mut test = Test::start();
    test.hold_for("first", 1).await;
    test.await_arrival("first").await;
    test.hold_for("later", 12 * HOUR_MS).await;
    test.step(DAY_MS);
    test.broker.configure(|it| it.clock_offset_ms = DAY_MS);
    test.await_arrival("later").await;
    assert!(!test.has_condition("clock-jumped") && !test.has_condition("clock-ahead"));
    assert!(test.proxy.log().contains("brokers_read=1"), "followed only after a timeout");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_start_with_a_clock_that_is_ahead_messages_follow_the_brokers_clock() {
    let mut test = Test::start();
    let later_ms = now_ms() + 12 * HOUR_MS;
    test.hold_until("later", later_ms).await;
    test.hold_expiring(later_ms).await;
    test.start_series().await;

    test.restart_after_step(DAY_MS);
    until("the condition", || test.has_condition("clock-ahead")).await;
    test.hold_until("later", later_ms).await;
    test.await_more("tick", 2).await;

    test.step(-DAY_MS);
    until("recovery", || !test.has_condition("clock-ahead")).await;
    test.await_more("tick", 2).await;
    assert_eq!((test.arrivals("later"), test.arrivals("expiring")), (0, 0));
    until("four pending messages", || test.pending() == 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn before_the_brokers_clock_is_read_the_producers_decides_what_is_past() {
    let mut test = Test::start();
    test.restart_after_step(DAY_MS);
    let past = encode_properties(&fields(&[("__STARTDELIVERTIME", "1600000000000")]));
    assert!(!is_from_proxy(&test.client().await.call(send_v2(TOPIC, 0, &past, "past"), 1).await));
    test.hold_until("later", now_ms() + 12 * HOUR_MS).await;
    until("the condition", || test.has_condition("clock-ahead")).await;
    assert_eq!(test.arrivals("later"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_remedies_release_the_messages_of_a_broker_whose_clock_is_behind() {
    for is_corrected in [true, false] {
        let mut test = Test::start();
        test.broker.configure(|it| it.clock_offset_ms = -DAY_MS);
        test.hold_for("soon", 1).await;
        until("the condition", || test.has_condition("clock-ahead")).await;
        assert!(test.proxy.run(&["status"]).text().contains("--trust-clock"));
        assert_eq!(test.arrivals("soon"), 0);
        if is_corrected {
            test.broker.configure(|it| it.clock_offset_ms = 0);
        } else {
            test.proxy.settings.flags.push("--trust-clock".into());
            test.proxy.restart_gracefully();
        }
        test.await_arrival("soon").await;
        assert!(!test.has_condition("clock-ahead"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deliveries_neither_repeat_the_read_nor_depend_on_it() {
    const DELIVERIES: usize = 3;
    for fault in [None, Some(Fault::Reject(FORBIDDEN)), Some(Fault::DropRequest)] {
        let test = Test::start();
        if let Some(fault) = fault {
            test.broker.inject(&[RUNTIME_INFO], fault);
        }
        // One send, because each may make the proxy read the broker's disk usage.
        test.start_series().await;
        until("the deliveries", || test.arrivals("tick") >= DELIVERIES).await;
        let count = test.broker.request_counts().get(&RUNTIME_INFO).copied();
        let reads = count.unwrap_or(0) + test.broker.fault_hits().len();
        assert_eq!(reads, 2, "the disk usage and the clock are read once each: {fault:?}");
    }
}
