//! Two proxies that hand messages to each other, with or without `--peers`.
//!
//! ```text
//! client ─► proxy A ─► model broker      A ─► relay ─► admin port of B
//! client ─► proxy B ─► model broker      B ─► relay ─► admin port of A
//! ```
//!
//! Both models pose as the same broker. Keeping them apart shows which proxy made each delivery.
//! `seeded` runs generated [`Step`]s, and `directed` drives a [`Pair`] itself. Either way every
//! response is entered in the ledger, which `audit` checks at the end.

mod audit;
mod changes;
mod directed;
pub(crate) mod interceptor;
mod node;
mod pauses;
mod seeded;
mod sends;
mod step;
mod transfers;
mod workload;

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use self::interceptor::Mode;
use self::node::Node;
use self::pauses::Pause;
use self::sends::Receipt;
use self::step::Step;
use crate::child_guard::now_ms;
use crate::endpoint::Endpoint;
use crate::fault::FaultRelay;
use crate::http::{Request, Response};
use crate::ledger::Ledger;
use crate::model::Model;
use crate::process::Settings;
use crate::report::{Report, Violation};
use crate::runner::TIMEOUT;
use crate::scenario::Setup;
use crate::timeouts::Timeouts;

/// An index into [`Pair::nodes`].
type Side = usize;
const A: Side = 0;
const B: Side = 1;

const TOPIC: &str = "Orders";
/// The producer group, and a key of every message.
const GROUP: &str = "shop";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn other(side: Side) -> Side {
    1 - side
}

/// The value of `--peers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Peers {
    None,
    Other,
    /// Includes the proxy itself, as a DNS name for all proxies does.
    Both,
}

struct Pair {
    nodes: [Node; 2],
    /// Each node has its own master. Both list this broker, which makes them one cluster.
    _slave: Model,
    peers: Peers,
    ledger: Ledger,
    /// Indexed like the ledger.
    receipts: Vec<Receipt>,
    timeouts: Timeouts,
    pauses: Vec<Pause>,
    /// Every exported line, with the proxy that wrote it and the message's unique key.
    exported: Vec<(Side, String, String)>,
    /// Import requests that are still in the network, with their targets.
    delayed_imports: Vec<(Side, Request)>,
    /// The number of evacuations in progress.
    evacuations: usize,
    /// A proxy is being killed during the current step.
    dying: bool,
    /// A wait has timed out. The scenario has failed, so later waits are kept short.
    timed_out: bool,
    report: Report,
}

impl Pair {
    fn start(peers: Peers, configure: impl Fn(Side, &mut Settings)) -> Self {
        let relays = [A, B].map(|side| (side, FaultRelay::spawn_http(None)));
        let addresses = relays.each_ref().map(|(_, relay)| relay.address());
        let slave = Model::start(Setup::default());
        let nodes = relays.map(|(side, relay)| {
            Node::new(relay, &slave, |settings| {
                let list = match peers {
                    Peers::None => None,
                    Peers::Other => Some(addresses[other(side)].clone()),
                    Peers::Both => Some(addresses.join(",")),
                };
                settings.flags.extend(list.map(|list| format!("--peers={list}")));
                configure(side, settings);
            })
        });
        Self {
            nodes,
            _slave: slave,
            peers,
            // Two proxies promise no order between them.
            ledger: Ledger { deliveries_rejected: true, ..Ledger::default() },
            receipts: Vec::new(),
            timeouts: Timeouts::default(),
            pauses: Vec::new(),
            exported: Vec::new(),
            delayed_imports: Vec::new(),
            evacuations: 0,
            dying: false,
            timed_out: false,
            report: Report::default(),
        }
    }

    fn step(&mut self, step: &Step) {
        self.trace(format!("{step:?}"));
        match *step {
            Step::Send(at, ref send) => drop(self.send(at, send)),
            Step::RepeatCommit(id) => self.repeat_commit(id),
            Step::Cancel(at, by, id) => drop(self.cancel(at, by, id)),
            Step::CancelList(at, ref names) => drop(self.cancel_list(at, names)),
            Step::Recall(at, id) => drop(self.recall(at, id)),
            Step::Reschedule(at, by, id, delay_ms) => drop(self.reschedule(at, by, id, delay_ms)),
            Step::Evacuate(evacuation, ref meanwhile) => {
                self.evacuate_while(evacuation, |this| {
                    meanwhile.iter().for_each(|one| this.step(one))
                });
            }
            Step::DeliverDelayedImports => self.deliver_delayed_imports(),
            Step::Export(at) => drop(self.export(at)),
            Step::Reimport(at) => self.reimport(at),
            Step::Timeout(at, step) => self.timeout(at, step),
            Step::Pause(at) => self.pause(at),
            Step::Resume(at) => self.resume(at),
            Step::Idle(ms) => sleep(Duration::from_millis(ms)),
            Step::Kill(side) => self.kill(side),
            Step::KillDuring(side, micros, ref step) => self.kill_during(side, micros, step),
            Step::Heal => self.heal(),
        }
    }

    fn trace(&mut self, line: String) {
        self.report.trace.push((now_ms(), line));
    }

    /// The admin address under which the other proxy knows this one.
    fn address(&self, side: Side) -> String {
        self.nodes[side].relay.address()
    }

    /// Calls `/api/v1/{path}`, starting the proxy if it is down. Status 0 means no response.
    fn api(&mut self, at: Side, method: &str, path: &str, body: &str) -> Response {
        self.nodes[at].start();
        let response = Endpoint::of(&self.nodes[at].process).api(method, path, body);
        let Response { status, body: text, .. } = &response;
        self.trace(format!("  {at}: {method} {path} {body:.80} -> {status} {text:.600}"));
        response
    }

    /// Whether no fault or evacuation is active, so that requests must get decided.
    fn is_healthy(&self) -> bool {
        let is_reachable = |node: &Node| node.running && node.interceptor.mode() == Mode::Open;
        !self.dying && self.evacuations == 0 && self.nodes.iter().all(is_reachable)
    }

    /// Repeats `done` until it returns true. A timeout is a violation.
    fn wait_for(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let limit = crate::variable("TIMEOUT").map_or(TIMEOUT, Duration::from_secs);
        let deadline = Instant::now() + if self.timed_out { Duration::from_secs(3) } else { limit };
        while !done(self) {
            if Instant::now() > deadline {
                self.timed_out = true;
                return self.report.add(Violation::Stuck, format!("timed out waiting for {what}"));
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn kill(&mut self, side: Side) {
        if self.nodes[side].running {
            self.nodes[side].kill();
            self.trace(format!("  {side}: killed"));
            let when = if self.evacuations > 0 { "during" } else { "outside" };
            self.report.count(format!("kill -9: {when} an evacuation"));
        }
    }

    fn kill_during(&mut self, side: Side, micros: u64, step: &Step) {
        self.connect(A);
        self.connect(B);
        let kill = self.nodes[side].killer();
        self.dying = true;
        scope(|scope| {
            scope.spawn(|| {
                sleep(Duration::from_micros(micros));
                kill();
            });
            self.step(step);
        });
        self.dying = false;
        self.kill(side);
    }

    fn heal(&mut self) {
        for node in &mut self.nodes {
            node.interceptor.set_mode(Mode::Open);
            node.start();
        }
    }
}
