//! Proxies with `--journal` in front of one broker.
//!
//! ```text
//! producers ─► proxy a ─┬─► broker: Orders, RTP_JOURNAL_a, RTP_JOURNAL_b
//!           ─► proxy b ─┘
//! ```
//!
//! `seeded` injects random faults under load, `stock` loses machines in front of replicated stock
//! brokers, `directed` covers bad input, `released` the journals of earlier releases, and
//! `operations` what operators do to a stock cluster and its proxies. A [`Producer`] records what
//! each response promises, and `audit` checks that at the end. `names` has its own of both, for
//! named and expiring messages. `scale` measures a pair in front of many brokers.

mod audit;
mod broker_relay;
mod directed;
mod imports;
mod lease;
mod names;
mod operations;
mod producer;
mod released;
mod scale;
mod seeded;
mod stock;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use test_support::settle::{Goal, await_proxies};

use self::lease::{DEFAULT_LEASE, LONG_LEASE, SHORT_LEASE};
use self::producer::Producer;
use crate::accounts::Account;
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::client::CLIENT_TIMEOUT;
use crate::command::binary_under_test;
use crate::endpoint::Endpoint;
use crate::http::{Request, Response};
use crate::model::Model;
use crate::process::{ProxyProcess, Settings};
use crate::proxy::create_store;
use crate::report::Report;
use crate::runner::TIMEOUT;
use crate::scenario::Setup;

/// An index into [`Group::members`].
type Side = usize;
const A: Side = 0;
const B: Side = 1;
const NAMES: [&str; 3] = ["a", "b", "c"];

const TOPIC: &str = "Orders";
/// The producer group, and a key of every message.
const GROUP: &str = "shop";

fn journal_topic(side: Side) -> String {
    format!("RTP_JOURNAL_{}", NAMES[side])
}

fn copy_dir(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// The timeouts of the proxies and their clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Timeouts {
    /// A request does not time out on a busy machine. Leases are not lengthened.
    Long,
    /// As in production, for a test that lets them expire.
    Short,
}

struct Member {
    /// Stays the same when the machine is replaced.
    endpoint: Endpoint,
    settings: Settings,
    process: Option<ProxyProcess>,
}

impl Member {
    fn new(side: Side, namesrv: &str, lease: Duration) -> Self {
        let name = format!("--name={}", NAMES[side]);
        let lease = format!("--journal-lease={}ms", lease.as_millis());
        let mut settings = Settings::temporary(binary_under_test(crate::BINARY), namesrv).flags(&[
            "--scrub-rate=0B",
            "--journal",
            &name,
            &lease,
        ]);
        settings.has_short_timeouts = true;
        settings.reserve_ports();
        let endpoint = Endpoint {
            namesrv: settings.listen.clone(),
            admin: settings.admin.clone(),
            data_dir: settings.data_dir.clone(),
        };
        Self { endpoint, settings, process: None }
    }
}

struct Group {
    members: Vec<Member>,
    lease: Duration,
    /// The times at which a delivery may go unrecorded, and so be repeated.
    faults: Vec<Range<i64>>,
    /// Whether a proxy has come back with changes that it had not journaled.
    may_repeat_commits: bool,
    /// They make restarts quick, but limit the size of a message.
    has_small_segments: bool,
    stores: u64,
}

impl Group {
    /// Two proxies with journals and the timeouts of a release, not started yet.
    fn new(namesrv: &str, lease: Duration) -> Self {
        Self {
            members: [A, B].map(|side| Member::new(side, namesrv, lease)).into(),
            lease,
            faults: Vec::new(),
            may_repeat_commits: false,
            has_small_segments: true,
            stores: 0,
        }
    }

    /// Call this before the proxies start, and before clients are created.
    fn set_timeouts(&mut self, timeouts: Timeouts) {
        for member in &mut self.members {
            member.settings.has_short_timeouts = timeouts == Timeouts::Short;
        }
    }

    /// How long a client of these proxies waits for a response.
    fn client_timeout(&self) -> Duration {
        if self.members[A].settings.has_short_timeouts { CLIENT_TIMEOUT } else { TIMEOUT }
    }

