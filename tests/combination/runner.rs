//! Executes a scenario step by step, checks each response and records it in the ledger.

mod faults;
mod retries;
mod send;
mod series;
mod settle;
mod store;
mod timers;
mod transactions;

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::accounts::Sender;
use crate::backend::Backend;
use crate::child_guard::now_ms;
use crate::client::{CLIENT_TIMEOUT, Client, Transactions, broker_address};
use crate::contract::{Conditions, Expected};
use crate::endpoint::Exported;
use crate::ledger::Ledger;
use crate::model::{INJECTED, Model};
use crate::proxy::Proxy;
use crate::report::{Report, Violation};
use crate::scenario::{Caller, Fault, MessageId, Scenario, Setup, Step, Topic};
use crate::timeouts::{self, Timeouts};
use crate::wire::Packet;
use crate::wire::response::{BUSY, OK, UNCONFIRMED};

/// The limit for anything that must happen. It exceeds the proxy's longest backoff, 60 s.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(75);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn run_on_model(scenario: &Scenario) -> Report {
    run(scenario, &Model::start(scenario.setup))
}

pub(crate) fn run(scenario: &Scenario, backend: &dyn Backend) -> Report {
    for topic in [Topic::Held, Topic::Skipped] {
        backend.create_topic(&scenario.topic_name(topic, 0));
    }
    if scenario.setup.store.is_some() {
        backend.create_topic(timeouts::TOPIC);
    }
    if scenario.steps.iter().any(|step| matches!(step, Step::Series { .. })) {
        backend.create_topic(series::TOPIC);
    }
    if scenario.steps.iter().any(Step::is_send_back) {
        backend.create_topic(&scenario.retry_topic());
    }
    for step in &scenario.steps {
        let (Step::Inject(codes, fault), Some(model)) = (step, backend.model()) else { break };
        model.inject(codes, *fault);
    }
    let (proxy, clock) = Proxy::start(scenario, &backend.namesrv());
    let mut runner = Runner {
        scenario,
        setup: scenario.setup,
        backend,
        client: None,
        proxy,
        broker_address: None,
        transactions: Transactions::default(),
        receipts: BTreeMap::new(),
        conditions: Conditions::default(),
        faults: Vec::new(),
        has_config_fault: false,
        dying: false,
        broker_known: false,
        timed_out: false,
        is_disk_full: false,
        exports: Vec::new(),
        timeouts: Timeouts::default(),
        ledger: Ledger { clock, ..Ledger::default() },
        report: Report::default(),
    };
    for step in &scenario.steps {
        runner.step(step);
    }
    runner.finish()
}

struct Runner<'a> {
    scenario: &'a Scenario,
    setup: Setup,
    backend: &'a dyn Backend,
    client: Option<Client>,
    proxy: Proxy,
    /// The proxy's port for the broker, from the route.
    broker_address: Option<String>,
    transactions: Transactions,
    /// Successful send responses, under the first message of their request.
    receipts: BTreeMap<MessageId, Packet>,
    conditions: Conditions,
    faults: Vec<Fault>,
    /// One of them affects requests for the configuration.
    has_config_fault: bool,
    /// The proxy is being killed during the current step.
    dying: bool,
    /// The running proxy process has held a message for the current broker.
    broker_known: bool,
    /// A wait has timed out. The scenario has failed, so later waits are kept short.
    timed_out: bool,
    /// Free space is below `--min-free`.
    is_disk_full: bool,
    exports: Vec<Vec<Exported>>,
    timeouts: Timeouts,
    ledger: Ledger,
    report: Report,
}

