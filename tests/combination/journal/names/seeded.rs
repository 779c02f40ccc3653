//! Concurrent senders share names and retry, while proxies are killed.
//!
//! A run begins with a warm-up without outages, which lasts until each sender has cancelled a
//! message in time. On a slow machine, the outages may leave no room for that.

use std::fmt::Debug;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

use super::audit::{Operation, audit, has_timely_cancel};
use super::sender::{CLOSED, NamedSender, TIMED_OUT, named, with_expiry};
use super::{Test, expired_files};
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::journal::{A, B, Group, Side, TOPIC};
use crate::random::run_seeds;
use crate::report::{Case, Report};
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, HOUR, Kind, Setup};
use crate::wire::response::{BUSY, NOT_CANCELLED, OK, UNAVAILABLE};
use crate::wire::{Packet, Record};

const SENDERS: u64 = 4;
const OUTAGES: usize = 3;
const MAX_ATTEMPTS: usize = 4;
/// All senders use the same few names, which change this often, so that many have a last message.
const NAME_LIFETIME_MS: i64 = 700;
/// How long a request may wait in the broker on a busy machine.
const TRANSIT_MS: i64 = 1_000;
const NAMES_IN_USE: usize = 6;
const REQUIRED_COVERAGE: &[&str] = &[
    "names: cancelled",
    "names: committed",
    "names: delivered",
    "names: expired",
    "names: kept",
    "names: overtaken commit",
    "names: replaced",
    "names: retried",
    "names: stalled attempt rejected",
];

#[derive(Debug, Clone, Copy)]
enum Outage {
    Crash,
    Stop,
    Lose,
    Suspend,
}

/// The durations matter to no check. They vary what an outage meets.
#[derive(Debug)]
struct Step {
    after_ms: u64,
    lasts_ms: u64,
    side: Side,
    outage: Outage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deployment {
    Single,
    WithoutFastPath,
    WithJournal,
    /// With journals. A proxy with peers has no fast path.
    Pair,
}

struct Scenario {
    name: String,
    seed: u64,
    deployment: Deployment,
    proxies: usize,
    steps: Vec<Step>,
}

impl Case for Scenario {
    fn name(&self) -> &str {
        &self.name
    }

    fn setup(&self) -> impl Debug {
        &self.steps
    }
}

#[test]
fn names_keep_their_promises_on_one_proxy() {
    run_seeds(0..2, REQUIRED_COVERAGE, |seed| generate(seed, Deployment::Single), run);
}

#[test]
fn names_keep_their_promises_without_the_fast_path() {
    run_seeds(0..2, REQUIRED_COVERAGE, |seed| generate(seed, Deployment::WithoutFastPath), run);
}

#[test]
fn names_keep_their_promises_with_one_journal() {
    run_seeds(0..2, REQUIRED_COVERAGE, |seed| generate(seed, Deployment::WithJournal), run);
}

#[test]
fn names_keep_their_promises_on_a_pair_with_journals() {
    run_seeds(0..3, REQUIRED_COVERAGE, |seed| generate(seed, Deployment::Pair), run);
}

fn generate(seed: u64, deployment: Deployment) -> Scenario {
    use Outage::{Crash, Lose, Stop, Suspend};
    let proxies = if deployment == Deployment::Pair { 2 } else { 1 };
    let outages: &[_] = match proxies {
        1 => &[Crash, Crash, Stop],
        _ => &[Crash, Lose, Crash, Stop, Lose, Suspend],
    };
    let rng = &mut StdRng::seed_from_u64(seed);
    let step = |number| Step {
        after_ms: rng.random_range(1_000..4_000),
        lasts_ms: rng.random_range(0..2_500 * proxies as u64),
        side: rng.random_range(0..proxies),
        // Consecutive seeds cover every kind.
        outage: outages[(seed as usize % outages.len() * OUTAGES + number) % outages.len()],
    };
    let steps = (0..OUTAGES).map(step).collect();
    Scenario { name: format!("names-{deployment:?}-{seed}"), seed, deployment, proxies, steps }
}

/// One sending thread, and what it has done.
struct Workload {
    sender: NamedSender,
    rng: StdRng,
    proxies: usize,
    /// During the warm-up, the names stay the same and the delays are longer.
    is_warming_up: bool,
    operations: Vec<Operation>,
    report: Report,
}

impl Workload {
    fn message(&mut self, modes: &[&str]) -> Record {
        let rng = &mut self.rng;
        let (generation, delays_ms) = match self.is_warming_up {
            true => (0, 3_000..8_000),
            false => (now_ms() / NAME_LIFETIME_MS, 1..3_000),
        };
        let name = format!("{generation}-{}", rng.random_range(0..NAMES_IN_USE));
        let delay_ms = if rng.random_ratio(1, 8) { 0 } else { rng.random_range(delays_ms) };
        let message = named(&name, modes[rng.random_range(0..modes.len())], delay_ms);
        match [1, 300, HOUR].get(rng.random_range(0..8)) {
            Some(lateness_ms) => with_expiry(message, *lateness_ms),
            None => message,
        }
    }

