//! A producer and a consumer on one topic, and what the responses have promised.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use serde_json::json;
use test_support::ledger::{Audit, DueTimes, Expected, Promise};
use test_support::report::{Report, Violation};

use crate::child_guard::now_ms;
use crate::cluster::replicated::QUEUES;
use crate::driver::{Consumer, Driver, Message, Producer, Send};

const SEND_INTERVAL: Duration = Duration::from_millis(100);
const DELAY_MS: i64 = 2_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Plain,
    /// Delay level 1 (one second), the only kind of delay that brokers offer.
    Level,
    Transaction,
    Delayed,
    DelayedTransaction,
}

pub(super) struct Traffic<'a> {
    pub(super) topic: &'static str,
    pub(super) consumer: Consumer<'a>,
    driver: &'a Driver,
    producer: Producer<'a>,
    kinds: [Kind; 3],
    /// By body.
    sent: Mutex<BTreeMap<String, (Promise, DueTimes)>>,
}

/// The clients' heartbeat and route refresh interval. `tests/run.sh interop` sets the stock 30 s.
pub(super) fn client_interval_ms() -> i64 {
    let value = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_CLIENT_INTERVAL_MS");
    value.map_or(1_000, |ms| ms.parse().expect("milliseconds"))
}

impl<'a> Traffic<'a> {
    pub(super) fn new(
        driver: &'a Driver,
        namesrv: &str,
        topic: &'static str,
        kinds: [Kind; 3],
    ) -> Self {
        let ms = client_interval_ms();
        // With the stock timeout, a request to a frozen broker ends soon.
        let options = json!({
            "transactions": true, "heartbeatMs": ms, "routePollMs": ms, "timeoutMs": 3_000,
        });
        let consumer = Consumer::start_with(driver, namesrv, topic, &options);
        let producer = Producer::start_with(driver, namesrv, &options);
        Self { topic, consumer, driver, producer, kinds, sent: Mutex::default() }
    }

    /// Sends each kind of message in turn until the sender of `stop` is dropped.
    pub(super) fn run(&self, stop: &Receiver<()>) {
        for kind in self.kinds.into_iter().cycle() {
            if stop.recv_timeout(SEND_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            let delay_ms = match kind {
                Kind::Plain | Kind::Transaction => 0,
                Kind::Level => 1_000,
                Kind::Delayed | Kind::DelayedTransaction => DELAY_MS,
            };
            self.send(kind, delay_ms);
        }
    }

    /// Sends once, without retries.
    pub(super) fn send(&self, kind: Kind, delay_ms: i64) {
        let due_ms = now_ms() + delay_ms;
        let body = format!("{kind:?} {delay_ms} {due_ms}");
        let send = Send::new(self.topic, &body).property("due", due_ms);
        let send = match kind {
            Kind::Plain => send,
            Kind::Level => send.with("delayLevel", 1),
            Kind::Transaction => send.with("mode", "transaction"),
            Kind::Delayed => send.property("TIMER_DELAY_MS", delay_ms),
            Kind::DelayedTransaction => {
                send.with("mode", "transaction").property("TIMER_DELAY_MS", delay_ms)
            }
        };
        let response = self.driver.finish(self.producer.begin(&send));
        // Two threads can send the same body in one millisecond.
        let mut sent = self.sent.lock().unwrap();
        let (promise, _) = sent.entry(body).or_insert((Promise::Open, DueTimes::at(due_ms)));
        if response["sendStatus"] == "SEND_OK" {
            promise.require_arrival();
        }
    }

    /// When the first message of a kind was stored at or after `since_ms`.
    pub(super) fn first_stored(&self, kind: Kind, since_ms: i64) -> Option<i64> {
        let received = self.received().into_iter().filter(|message| is_kind(body(message), kind));
        received.map(|message| message.store_timestamp).filter(|ms| *ms >= since_ms).min()
    }

    /// When the consumer had received, from every queue, a message stored at or after `since_ms`.
    pub(super) fn read_all_queues(&self, since_ms: i64) -> Option<i64> {
        let mut first = BTreeMap::new();
        for message in self.received().iter().filter(|m| m.store_timestamp >= since_ms) {
            first.entry(message.queue_id).or_insert(message.arrived_ms?);
        }
        first.values().max().copied().filter(|_| first.len() == QUEUES)
    }

    /// Whether a message of each kind that was sent after `since_ms` was acknowledged and consumed.
    pub(super) fn all_kinds_work(&self, since_ms: i64) -> bool {
        let mut received = self.received();
        let acknowledged = self.acknowledged();
        received.retain(|m| m.born_timestamp >= since_ms && acknowledged.contains(body(m)));
        self.kinds.iter().all(|kind| received.iter().any(|m| is_kind(body(m), *kind)))
    }

    /// The acknowledged messages that the consumer has not received, but could have. `stored` has
    /// the messages of the current master.
    ///
    /// A master serves a message before its slave has it. After a failover, the new master reuses
    /// that offset, and a consumer skips it. That also happens without a proxy.
    pub(super) fn missing(&self, stored: &[Message]) -> BTreeSet<String> {
        let position = |message: &Message| (message.queue_id, message.queue_offset);
        let received = self.received();
        let consumed: BTreeSet<_> = received.iter().map(position).collect();
        let at_consumed_offsets = stored.iter().filter(|it| consumed.contains(&position(it)));
        let audit = audit_of(received.iter().chain(at_consumed_offsets));
        let mut missing = self.acknowledged();
        missing.retain(|body| audit.is_missing(body, Promise::Arrives));
        missing
    }

    /// Checks the messages that the consumer has received, and those of the current master.
    pub(super) fn audit(&self, stored: &[Message]) {
        let received = self.received();
        let (mut audit, mut report) = (audit_of(received.iter().chain(stored)), Report::default());
        for (body, (promise, due)) in self.sent.lock().unwrap().iter() {
            let expected = Expected::new(body, *promise, due);
            for copy in audit.check(expected, &mut report, |_, _| Some("a failover or two readers"))
            {
                if copy.properties["due"] != due.earliest().to_string() {
                    report.add(Violation::Altered, format!("{copy:?}"));
                }
            }
        }
        audit.check_nothing_else_arrived(&mut report);
        assert!(report.violations.is_empty(), "{:#?}", report.summary());
    }

    pub(super) fn summary(&self) -> String {
        let received = self.received();
        let copies: BTreeSet<_> = received.iter().map(|m| (m.queue_id, m.queue_offset)).collect();
        let distinct: BTreeSet<_> = received.iter().map(body).collect();
        let duplicates = copies.len().saturating_sub(distinct.len());
        let acknowledged = self.acknowledged().len();
        format!("{}: {acknowledged} acknowledged, {duplicates} duplicates stored", self.topic)
    }

    /// The bodies of the acknowledged messages.
    fn acknowledged(&self) -> BTreeSet<String> {
        let sent = self.sent.lock().unwrap();
        let acknowledged = sent.iter().filter(|(_, (promise, _))| *promise == Promise::Arrives);
        acknowledged.map(|(body, _)| body.clone()).collect()
    }

    fn received(&self) -> Vec<Message> {
        self.consumer.received()
    }
}

fn audit_of<'a>(messages: impl Iterator<Item = &'a Message>) -> Audit<&'a Message> {
    let mut audit = Audit::new();
    for message in messages {
        audit.add_arrival(body(message), message.store_timestamp, message);
    }
    audit
}

fn body(message: &Message) -> &str {
    message.body.as_deref().expect("a short text body")
}

fn is_kind(body: &str, kind: Kind) -> bool {
    body.starts_with(&format!("{kind:?} "))
}
