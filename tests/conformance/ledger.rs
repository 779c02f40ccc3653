//! The oracle: what the responses for one topic promised, compared with what a stock consumer reads
//! over a direct connection. It sets no limit on lateness, and counts duplicates without failing,
//! because delivery is at least once.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};
use test_support::ledger::{Audit, DueTimes, Expected, Promise};
use test_support::report::{Report, Violation};

use crate::child_guard::{now_ms, poll_until};
use crate::driver::{Producer, Send, Sent};
use crate::fixture::Fixture;
use crate::timeout;

const READ_INTERVAL: Duration = Duration::from_millis(200);

/// When a message is due.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Due {
    /// It has no delay.
    Now,
    /// This many milliseconds after the send.
    After(i64),
    At(i64),
}

impl Due {
    /// The earliest store time that is not early.
    pub(crate) fn earliest_ms(self, sent: &Sent) -> i64 {
        match self {
            Self::Now => 0,
            Self::After(delay_ms) => sent.sent_ms + delay_ms,
            Self::At(due_ms) => due_ms,
        }
    }
}

/// A message as the consumer read it.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Stored {
    queue: i32,
    offset: i64,
    pub(crate) born_ms: i64,
    pub(crate) stored_ms: i64,
    body: String,
    /// Whether it has been through the broker's own timer or delay levels.
    delayed_by_broker: bool,
}

/// An acknowledged send.
pub(crate) struct Receipt {
    pub(crate) body: String,
    pub(crate) sent: Sent,
}

/// The promises and the stored messages of a topic, by body.
pub(crate) struct Ledger<'a> {
    fixture: &'a Fixture<'a>,
    pub(crate) topic: &'a str,
    promises: BTreeMap<String, (Promise, DueTimes)>,
    stored: HashMap<String, Vec<Stored>>,
    /// Where the consumer continues, by queue.
    cursor: Value,
    /// The offset that the next message of each queue must have.
    next_offsets: HashMap<i32, i64>,
    gaps: Vec<String>,
    last_progress: Instant,
    last_read_error: Option<String>,
    attempts: u32,
}

impl<'a> Ledger<'a> {
    pub(crate) fn new(fixture: &'a Fixture<'a>, topic: &'a str) -> Self {
        Self {
            fixture,
            topic,
            promises: BTreeMap::new(),
            stored: HashMap::new(),
            cursor: json!({}),
            next_offsets: HashMap::new(),
            gaps: Vec::new(),
            last_progress: Instant::now(),
            last_read_error: None,
            attempts: 0,
        }
    }

    /// The message has to arrive, and not before this time. That replaces any earlier promise.
    pub(crate) fn expect(&mut self, body: &str, due_ms: i64) {
        self.record(body, Promise::Arrives, due_ms);
    }

    /// The message must not arrive. That replaces any earlier promise.
    pub(crate) fn forbid(&mut self, body: &str) {
        self.record(body, Promise::Forbidden("cancelled, rolled back or not due yet"), 0);
    }

    fn record(&mut self, body: &str, promise: Promise, due_ms: i64) {
        self.promises.insert(body.to_owned(), (promise, DueTimes::at(due_ms)));
        self.last_progress = Instant::now();
    }

    /// Sends a message, which `build` completes, and requires an acknowledgement.
    pub(crate) fn send(
        &mut self,
        producer: &Producer<'_>,
        name: &str,
        due: Due,
        build: impl Fn(Send) -> Send,
    ) -> Receipt {
        let result = self.try_send(producer, name, due, build);
        result.unwrap_or_else(|sent| panic!("{name} was rejected: {}", rejection(&sent)))
    }

    /// Like [`Ledger::send`], but returns a rejection.
    pub(crate) fn try_send(
        &mut self,
        producer: &Producer<'_>,
        name: &str,
        due: Due,
        build: impl Fn(Send) -> Send,
    ) -> Result<Receipt, Box<Sent>> {
        let topic = self.topic;
        let request = |bodies: &[String]| build(Send::new(topic, &bodies[0]));
        self.send_until_decided(producer, name, &[due], request)
    }

    /// Sends one batch with a member for each due time, which `build` completes.
    pub(crate) fn send_batch(
        &mut self,
        producer: &Producer<'_>,
        name: &str,
        dues: &[Due],
        build: impl Fn(usize, Send) -> Send,
    ) {
        let topic = self.topic;
        let request = |bodies: &[String]| {
            let member = |(index, body): (usize, &String)| build(index, Send::new(topic, body));
            Send::batch(&bodies.iter().enumerate().map(member).collect::<Vec<_>>())
        };
        if let Err(sent) = self.send_until_decided(producer, name, dues, request) {
            panic!("{name} was rejected: {}", rejection(&sent));
        }
    }

