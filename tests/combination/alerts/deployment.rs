//! A model cluster whose network can fail, its proxies, and their Prometheus.

use std::cell::Cell;
use std::path::PathBuf;

use super::prometheus::{Files, Prometheus};
use super::{A, B, TOPICS};
use crate::accounts::Sender;
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::client::{CLIENT_TIMEOUT, Client, Transactions, broker_address};
use crate::command::binary_under_test;
use crate::endpoint::Endpoint;
use crate::fault::{Fault, FaultRelay};
use crate::model::Model;
use crate::process::{ProxyProcess, Settings};
use crate::producer::{record, send_request};
use crate::proxy::create_store;
use crate::runner::TIMEOUT;
use crate::scenario::{Kind, Message, Property, Send, Setup};
use crate::wire::Packet;
use crate::wire::response::OK;

pub(super) const GROUP: &str = "shop";
const NAMES: [&str; 2] = ["a", "b"];

/// The fields drop in this order.
pub(super) struct Deployment {
    pub(super) prometheus: Option<Prometheus>,
    pub(super) proxies: [Option<ProxyProcess>; 2],
    pub(super) settings: [Settings; 2],
    pub(super) broker: Model,
    /// While a test waits, `a` gets messages with this delay.
    pub(super) traffic_delay_ms: Option<i64>,
    /// The alerts that may have fired so far.
    pub(super) expected: Vec<String>,
    sent: Cell<usize>,
    stores: u64,
    broker_link: FaultRelay,
    namesrv_link: FaultRelay,
}

impl Deployment {
    /// Starts only the cluster.
    pub(super) fn new() -> Self {
        Self::with_setup(Setup::default())
    }

    pub(super) fn with_setup(setup: Setup) -> Self {
        let broker = Model::start(setup);
        TOPICS.iter().for_each(|topic| broker.create_topic(topic));
        let namesrv_link = FaultRelay::spawn(broker.namesrv());
        let address = broker_address(&broker.namesrv(), TOPICS[0]).unwrap();
        let broker_link = FaultRelay::spawn(address);
        broker.advertise(broker_link.address());
        let settings = [A, B].map(|_| {
            let mut settings =
                Settings::temporary(binary_under_test(crate::BINARY), namesrv_link.address());
            settings.has_short_timeouts = true;
            settings.reserve_ports();
            settings
        });
        Self {
            prometheus: None,
            proxies: [None, None],
            settings,
            broker,
            traffic_delay_ms: None,
            expected: Vec::new(),
            sent: Cell::new(0),
            stores: 0,
            broker_link,
            namesrv_link,
        }
    }

    /// One monitored proxy.
    pub(super) fn single(mut self) -> Self {
        self.start(A);
        self.monitor();
        self
    }

    /// Two monitored proxies that are peers and each other's standby.
    pub(super) fn pair(mut self) -> Self {
        self.configure_pair();
        self.start(A);
        self.start(B);
        self.monitor();
        self.await_series("sum(rocketmq_timer_proxy_journal_standby) >= 2");
        self.await_series("sum(rocketmq_timer_proxy_journal_owned) >= 2");
        self
    }

    pub(super) fn configure_pair(&mut self) {
        for (at, other) in [(A, B), (B, A)] {
            self.enable_journal(at);
            self.flag(at, format!("--peers={}", self.settings[other].admin));
            self.flag(at, "--standby-for=a,b");
        }
    }

    pub(super) fn enable_journal(&mut self, at: usize) {
        self.flag(at, "--journal");
        self.flag(at, format!("--name={}", NAMES[at]));
    }

    pub(super) fn flag(&mut self, at: usize, flag: impl Into<String>) {
        self.settings[at].flags.push(flag.into());
    }

    /// A path beside the data directory.
    pub(super) fn path(&self, at: usize, name: &str) -> PathBuf {
        self.settings[at].dir.join(name)
    }