    /// Makes the proxies peers and each other's standby, starts them, and waits until they have
    /// settled.
    #[track_caller]
    fn start_pair(&mut self) {
        self.configure_pair();
        self.start_both();
    }

    fn configure_pair(&mut self) {
        for (side, other) in [(A, B), (B, A)] {
            let peers = self.members[other].endpoint.admin.clone();
            self.set_flag(side, "--peers", &peers);
            self.set_flag(side, "--standby-for", NAMES[other]);
        }
    }

    /// Starts `b` before `a` can take its journal over, and waits until they have settled.
    #[track_caller]
    fn start_both(&mut self) {
        self.start_unsettled(A);
        self.start_unsettled(B);
        self.settle();
    }

    fn flags(&mut self, side: Side) -> &mut Vec<String> {
        &mut self.members[side].settings.flags
    }

    /// It takes effect at the next start.
    fn set_flag(&mut self, side: Side, flag: &str, value: &str) {
        self.members[side].settings.set_flag(flag, value);
    }

    fn remove_flag(&mut self, side: Side, flag: &str) {
        self.members[side].settings.remove_flag(flag);
    }

    fn use_account(&mut self, side: Side, account: Account) {
        self.members[side].settings.set_account(&account.key(), &account.secret());
    }

    fn data_dir(&self, side: Side) -> PathBuf {
        self.members[side].settings.data_dir.clone()
    }