impl Runner<'_> {
    fn step(&mut self, step: &Step) {
        self.trace(format!("{step:?}"));
        match *step {
            Step::Send(ref send) => self.send(send),
            Step::End(id, decision, via) => self.end_transaction(id, decision, via),
            Step::ForeignCommit(id, caller) => self.foreign_commit(id, caller),
            Step::Recall(id, caller) => self.recall(id, caller),
            Step::Query(id, caller) => self.query(id, caller),
            Step::View(id, caller) => self.view(id, caller),
            Step::SendBack(id) => self.send_back(id),
            Step::Cancel(id) => self.cancel(id),
            Step::Reschedule(id, delay_ms) => self.reschedule(id, delay_ms),
            Step::Series { name, is_cancel } => series::change(self, name, is_cancel),
            Step::Idle(ms) => sleep(Duration::from_millis(ms)),
            Step::Inject(codes, fault) => self.inject(codes, fault),
            Step::Heal => self.heal(),
            Step::CloseStalledConnections => self.close_stalled_connections(),
            Step::ReplaceBroker => self.replace_broker(),
            Step::ExhaustCheckBacks => self.exhaust_check_backs(),
            Step::ChangeSecret(account) => self.change_secret(account),
            Step::Kill => self.restart(),
            Step::KillDuring(micros, ref step) => self.kill_during(micros, step),
            Step::BreakIndex => self.break_index(),
            Step::RepairIndex => self.repair_index(),
            Step::Export => self.export(),
            Step::Import(choice) => self.import(choice),
            Step::Timeout(step) => self.timeout(step),
            Step::ShiftClock(by_ms) => self.step_clock(by_ms),
            Step::RestartWithClock(by_ms) => self.restart_with_clock(by_ms),
            Step::CrossBoundary => self.cross_boundary(),
            Step::Checkpoint => self.checkpoint(),
            Step::AwaitCompaction => self.await_compaction(),
            Step::AwaitSpill => self.await_spill(),
            Step::FillDisk => self.fill_disk(),
            Step::FreeDisk => self.free_disk(),
            Step::Damage(kind, damage) => self.damage(kind, damage),
        }
    }

    fn trace(&mut self, line: String) {
        self.report.trace.push((now_ms(), line));
    }

    /// Whether no fault is active, so that valid requests must succeed.
    fn is_healthy(&self) -> bool {
        self.faults.is_empty() && !self.dying && !self.conditions.index_broken && !self.is_disk_full
    }

    /// Repeats `done` until it returns true. A timeout is a violation.
    fn wait_for(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let limit = crate::variable("TIMEOUT").map_or(TIMEOUT, Duration::from_secs);
        let deadline = Instant::now() + if self.timed_out { CLIENT_TIMEOUT } else { limit };
        while !done(self) {
            if Instant::now() > deadline {
                self.timed_out = true;
                return self.report.add(Violation::Stuck, format!("timed out waiting for {what}"));
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Makes sure that the client is connected. During a fault this is a single attempt.
    fn connect(&mut self) {
        if !self.dying && !self.client.as_ref().is_some_and(Client::is_open) {
            self.wait_for("a connection", |this| {
                this.client = this.try_connect();
                this.client.is_some() || !this.faults.is_empty()
            });
        }
    }

    fn try_connect(&mut self) -> Option<Client> {
        if self.broker_address.is_none() {
            let topic = self.scenario.topic_name(Topic::Held, 0);
            self.broker_address = broker_address(&self.proxy.process.namesrv, &topic);
        }
        let address = self.broker_address.as_ref()?;
        Client::producer(address, &self.scenario.name, self.transactions.clone())
    }

    /// Signs and sends one request. With `strict`, it waits as long as a response may take.
    fn call(&mut self, caller: Caller, mut request: Packet, strict: bool) -> Option<Packet> {
        self.connect();
        request.ext.extend(caller.marker.map(|marker| (marker.into(), "true".into())));
        self.conditions.publisher_seen |= caller.sender == Sender::Publisher;
        let timeout = if strict { TIMEOUT } else { CLIENT_TIMEOUT };
        let response = self.client.as_mut()?.call(caller.sender.sign(request), timeout);
        self.trace(format!("  -> {}", describe(response.as_ref())));
        response
    }

    /// Checks a response against the contract. Without `strict`, a request may also time out or
    /// fail with a retryable error.
    fn check_response(
        &mut self,
        what: &str,
        expected: Expected,
        response: Option<&Packet>,
        strict: bool,
    ) {
        let code = response.map(|response| response.code);
        let succeeded = matches!(code, Some(OK | UNCONFIRMED));
        let excused =
            !strict && response.is_none_or(|one| one.code == BUSY || one.remark.contains(INJECTED));
        let violation = match expected {
            Expected::Deny if succeeded => Violation::Unauthorized,
            Expected::Accept if !succeeded && !excused => Violation::WrongResponse,
            Expected::Reject(wanted) if code != Some(wanted) && !excused => {
                Violation::WrongResponse
            }
            _ if code.is_none() && strict => Violation::WrongResponse,
            _ => return self.report.count(format!("responses: {expected:?}")),
        };
        let details = format!("{what}: expected {expected:?}, got {}", describe(response));
        self.report.add(violation, details);
    }
}

fn describe(response: Option<&Packet>) -> String {
    response.map_or("no response".into(), |one| format!("code {} {:.160}", one.code, one.remark))
}