    fn step(&mut self) {
        const MODES: [&str; 6] = ["", "replace", "replace", "keep", "keep", "cancel"];
        let (kind, count, modes) = match self.rng.random_range(0..16) {
            0 => return self.stalled_send(),
            1 | 2 => return self.transaction(),
            3 | 4 => (Kind::Batch, 3, &MODES[..]),
            _ => (Kind::Single, 1, &MODES[..]),
        };
        let messages: Vec<_> = (0..count).map(|_| self.message(modes)).collect();
        self.send(kind, &messages);
    }

    fn trace(&mut self, at: Side, messages: &[Record], start_ms: i64, response: &Packet) {
        let describe = |it: &Record| {
            let due = it.get(super::sender::DUE);
            format!("{} {} {} {due}", it.key(), it.get("SCHEDULE_MODE"), it.get("SCHEDULE_NAME"))
        };
        let messages: Vec<_> = messages.iter().map(describe).collect();
        let Packet { code, remark, .. } = response;
        let took_ms = now_ms() - start_ms;
        let line = format!("{at}: {messages:?} -> {code} after {took_ms} ms {remark}");
        self.report.trace.push((now_ms(), line));
        self.report.count(format!("names: code {code}"));
    }

    fn send(&mut self, kind: Kind, messages: &[Record]) {
        let mut first_ms = None;
        let mut has_timed_out = false;
        for attempt in 1..=MAX_ATTEMPTS {
            let at = self.rng.random_range(0..self.proxies);
            let start_ms = now_ms();
            let first_ms = *first_ms.get_or_insert(start_ms);
            let response = self.sender.send(at, kind, messages);
            self.trace(at, messages, start_ms, &response);
            has_timed_out |= response.code == TIMED_OUT;
            let code = response.code;
            assert!(
                matches!(code, TIMED_OUT..=OK | BUSY | 10..=12 | UNAVAILABLE | NOT_CANCELLED),
                "{response:?}"
            );
            if ![OK, NOT_CANCELLED].contains(&code) && attempt < MAX_ATTEMPTS {
                sleep(Duration::from_millis(if code == CLOSED { 100 } else { 20 }));
                continue;
            }
            if code == OK && attempt > 1 {
                self.report.count("names: retried");
            }
            let has_kept = kind == Kind::Batch || response.remark.contains("kept");
            let operation = |message: &Record| Operation {
                message: message.clone(),
                active_ms: first_ms..if has_timed_out { i64::MAX } else { now_ms() },
                last_ms: start_ms..now_ms(),
                code,
                may_have_kept: has_kept && message.get("SCHEDULE_MODE") == "keep",
                prepared_ms: None,
            };
            return self.operations.extend(messages.iter().map(operation));
        }
    }

    /// The first attempt arrives after its retry and a cancel. If it is rejected, it must not arrive.
    fn stalled_send(&mut self) {
        let messages = [Record { born_ms: now_ms(), ..self.message(&["replace"]) }];
        sleep(Duration::from_millis(200));
        for mode in ["replace", "cancel"] {
            self.send(Kind::Single, &[named(messages[0].get("SCHEDULE_NAME"), mode, 500)]);
        }
        let at = self.rng.random_range(0..self.proxies);
        let start_ms = now_ms();
        let response = self.sender.send_as_born(at, Kind::Single, &messages);
        self.trace(at, &messages, start_ms, &response);
        if response.remark.contains("after it was sent") {
            return self.report.count("names: stalled attempt rejected");
        }
        let [message] = messages;
        self.operations.push(Operation {
            message,
            active_ms: start_ms..if response.code == TIMED_OUT { i64::MAX } else { now_ms() },
            last_ms: start_ms..now_ms(),
            code: response.code,
            may_have_kept: false,
            prepared_ms: None,
        });
    }

    fn transaction(&mut self) {
        let at = self.rng.random_range(0..self.proxies);
        let messages = [self.message(&["replace"])];
        let start_ms = now_ms();
        let half = self.sender.send(at, Kind::Half, &messages);
        if half.code != OK || self.rng.random_ratio(1, 5) {
            return self.sender.abandon(&messages[0]);
        }
        let prepared_ms = Some(now_ms());
        if self.rng.random() {
            sleep(Duration::from_millis(2));
            let mode = if self.rng.random() { "cancel" } else { "replace" };
            self.send(Kind::Single, &[named(messages[0].get("SCHEDULE_NAME"), mode, 500)]);
        }
        let response = self.sender.end(at, &messages[0], &half, Decision::Commit);
        self.trace(at, &messages, start_ms, &response);
        let is_complete = response.code == OK && response.remark.is_empty();
        let [message] = messages;
        self.operations.push(Operation {
            message,
            active_ms: start_ms..if is_complete { now_ms() } else { i64::MAX },
            last_ms: start_ms..now_ms(),
            // A check-back completes the commit otherwise.
            code: OK,
            may_have_kept: false,
            prepared_ms,
        });
    }
}

/// Ends the load even if an outage panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn start(deployment: Deployment) -> Test {
    let create = match deployment {
        Deployment::Single | Deployment::WithoutFastPath => Test::new,
        Deployment::WithJournal | Deployment::Pair => Test::with_timed_journals,
    };
    let mut test = create(Setup::default()).with_short_timeouts();
    if deployment == Deployment::WithoutFastPath {
        let variable = ("ROCKETMQ_TIMER_PROXY_TEST_FAST_PATH", "false".into());
        test.group.members[A].settings.env.push(variable);
    }
    if deployment == Deployment::Pair {
        test.group.start_pair();
    } else {
        test.start(A);
    }
    test
}