    /// All output of `check` with the flags of a proxy.
    fn check_report(&self, side: Side) -> String {
        let serve = self.members[side].settings.command();
        let mut check = Command::new(serve.get_program());
        let output = check.arg("check").args(serve.get_args().skip(1)).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    fn process(&self, side: Side) -> &ProxyProcess {
        self.members[side].process.as_ref().expect("the proxy is running")
    }

    fn running(&self) -> Vec<Side> {
        (0..self.members.len()).filter(|side| self.members[*side].process.is_some()).collect()
    }

    /// Starts a proxy if it is down, and waits until it has settled.
    #[track_caller]
    fn start(&mut self, side: Side) {
        self.start_unsettled(side);
        self.process(side).settle();
    }

    /// For a test of the startup. It waits only for the ready line.
    fn start_unsettled(&mut self, side: Side) {
        if self.has_small_segments && !self.data_dir(side).exists() {
            self.stores += 1;
            create_store(&self.data_dir(side), self.stores);
        }
        let Member { process, settings, .. } = &mut self.members[side];
        process.get_or_insert_with(|| ProxyProcess::start_unsettled(settings.clone()));
    }

    /// Waits until the running proxies have no unfinished work, except for what a fault blocks,
    /// and until their standbys have caught up.
    #[track_caller]
    fn settle(&self) {
        self.await_goal(Goal::Settled);
    }

    /// Like [`Self::settle`], after the last fault has ended: no work may remain blocked.
    #[track_caller]
    fn await_recovery(&self) {
        self.await_goal(Goal::Recovered);
    }

    #[track_caller]
    fn await_goal(&self, goal: Goal) {
        let running = self.running().into_iter().map(|side| self.process(side));
        let proxies = running.filter(|it| !it.is_frozen()).map(ProxyProcess::admin_server);
        await_proxies(&Vec::from_iter(proxies), goal);
    }

    /// kill -9.
    fn crash(&mut self, side: Side) {
        let start = now_ms();
        self.members[side].process = None;
        self.note_fault(start);
        self.may_repeat_commits = true;
    }

    /// kill -9, and the directory is deleted.
    fn lose(&mut self, side: Side) {
        let may_repeat_commits = self.may_repeat_commits;
        self.crash(side);
        self.may_repeat_commits = may_repeat_commits;
        std::fs::remove_dir_all(self.data_dir(side)).unwrap();
    }

    fn stop(&mut self, side: Side) {
        self.members[side].process.take().expect("the proxy is running").stop();
    }

    /// Records a fault that ends now. The documented bound on duplicates starts a lease earlier.
    fn note_fault(&mut self, start_ms: i64) {
        /// A request that was written before a kill may wait this long in the broker.
        const IN_TRANSIT_MS: i64 = 1_000;
        self.faults.push(start_ms - self.lease.as_millis() as i64..now_ms() + IN_TRANSIT_MS);
    }

    fn producer(&self) -> Producer {
        let endpoints = self.members.iter().map(|member| member.endpoint.clone());
        Producer::new(endpoints.collect(), self.client_timeout())
    }

    fn api(&self, at: Side, method: &str, path: &str, body: &str) -> Response {
        self.members[at].endpoint.api(method, path, body)
    }

    /// The rows of `journal` at a proxy, without those of its peers.
    fn own_queues(&self, at: Side) -> Vec<Value> {
        let body = self.members[at].endpoint.send(Request::api("GET", "journal").local()).json();
        body["journals"].as_array().cloned().unwrap_or_default()
    }

    /// What the proxy `at` itself reports about the queues of one journal.
    fn queues_of(&self, at: Side, journal: &str) -> Vec<Value> {
        let mut queues = self.own_queues(at);
        queues.retain(|it| it["journal"] == journal);
        queues
    }

    /// What the proxy `at` itself reports about the journal of `of` on the first broker.
    fn journal(&self, at: Side, of: Side) -> Value {
        let mut queues = self.queues_of(at, NAMES[of]).into_iter();
        queues.find(|it| it["broker"] != "broker-b").unwrap_or_default()
    }

    #[track_caller]
    fn await_journal(&self, at: Side, of: Side, condition: impl Fn(&Value) -> bool) -> Value {
        let caller = std::panic::Location::caller();
        let describe = || format!("the state at {caller}; it is {}", self.journal(at, of));
        poll_until(TIMEOUT, describe, || Some(self.journal(at, of)).filter(&condition))
    }

    #[track_caller]
    fn await_owner(&self, at: Side, of: Side) -> Value {
        self.await_journal(at, of, |it| it["role"] == "owner")
    }

    #[track_caller]
    fn await_problem(&self, at: Side, of: Side, text: &str) -> Value {
        self.await_journal(at, of, |it| it["problems"].to_string().contains(text))
    }

    /// Waits until no owner reports a master without its slave.
    fn await_slaves(&self) {
        let lacks_slave = |queue: &Value| queue["problems"].to_string().contains("its slave");
        let has_slaves = |at| !self.own_queues(at).iter().any(lacks_slave);
        let have_slaves = || self.running().into_iter().all(has_slaves).then_some(());
        poll_until(TIMEOUT, || "the slaves".into(), have_slaves);
    }

    fn waits_for_journal(&self, at: Side) -> bool {
        // A raised fence closes the connection.
        let ready = || self.members[at].endpoint.readiness();
        poll_until(TIMEOUT, || "/ready".into(), ready).json()["missing"]
            .to_string()
            .contains("journal")
    }

    fn logs(&self) -> String {
        let log = |(name, member): (&&str, &Member)| {
            let text = std::fs::read_to_string(&member.settings.log).unwrap_or_default();
            format!("=== proxy {name} ===\n{text}")
        };
        NAMES.iter().zip(&self.members).map(log).collect()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let name = std::thread::current().name().unwrap_or("journal").replace("::", "-");
            let mut report = Report { proxy_log: self.logs(), ..Report::default() };
            report.publish(&name, self.lease);
        }
    }
}

/// Starts a model with the topic, and lists it as `broker-b` in the cluster of `first`.
fn add_second_broker(first: &Model) -> Model {
    let second = Model::start(Setup::default());
    second.create_topic(TOPIC);
    first.add_broker(&second);
    second
}

/// A model broker with the topic, and two proxies that are not started yet.
fn group_on_model(setup: Setup, timeouts: Timeouts, lease: Duration) -> (Model, Group) {
    let broker = Model::start(setup);
    broker.create_topic(TOPIC);
    let mut group = Group::new(&broker.namesrv(), lease);
    group.set_timeouts(timeouts);
    // A busy machine must not turn a code 0 into 11.
    (0..2).for_each(|side| group.flags(side).push("--journal-wait=2s".into()));
    (broker, group)
}
