//! A light load of holds, transactions, reschedules and cancels. It follows the routes of all
//! running proxies, and retries a cancel until it is decided.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::child_guard::now_ms;
use crate::client::Transactions;
use crate::journal::producer::{By, Index, Producer, Promise};
use crate::journal::{Group, Side};
use crate::report::Violation;
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, HOUR, Kind};
use crate::wire::response::OK;

const PRODUCERS: usize = 2;
const STEP_INTERVAL: Duration = Duration::from_millis(80);
const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SHORT_DELAY_MS: i64 = 5_000;
/// A cancel or reschedule selects one of this many latest messages.
const RECENT: usize = 30;

/// The requests that have succeeded.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Progress {
    holds: u32,
    commits: u32,
    cancels: u32,
}

impl Progress {
    pub(super) fn is_well_past(self, earlier: Self) -> bool {
        self.holds >= earlier.holds + 15
            && self.commits >= earlier.commits + 3
            && self.cancels >= earlier.cancels + 3
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    /// Only the undecided cancels are retried.
    Stopping,
    Aborted,
}

#[derive(Default)]
struct Shared {
    phase: Mutex<Phase>,
    progress: Mutex<Progress>,
}

pub(super) struct Traffic {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Producer>>,
}

impl Traffic {
    pub(super) fn start(group: &Group, transactions: &Transactions, by: &'static [By]) -> Self {
        static STARTED: AtomicU64 = AtomicU64::new(0);
        static SEED: LazyLock<u64> = LazyLock::new(crate::seed::seed);
        let shared = Arc::<Shared>::default();
        let start = |_| {
            let mut producer = group.producer();
            producer.transactions = transactions.clone();
            let number = STARTED.fetch_add(1, Ordering::Relaxed);
            let application = Application {
                producer,
                rng: StdRng::seed_from_u64(SEED.wrapping_add(number)),
                shared: shared.clone(),
                cancel_by: by,
                proxies: group.members.len(),
                targets: Vec::new(),
                undecided: VecDeque::new(),
            };
            spawn(|| application.run())
        };
        let threads = (0..PRODUCERS).map(start).collect();
        Self { shared, threads }
    }

    pub(super) fn progress(&self) -> Progress {
        assert!(!self.threads.iter().any(JoinHandle::is_finished), "a producer has panicked");
        *self.shared.progress.lock().unwrap()
    }

    /// Waits until every cancel is decided.
    pub(super) fn stop(self) -> Vec<Producer> {
        *self.shared.phase.lock().unwrap() = Phase::Stopping;
        self.threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    }

    pub(super) fn abort(self) -> Vec<Producer> {
        *self.shared.phase.lock().unwrap() = Phase::Aborted;
        self.threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
    }
}

struct Application {
    producer: Producer,
    rng: StdRng,
    shared: Arc<Shared>,
    cancel_by: &'static [By],
    proxies: usize,
    /// The proxies that respond, with each of their writable brokers.
    targets: Vec<(Side, String)>,
    /// Cancels, and when to retry them.
    undecided: VecDeque<(Instant, Index)>,
}

impl Application {
    fn run(mut self) -> Producer {
        let (mut next_refresh, mut deadline) = (Instant::now(), None);
        loop {
            let phase = *self.shared.phase.lock().unwrap();
            if phase == Phase::Aborted || (phase == Phase::Stopping && self.undecided.is_empty()) {
                break;
            }
            if Instant::now() >= next_refresh {
                self.refresh_routes();
                next_refresh = Instant::now() + ROUTE_INTERVAL;
            }
            if let Some((at, broker)) = self.targets.choose(&mut self.rng).cloned() {
                self.recancel(at);
                if phase == Phase::Running {
                    self.step(at, broker);
                }
            }
            if phase == Phase::Stopping
                && Instant::now() > *deadline.get_or_insert(Instant::now() + TIMEOUT)
            {
                let details = format!("{} cancels stay undecided", self.undecided.len());
                self.producer.report.add(Violation::Stuck, details);
                break;
            }
            sleep(STEP_INTERVAL);
        }
        self.producer.disconnect();
        self.producer
    }