fn run(scenario: &Scenario) -> Report {
    let mut test = start(scenario.deployment);
    let is_over = &AtomicBool::new(false);
    let warming_up = &AtomicU64::new(SENDERS);
    let mut report = Report::default();
    let mut operations = Vec::new();
    let mut expired = String::new();
    scope(|scope| {
        let start = |number| {
            let mut workload = Workload {
                sender: NamedSender::new(&test.group),
                rng: StdRng::seed_from_u64(scenario.seed.wrapping_mul(100).wrapping_add(number)),
                proxies: scenario.proxies,
                is_warming_up: true,
                operations: Vec::new(),
                report: Report::default(),
            };
            workload.sender.transactions = test.sender.transactions.clone();
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    workload.step();
                    if workload.is_warming_up && has_timely_cancel(&workload.operations) {
                        workload.is_warming_up = false;
                        warming_up.fetch_sub(1, Ordering::Relaxed);
                    }
                    sleep(Duration::from_millis(50));
                }
                workload
            })
        };
        let threads: Vec<_> = (0..SENDERS).map(start).collect();
        let stop = StopOnDrop(is_over);
        let is_warm = || (warming_up.load(Ordering::Relaxed) == 0).then_some(());
        poll_until(TIMEOUT, || "a timely cancel by each sender".into(), is_warm);
        for step in &scenario.steps {
            sleep(Duration::from_millis(step.after_ms));
            report.trace.push((now_ms(), format!("{step:?}")));
            apply(&mut test.group, step, &mut expired);
            report.trace.push((now_ms(), "the outage is over".into()));
        }
        sleep(Duration::from_secs(1));
        drop(stop);
        for workload in threads.into_iter().map(|thread| thread.join().unwrap()) {
            operations.extend(workload.operations);
            report.merge(workload.report);
        }
    });
    settle(&mut test);
    (0..scenario.proxies).for_each(|side| read_expired(&test.group, side, &mut expired));
    let arrivals = test.broker.read_topic(TOPIC);
    let suspensions = scenario.steps.iter().filter(|it| matches!(it.outage, Outage::Suspend));
    let transit_ms = TRANSIT_MS + suspensions.map(|it| it.lasts_ms as i64).sum::<i64>();
    report.merge(audit(&operations, &arrivals, &expired, transit_ms));
    report.trace.extend(arrivals.iter().map(|it| (it.stored_ms, format!("  stored {}", it.key()))));
    report.proxy_log = test.group.logs();
    report
}

fn read_expired(group: &Group, side: Side, text: &mut String) {
    text.extend(expired_files(group, side).iter().map(|file| fs::read_to_string(file).unwrap()));
}

fn apply(group: &mut Group, Step { lasts_ms, side, outage, .. }: &Step, expired: &mut String) {
    match outage {
        Outage::Crash => group.crash(*side),
        Outage::Stop => group.stop(*side),
        Outage::Suspend => group.process(*side).signal(Signal::STOP),
        Outage::Lose => {
            group.crash(*side);
            read_expired(group, *side, expired);
            group.lose(*side);
        }
    }
    sleep(Duration::from_millis(*lasts_ms));
    match outage {
        Outage::Suspend => group.process(*side).signal(Signal::CONT),
        _ => group.start_unsettled(*side),
    }
}

/// Waits until every transaction has ended and every message has completed.
fn settle(test: &mut Test) {
    if test.group.running() == [A, B] {
        test.group.await_recovery();
    }
    let is_settled = || {
        test.sender.connect(A);
        let has_open_halves = !test.broker.open_halves().is_empty();
        let listed = test.group.api(A, "GET", "timers?limit=1", "").json();
        let is_empty = |field: &str| listed[field].as_array().is_none_or(Vec::is_empty);
        let is_complete =
            listed["messages"].is_array() && is_empty("problems") && is_empty("unanswered");
        (!has_open_halves && is_complete && is_empty("messages")).then_some(())
    };
    let describe = || {
        let listed = test.group.api(A, "GET", "timers", "").body;
        format!("the last message: {:?} {listed}", test.broker.open_halves())
    };
    poll_until(TIMEOUT, describe, is_settled);
    test.await_nothing_pending();
}
