//! A producer that sends, cancels and reschedules through either proxy, and records what the
//! responses promise.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
pub(super) use test_support::ledger::Promise;
use test_support::ledger::{DueTimes, outcome};

use super::{Endpoint, GROUP, Group, Side, TOPIC};
use crate::accounts::Sender;
use crate::child_guard::{now_ms, poll_until};
use crate::client::{Client, Transaction, Transactions, brokers};
use crate::producer::{record, send_request};
use crate::report::{Report, Violation};
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, Kind, Message, Property, QUEUES, Send};
use crate::wire::response::OK;
use crate::wire::{Packet, Record, offset_of, request};

/// An index into [`Producer::messages`].
pub(super) type Index = usize;

/// How a message is named in a cancel.
#[derive(Debug, Clone, Copy)]
pub(super) enum By {
    Id,
    UniqueKey,
    /// The one in `KEYS` that no other message has.
    Key,
    RecallHandle,
}

#[derive(Debug)]
pub(super) struct SentMessage {
    pub(super) record: Record,
    pub(super) kind: Kind,
    pub(super) broker: Option<String>,
    pub(super) response: Packet,
    pub(super) id: String,
    pub(super) due: DueTimes,
    pub(super) promise: Promise,
    /// When a proxy first said that it does not know the message.
    pub(super) unknown_ms: Option<i64>,
}

pub(super) struct Producer {
    endpoints: Vec<Endpoint>,
    timeout: Duration,
    clients: BTreeMap<(Side, Option<String>), Client>,
    /// The name of the broker that gets the requests. By default, the first one in the route.
    pub(super) broker: Option<String>,
    pub(super) transactions: Transactions,
    /// Replaces the generated body.
    pub(super) body: Option<Vec<u8>>,
    /// Is added to the born time, but not to the due time.
    pub(super) clock_lead_ms: i64,
    pub(super) language: Option<&'static str>,
    pub(super) messages: Vec<SentMessage>,
    pub(super) report: Report,
}

impl Producer {
    pub(super) fn new(endpoints: Vec<Endpoint>, timeout: Duration) -> Self {
        let (clients, broker, transactions, body, messages, report) = Default::default();
        Self {
            endpoints,
            timeout,
            clients,
            broker,
            transactions,
            body,
            clock_lead_ms: 0,
            language: None,
            messages,
            report,
        }
    }

    pub(super) fn trace(&mut self, line: String) {
        self.report.trace.push((now_ms(), line));
    }

    /// Connects unless it is connected, and so receives check-backs.
    pub(super) fn connect(&mut self, at: Side) -> Option<&mut Client> {
        let key = (at, self.broker.clone());
        if !self.clients.get(&key).is_some_and(Client::is_open) {
            let address = self.endpoints[at].broker_address(TOPIC, self.broker.as_deref())?;
            let client = Client::producer(&address, GROUP, self.transactions.clone())?;
            self.clients.insert(key.clone(), client);
        }
        self.clients.get_mut(&key)
    }

    /// Connects to every broker in a proxy's route. Returns the names of the writable ones.
    pub(super) fn connect_all(&mut self, at: Side) -> Vec<String> {
        let (selected, mut writable) = (self.broker.take(), Vec::new());
        for (name, broker) in brokers(&self.endpoints[at].namesrv, TOPIC) {
            self.broker = Some(name.clone());
            if self.connect(at).is_some() && broker.is_writable {
                writable.push(name);
            }
        }
        self.broker = selected;
        writable
    }

    pub(super) fn disconnect(&mut self) {
        self.clients.clear();
    }

    /// Code -1 means no response.
    fn call(&mut self, at: Side, request: Packet) -> Packet {
        let request = Sender::Publisher.sign(Packet { language: self.language, ..request });
        let timeout = self.timeout;
        let response = self.connect(at).and_then(|client| client.call(request, timeout));
        response.unwrap_or_else(|| Packet::new(-1, &[]))
    }

