//! A client that makes each kind of request in turn, once, at each proxy that is in use.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::child_guard::{now_ms, poll_until};
use crate::journal::names::audit::Operation;
use crate::journal::names::sender::{NamedSender, named};
use crate::journal::producer::{By, Index, Producer, SentMessage};
use crate::journal::{A, B, Group, Side};
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, HOUR, Kind};
use crate::wire::response::{NOT_CANCELLED, OK};

/// Of the keys of named messages, whose numbers would collide with those of the [`Producer`].
pub(super) const NAMED_PREFIX: &str = "named-";
const INTERVAL: Duration = Duration::from_millis(10);
const MAX_DELAY_MS: i64 = 6_000;
/// A change selects one of this many latest messages.
const RECENT: usize = 60;
const NAMES_IN_USE: usize = 6;
const ROUND: [Step; 14] = [
    Step::Send(Kind::Single),
    Step::Named("replace"),
    Step::Cancel(By::Id),
    Step::Send(Kind::Batch),
    Step::Named("keep"),
    Step::Cancel(By::UniqueKey),
    Step::Send(Kind::Half),
    Step::Named("replace"),
    Step::Cancel(By::Key),
    Step::Send(Kind::Batch),
    Step::Reschedule,
    Step::Named("cancel"),
    Step::Send(Kind::Single),
    Step::Cancel(By::RecallHandle),
];

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Send(Kind),
    /// A send with this mode.
    Named(&'static str),
    Cancel(By),
    Reschedule,
}

/// A request that has failed, or was not confirmed.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) step: Step,
    pub(super) ms: Range<i64>,
    #[expect(dead_code, reason = "a failed test prints it")]
    details: String,
}

/// What the client has done.
pub(super) struct Outcome {
    pub(super) producer: Producer,
    pub(super) operations: Vec<Operation>,
    pub(super) failures: Vec<Failure>,
}

struct Control {
    /// For each proxy. A request holds the read lock.
    is_in_use: [RwLock<bool>; 2],
    rounds: AtomicUsize,
    is_over: AtomicBool,
}

pub(super) struct Load {
    control: Arc<Control>,
    thread: Option<JoinHandle<Outcome>>,
}

impl Load {
    pub(super) fn start(group: &Group) -> Self {
        let control = Arc::new(Control {
            is_in_use: [true; 2].map(RwLock::new),
            rounds: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
        });
        let producer = group.producer();
        let mut sender = NamedSender::new(group);
        sender.transactions = producer.transactions.clone();
        let client = Client {
            control: Arc::clone(&control),
            rng: StdRng::seed_from_u64(crate::seed::seed()),
            sender,
            outcome: Outcome { producer, operations: Vec::new(), failures: Vec::new() },
        };
        Self { control, thread: Some(spawn(|| client.run())) }
    }

    /// Returns when the client has left the proxy, as it does during the lame duck period.
    pub(super) fn stop_using(&self, side: Side) {
        *self.control.is_in_use[side].write().unwrap() = false;
    }

    pub(super) fn start_using(&self, side: Side) {
        *self.control.is_in_use[side].write().unwrap() = true;
    }

    /// Waits for the rest of the current round, and two whole ones.
    pub(super) fn await_traffic(&self) {
        let rounds = || self.control.rounds.load(Ordering::Relaxed);
        let target = rounds() + 3;
        poll_until(TIMEOUT, || "more requests".into(), || (rounds() >= target).then_some(()));
    }

    pub(super) fn stop(mut self) -> Outcome {
        let thread = self.thread.take().unwrap();
        drop(self);
        thread.join().unwrap()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.control.is_over.store(true, Ordering::Relaxed);
    }
}

struct Client {
    control: Arc<Control>,
    rng: StdRng,
    sender: NamedSender,
    outcome: Outcome,
}

impl Client {
    fn run(mut self) -> Outcome {
        let control = Arc::clone(&self.control);
        while !control.is_over.load(Ordering::Relaxed) {
            for (step, at) in ROUND.into_iter().flat_map(|step| [(step, A), (step, B)]) {
                sleep(INTERVAL);
                let is_in_use = control.is_in_use[at].read().unwrap();
                let start_ms = now_ms();
                if *is_in_use && let Err(cause) = self.execute(step, at) {
                    let (ms, details) = (start_ms..now_ms(), format!("at {at}: {cause}"));
                    self.outcome.failures.push(Failure { step, ms, details });
                }
            }
            control.rounds.fetch_add(1, Ordering::Relaxed);
        }
        self.outcome
    }

    fn execute(&mut self, step: Step, at: Side) -> Result<(), String> {
        let delay_ms = self.rng.random_range(200..MAX_DELAY_MS);
        let count = self.outcome.producer.messages.len();
        let recent: Index = count.saturating_sub(self.rng.random_range(1..=RECENT));
        let outcome = match step {
            Step::Send(kind) => return self.send(at, kind, delay_ms),
            Step::Named(mode) => return self.send_named(at, mode, delay_ms),
            Step::Cancel(by) => self.outcome.producer.cancel(at, by, recent),
            Step::Reschedule => {
                // A handover leaves one to a near time undecided; see docs/reference/guarantees.md.
                let producer = &mut self.outcome.producer;
                let is_far = |it: &SentMessage| it.due.earliest() > now_ms() + HOUR / 2;
                let Some(far) = producer.messages[..recent].iter().rposition(is_far) else {
                    return Ok(());
                };
                producer.reschedule(at, far, HOUR + delay_ms)
            }
        };
        if outcome == "undecided" { Err(outcome) } else { Ok(()) }
    }

    fn send(&mut self, at: Side, kind: Kind, delay_ms: i64) -> Result<(), String> {
        let producer = &mut self.outcome.producer;
        // These messages outlast the whole upgrade.
        let is_far = kind == Kind::Single && self.rng.random_ratio(1, 4);
        let index = producer.send(at, kind, if is_far { HOUR } else { delay_ms });
        if kind == Kind::Half {
            // After a check-back, a proxy asks its peer whether that has held the message.
            producer.end(self.rng.random_ratio(3, 4).then_some(at), index, Decision::Commit);
        }
        let response = &producer.messages[index].response;
        if response.code == OK { Ok(()) } else { Err(format!("{response:?}")) }
    }

    fn send_named(&mut self, at: Side, mode: &str, delay_ms: i64) -> Result<(), String> {
        // The names change, so that many have a last message.
        let generation = self.control.rounds.load(Ordering::Relaxed) / 2;
        let name = format!("{generation}-{}", self.rng.random_range(0..NAMES_IN_USE));
        let mut message = named(&name, mode, delay_ms);
        message.set("UNIQ_KEY", format!("{NAMED_PREFIX}{}", message.key()));
        message.properties.remove("KEYS");
        let start_ms = now_ms();
        let response = self.sender.send(at, Kind::Single, std::slice::from_ref(&message));
        self.outcome.operations.push(Operation {
            message,
            active_ms: start_ms..now_ms(),
            last_ms: start_ms..now_ms(),
            code: response.code,
            may_have_kept: mode == "keep" && response.remark.contains("kept"),
            prepared_ms: None,
        });
        // The second code says that the message was delivered already.
        let is_final = [OK, NOT_CANCELLED].contains(&response.code);
        if is_final { Ok(()) } else { Err(format!("{response:?}")) }
    }
}