    fn refresh_routes(&mut self) {
        self.targets.clear();
        for at in 0..self.proxies {
            let brokers = self.producer.connect_all(at);
            self.targets.extend(brokers.into_iter().map(|broker| (at, broker)));
        }
    }

    fn step(&mut self, at: Side, broker: String) {
        self.producer.broker = Some(broker);
        let short_ms = self.rng.random_range(200..MAX_SHORT_DELAY_MS);
        let delay_ms = if self.rng.random_ratio(1, 6) { HOUR } else { short_ms };
        match (self.rng.random_range(0..20), self.recent_message()) {
            (0..5, Some(index)) => {
                let by = *self.cancel_by.choose(&mut self.rng).unwrap();
                self.cancel(at, by, index);
            }
            // After an undecided reschedule, the ledger would not know if a delay is still long.
            (5, Some(index)) if !is_long(self.producer.messages[index].due.earliest()) => {
                self.producer.reschedule(at, index, short_ms);
            }
            (6..10, _) => self.send_transaction(at, delay_ms),
            (10, _) => self.send(at, Kind::Batch, delay_ms),
            _ => self.send(at, Kind::Single, delay_ms),
        }
    }

    /// One that no cancel has reached.
    fn recent_message(&mut self) -> Option<Index> {
        let count = self.producer.messages.len();
        let index = self.rng.random_range(count.saturating_sub(RECENT)..count.max(1));
        let promise = self.producer.messages.get(index)?.promise;
        let is_retried = self.undecided.iter().any(|(_, it)| *it == index);
        (promise != Promise::Cancelled && !is_retried).then_some(index)
    }

    fn send(&mut self, at: Side, kind: Kind, delay_ms: i64) {
        let index = self.producer.send(at, kind, delay_ms);
        if self.producer.messages[index].response.code == OK {
            self.shared.progress.lock().unwrap().holds += 1;
        }
    }

    fn send_transaction(&mut self, at: Side, delay_ms: i64) {
        let index = self.producer.send(at, Kind::Half, delay_ms);
        let is_committed = self.rng.random_ratio(4, 5);
        let decision = if is_committed { Decision::Commit } else { Decision::Rollback };
        self.producer.end(self.rng.random_ratio(4, 5).then_some(at), index, decision);
        if self.producer.messages[index].promise == Promise::Arrives {
            self.shared.progress.lock().unwrap().commits += 1;
        }
    }

    fn recancel(&mut self, at: Side) {
        if let Some((_, index)) = self.undecided.pop_front_if(|(time, _)| *time <= Instant::now()) {
            // A recall needs the message's broker, which may be gone.
            self.cancel(at, By::UniqueKey, index);
        }
    }

    fn cancel(&mut self, at: Side, by: By, index: Index) {
        self.producer.broker = self.producer.messages[index].broker.clone();
        let outcome = self.producer.cancel(at, by, index);
        let message = &mut self.producer.messages[index];
        let is_held = message.response.code == OK && message.kind != Kind::Half;
        match &*outcome {
            "undecided" => self.undecided.push_back((Instant::now() + RETRY_INTERVAL, index)),
            "never" => self.shared.progress.lock().unwrap().cancels += 1,
            // The producer checks this only until the first undecided attempt.
            "unknown" | "delivered" if is_held && now_ms() < message.due.earliest() => {
                let details = format!("the cancel of {} gave {outcome}", message.record.key());
                self.producer.report.add(Violation::WrongResponse, details);
            }
            "delivered" => message.promise.require_arrival(),
            _ => {}
        }
    }
}

/// Whether a message stays pending until the audit reschedules it.
pub(super) fn is_long(due_ms: i64) -> bool {
    due_ms > now_ms() + HOUR / 2
}