    /// Returns the index of the first message. A batch has three.
    pub(super) fn send(&mut self, at: Side, kind: Kind, delay_ms: i64) -> Index {
        static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
        let (message, now) = (Message::Delayed(Property::StartDeliverTime, delay_ms), now_ms());
        let (count, first) = (if kind == Kind::Batch { 3 } else { 1 }, self.messages.len());
        let first_id = NEXT_ID.fetch_add(count, Ordering::Relaxed);
        let send = Send { queue: first_id as i32 % QUEUES, ..Send::new(kind, &[]) };
        let create = |id| {
            let record = record(GROUP, TOPIC, &send, id, message, now);
            let born_ms = record.born_ms + self.clock_lead_ms;
            Record { born_ms, body: self.body.clone().map_or(record.body, Into::into), ..record }
        };
        let records: Vec<_> = (first_id..first_id + count).map(create).collect();
        let response = self.call(at, send_request(GROUP, &send, &records));
        let (code, ids) = (response.code, response.get("msgId"));
        self.trace(format!("{at}: {kind:?} {} +{delay_ms} -> {code} {ids}", records[0].key()));
        self.report.count(format!("send: code {code}"));
        for (index, record) in records.into_iter().enumerate() {
            self.messages.push(SentMessage {
                id: ids.split(',').nth(index).filter(|_| kind != Kind::Half).unwrap_or("").into(),
                promise: Promise::of_send(code == OK),
                due: DueTimes::at(now + delay_ms),
                response: response.clone(),
                record,
                kind,
                broker: self.broker.clone(),
                unknown_ms: None,
            });
        }
        first
    }

    /// Decides a transaction. Without `at`, only check-backs learn the decision. A half message
    /// that was not acknowledged is rolled back.
    pub(super) fn end(&mut self, at: Option<Side>, index: Index, decision: Decision) {
        let SentMessage { record, response, promise, .. } = &mut self.messages[index];
        let decision = if response.code == OK { decision } else { Decision::Rollback };
        if decision == Decision::Rollback {
            *promise = Promise::Forbidden("rolled back");
        }
        let (key, mut transaction) =
            (record.key().to_owned(), Transaction::new(GROUP, Sender::Publisher, decision));
        let request = at.filter(|_| response.code == OK).map(|at| {
            let log_offset = offset_of(response.get("msgId")).to_string();
            (at, transaction.report(&key, &log_offset, response.get("queueOffset")))
        });
        self.transactions.lock().unwrap().insert(key.clone(), transaction);
        let code = request.map_or(-1, |(at, request)| self.call(at, request).code);
        self.trace(format!("{at:?}: {decision:?} {key} -> {code}"));
    }

    /// For a test with an active fault. Repeats the cancel while it is undecided, as a user does.
    pub(super) fn cancel_eventually(&mut self, at: Side, by: By, index: Index) -> String {
        let decided = || Some(self.cancel(at, by, index)).filter(|it| it != "undecided");
        poll_until(TIMEOUT, || "a decided cancel".into(), decided)
    }

    /// Returns the API's outcome, or `unknown` for a 404.
    pub(super) fn cancel(&mut self, at: Side, by: By, index: Index) -> String {
        let message = &self.messages[index];
        let (handle, key) = (message.response.get("recallHandle"), message.record.key());
        let outcome = match by {
            By::RecallHandle if !handle.is_empty() => {
                let ext = [("producerGroup", GROUP), ("topic", TOPIC), ("recallHandle", handle)];
                let outcome = match self.call(at, Packet::new(request::RECALL, &ext)).code {
                    -1 => outcome::of_recall(None),
                    code => outcome::of_recall(Some(code)),
                };
                outcome.into()
            }
            By::Id if !message.id.is_empty() => {
                self.change(at, "DELETE", &format!("/{}", message.id), "")
            }
            By::Key => {
                let (_, own) = message.record.get("KEYS").split_once(' ').unwrap();
                self.change(at, "DELETE", &format!("?topic={TOPIC}&key={own}"), "")
            }
            _ => self.change(at, "DELETE", &format!("/{key}"), ""),
        };
        self.check_outcome(&format!("cancel by {by:?}"), at, index, &outcome);
        self.messages[index].promise.record_cancel(&outcome);
        outcome
    }