    /// Kills the proxy first if it is running.
    pub(super) fn start(&mut self, at: usize) {
        self.kill(at);
        if !self.settings[at].data_dir.exists() {
            self.stores += 1;
            create_store(&self.settings[at].data_dir, self.stores);
        }
        self.proxies[at] = Some(ProxyProcess::start(self.settings[at].clone()));
    }

    /// Does not wait for the ready line.
    pub(super) fn respawn(&mut self, at: usize) {
        let proxy = self.proxies[at].as_mut().unwrap();
        proxy.kill();
        proxy.settings = self.settings[at].clone();
        proxy.spawn();
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.proxies[at] = None;
    }

    pub(super) fn proxy(&self, at: usize) -> &ProxyProcess {
        self.proxies[at].as_ref().expect("the proxy is running")
    }

    /// Starts to scrape the running proxies.
    pub(super) fn monitor(&mut self) {
        self.monitor_with(&Files::accelerated());
    }

    pub(super) fn monitor_with(&mut self, files: &Files) {
        let targets: Vec<_> = self.proxies.iter().flatten().map(|it| it.admin.as_str()).collect();
        self.prometheus = Some(Prometheus::start(files, &targets));
    }

    pub(super) fn prometheus(&self) -> &Prometheus {
        self.prometheus.as_ref().expect("Prometheus is running")
    }

    pub(super) fn set_broker_link(&self, fault: Fault) {
        self.broker_link.blocking_set(fault);
    }

    pub(super) fn set_namesrv_link(&self, fault: Fault) {
        self.namesrv_link.blocking_set(fault);
    }

    /// Runs an admin command, and returns all its output.
    pub(super) fn command(&self, at: usize, arguments: &[&str]) -> String {
        self.settings[at].run(arguments).text()
    }

    pub(super) fn await_owner(&self, at: usize) {
        let journals = || Endpoint::of(self.proxy(at)).api("GET", "journal", "").body;
        poll_until(TIMEOUT, journals, || journals().contains(r#""role":"owner""#).then_some(()));
    }

    pub(super) fn call(&self, at: usize, request: Packet) -> Option<Packet> {
        let address = Endpoint::of(self.proxies[at].as_ref()?).broker_address(TOPICS[0], None)?;
        let mut client = Client::connect(&address, Transactions::default())?;
        client.call(Sender::Publisher.sign(request), CLIENT_TIMEOUT)
    }

    /// A batch has 100 messages.
    pub(super) fn send(&self, at: usize, topic: &str, kind: Kind, delay_ms: i64) -> Option<Packet> {
        let message = Message::Delayed(Property::DelayMs, delay_ms);
        let send = Send::new(kind, &[message]);
        let first = self.sent.get();
        self.sent.set(first + if kind == Kind::Batch { 100 } else { 1 });
        let ids = first..self.sent.get();
        let records: Vec<_> =
            ids.map(|id| record(GROUP, topic, &send, id, message, now_ms())).collect();
        self.call(at, send_request(GROUP, &send, &records))
    }

    /// Repeats a send until it is accepted.
    pub(super) fn hold(&self, at: usize, topic: &str, kind: Kind, delay_ms: i64) -> Packet {
        let send = || self.send(at, topic, kind, delay_ms);
        let describe = || format!("an accepted send, not {:?}", send());
        poll_until(TIMEOUT, describe, || send().filter(|it| it.code == OK))
    }

    /// Gives every running proxy a message of every topic.
    pub(super) fn hold_everywhere(&self, delay_ms: i64) {
        for at in self.running() {
            for topic in TOPICS {
                self.hold(at, topic, Kind::Single, delay_ms);
            }
        }
    }

    /// Like [`Self::hold_everywhere`], with messages that are first attempted after `fault`.
    pub(super) fn with_due_messages(&self, fault: impl FnOnce()) {
        let for_all_topics = |command| {
            for topic in TOPICS {
                self.command(A, &[command, topic]);
            }
        };
        self.hold_everywhere(crate::scenario::HOUR);
        for_all_topics("pause");
        self.hold_everywhere(10_000);
        fault();
        for_all_topics("resume");
    }

    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        [A, B].into_iter().filter(|at| self.proxies[*at].is_some())
    }
}