    /// Repeats a send after a temporary failure. Each attempt has its own bodies.
    fn send_until_decided(
        &mut self,
        producer: &Producer<'_>,
        name: &str,
        dues: &[Due],
        request: impl Fn(&[String]) -> Send,
    ) -> Result<Receipt, Box<Sent>> {
        const BUSY: i32 = 2;
        let last = std::cell::RefCell::new(None);
        let describe = || format!("{name} to be acknowledged: {:?}", last.borrow());
        poll_until(timeout(), describe, || {
            self.attempts += 1;
            let body = |index| format!("{name} {}.{index}", self.attempts);
            let bodies: Vec<_> = (0..dues.len()).map(body).collect();
            let sent = producer.send(&request(&bodies));
            // The client's own errors have codes from 10001.
            let is_final = sent.code.is_some_and(|code| code != BUSY && code < 10_000);
            // The proxy refuses sends while its journal has lost the master.
            let is_rejected =
                is_final && !sent.text.iter().any(|it| it.contains("is not writable"));
            let promise = match (sent.acknowledged, is_rejected) {
                (true, _) => Promise::Arrives,
                (false, true) => Promise::Forbidden("rejected"),
                (false, false) => Promise::Open,
            };
            for (body, due) in bodies.iter().zip(dues) {
                self.record(body, promise, due.earliest_ms(&sent));
            }
            if sent.acknowledged {
                return Some(Ok(Receipt { body: bodies[0].clone(), sent }));
            }
            if is_rejected {
                return Some(Err(Box::new(sent)));
            }
            last.replace(Some(sent));
            None
        })
    }

    /// Reads the topic to its end, and returns the first copy of a message.
    pub(crate) fn find(&mut self, body: &str) -> Option<Stored> {
        self.read();
        self.stored.get(body).map(|copies| copies[0].clone())
    }

    /// Reads until every promised message has arrived, or all are due and nothing more arrives.
    pub(crate) fn settle(&mut self) {
        loop {
            self.read();
            let Some(last_due_ms) = self.last_missing_due_ms() else { return };
            let overdue = Duration::from_millis((now_ms() - last_due_ms).try_into().unwrap_or(0));
            if overdue.min(self.last_progress.elapsed()) > timeout() {
                return;
            }
            std::thread::sleep(READ_INTERVAL);
        }
    }

    /// Settles, and describes each kind of broken promise.
    pub(crate) fn violations(&mut self) -> Vec<String> {
        self.settle();
        let (mut audit, mut report) = (self.arrivals(), Report::default());
        for (body, (promise, due)) in &self.promises {
            let expected = Expected::new(body, *promise, due);
            audit.check(expected, &mut report, |_, _| Some("delivery is at least once"));
        }
        audit.check_nothing_else_arrived(&mut report);
        for gap in &self.gaps {
            report.add(Violation::OutOfOrder, gap);
        }
        let mut violations = report.summary();
        violations.extend(self.last_read_error.clone());
        violations
    }

    /// Fails the test if a promise was broken.
    #[track_caller]
    pub(crate) fn audit(&mut self) {
        let violations = self.violations();
        assert!(violations.is_empty(), "{}: {violations:?}", self.topic);
    }

    /// The number of messages that have been through the broker's own timer or delay levels.
    pub(crate) fn delayed_by_broker(&self) -> usize {
        self.stored.values().flatten().filter(|message| message.delayed_by_broker).count()
    }

    /// The number of different messages that were read.
    pub(crate) fn messages(&self) -> usize {
        self.stored.len()
    }

    /// The body of each further copy of a message.
    pub(crate) fn duplicates(&self) -> Vec<String> {
        let further_copies = self.stored.values().flat_map(|copies| &copies[1..]);
        further_copies.map(|message| message.body.clone()).collect()
    }

    fn arrivals(&self) -> Audit<()> {
        let mut audit = Audit::new();
        for message in self.stored.values().flatten() {
            audit.add_arrival(&message.body, message.stored_ms, ());
        }
        audit
    }

    /// The latest due time among the messages that still have to arrive.
    fn last_missing_due_ms(&self) -> Option<i64> {
        let audit = self.arrivals();
        let missing =
            self.promises.iter().filter(|(body, (promise, _))| audit.is_missing(body, *promise));
        missing.map(|(_, (_, due))| due.earliest()).max()
    }

    fn read(&mut self) {
        let mut reply = self.fixture.call(&json!({
            "cmd": "topic.read", "namesrv": self.fixture.stock.namesrv, "topic": self.topic,
            "from": self.cursor,
        }));
        if reply["ok"] != true {
            self.last_read_error = Some(format!("the consumer failed: {reply}"));
            return;
        }
        self.last_read_error = None;
        self.cursor = reply["next"].take();
        for message in serde_json::from_value::<Vec<Stored>>(reply["messages"].take()).unwrap() {
            let Stored { queue, offset, .. } = message;
            let expected = self.next_offsets.insert(queue, offset + 1).unwrap_or(0);
            if offset != expected {
                self.gaps.push(format!("queue {queue} has offset {offset} instead of {expected}"));
            }
            let copies = self.stored.entry(message.body.clone()).or_default();
            if copies.is_empty() {
                self.last_progress = Instant::now();
            }
            copies.push(message);
        }
    }
}

/// The code and the remark of a failed send.
pub(crate) fn rejection(sent: &Sent) -> String {
    let cause = sent.cause.as_deref().unwrap_or_default();
    let remark = cause.split_once("DESC: ").map_or(cause, |(_, remark)| remark);
    let remark = remark.split(" BROKER: ").next().and_then(|text| text.lines().next());
    format!("code {}: {}", sent.code.unwrap_or(-1), remark.unwrap_or_default())
}

impl Receipt {
    /// Whether the proxy stored the message: its offset has bit 62, which no commit log reaches.
    pub(crate) fn is_held(&self) -> bool {
        self.sent.result().offset_id.offset & (1 << 62) != 0
    }

    /// The path of the message in the HTTP API.
    pub(crate) fn path(&self) -> String {
        format!("timers/{}", self.sent.result().msg_id)
    }
}