    pub(super) fn reschedule(&mut self, at: Side, index: Index, delay_ms: i64) -> String {
        let (key, requested_ms) = (self.messages[index].record.key(), now_ms());
        let body = format!(r#"{{"due": "{delay_ms}ms"}}"#);
        let outcome = self.change(at, "PATCH", &format!("/{key}"), &body);
        self.check_outcome(&format!("reschedule by {delay_ms}"), at, index, &outcome);
        let due = requested_ms + delay_ms..=now_ms() + delay_ms;
        self.messages[index].due.record_reschedule(&outcome, due, requested_ms);
        outcome
    }

    /// `selector` is the rest of the path after `timers`.
    fn change(&self, at: Side, method: &str, selector: &str, body: &str) -> String {
        let response = self.endpoints[at].api(method, &format!("timers{selector}"), body);
        let json = response.json();
        let outcome = outcome::of_response(response.status, &json);
        let outcome = outcome.unwrap_or_else(|| panic!("{method} {selector}: {response:?}"));
        if outcome == "undecided" {
            // Shown if the test fails.
            eprintln!("{}: {method} {selector}: {}", now_ms(), response.body);
        }
        outcome.into()
    }

    /// An acknowledged message that is not due yet is neither unknown nor delivered. A later one
    /// may be unknown once the broker has it, because a lost disk takes its history along.
    fn check_outcome(&mut self, what: &str, at: Side, index: Index, outcome: &str) {
        let SentMessage { record, kind, due, promise, unknown_ms, .. } = &mut self.messages[index];
        let line = format!("{at}: {what} of {} -> {outcome}", record.key());
        let is_held = *promise == Promise::Arrives && *kind != Kind::Half;
        if is_held && outcome::found_nothing(outcome) && now_ms() < due.earliest() {
            self.report.add(Violation::WrongResponse, &line);
        } else if is_held && outcome == "unknown" {
            unknown_ms.get_or_insert_with(now_ms);
        }
        self.trace(line);
        self.report.count(format!("{}: {outcome}", what.split(' ').next().unwrap()));
    }

    fn random_step(&mut self, rng: &mut StdRng, max_delay_ms: i64) {
        let (at, delay_ms) = (rng.random_range(0..2), rng.random_range(200..max_delay_ms));
        let count = self.messages.len();
        let recent = (count > 0).then(|| rng.random_range(count.saturating_sub(150)..count));
        if self.connect(at).is_none() {
            return;
        }
        match (rng.random_range(0..20), recent) {
            (0..4, Some(index)) => {
                let by = [By::Id, By::UniqueKey, By::RecallHandle][rng.random_range(0..3)];
                self.cancel(at, by, index);
            }
            (4..6, Some(index)) => drop(self.reschedule(at, index, delay_ms)),
            (6..10, _) => {
                let index = self.send(at, Kind::Half, delay_ms);
                let is_committed = rng.random_ratio(4, 5);
                let decision = if is_committed { Decision::Commit } else { Decision::Rollback };
                self.end(rng.random_ratio(4, 5).then_some(at), index, decision);
            }
            (10, _) => drop(self.send(at, Kind::Batch, delay_ms)),
            _ => drop(self.send(at, Kind::Single, delay_ms)),
        }
    }
}

/// The traffic during a test.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) seed: u64,
    pub(super) producers: u64,
    /// Between two requests of a producer.
    pub(super) interval: Duration,
    pub(super) max_delay_ms: i64,
}

impl Group {
    /// Runs `faults` under load. Returns one producer with the messages of all.
    pub(super) fn under_load(&mut self, load: Load, faults: impl FnOnce(&mut Self)) -> Producer {
        /// Ends the load even if `faults` panics.
        struct StopOnDrop<'a>(&'a AtomicBool);
        impl Drop for StopOnDrop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let (is_over, mut all) = (&AtomicBool::new(false), self.producer());
        scope(|scope| {
            let start = |number| {
                let transactions = all.transactions.clone();
                let mut producer = Producer { transactions, ..self.producer() };
                let mut rng =
                    StdRng::seed_from_u64(load.seed.wrapping_mul(100).wrapping_add(number));
                scope.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        producer.random_step(&mut rng, load.max_delay_ms);
                        sleep(load.interval);
                    }
                    producer
                })
            };
            let (threads, stop): (Vec<_>, _) =
                ((0..load.producers).map(start).collect(), StopOnDrop(is_over));
            faults(self);
            drop(stop);
            for Producer { messages, report, .. } in
                threads.into_iter().map(|it| it.join().unwrap())
            {
                all.messages.extend(messages);
                all.report.merge(report);
            }
        });
        all
    }
}
