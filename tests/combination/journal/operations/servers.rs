//! A stock name server and its brokers. They keep their ports and stores across restarts.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;
use test_support::tmpfs::Tmpfs;

use super::consumer::Consumer;
use super::{BROKER_A, BROKER_B};
use crate::accounts::{Account, acl_file};
use crate::child_guard::{ChildGuard, poll_until, tail};
use crate::client::{CLIENT_TIMEOUT, Client, RoutedBroker, Transactions, brokers};
use crate::cluster::broker_config::{BrokerPorts, LONG_TIMEOUTS, QUICK_CHECK_BACKS, identity};
use crate::cluster::{StockOptions, scratch_dir, start_stock, write_topics};
use crate::journal::TOPIC;
use crate::ports::ReservedPorts;
use crate::runner::TIMEOUT;
use crate::scenario::QUEUES;
use crate::wire::{Packet, Record, response};

pub(super) const RELEASE_4: &str = "4.9.7";
pub(super) const RELEASE_5: &str = "5.3.3_broker";
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
const UPDATE_BROKER_CONFIG: i32 = 25;

const JVM_FLAGS: &[&str] = &["-Xms64m", "-Xmx320m", "-XX:MaxDirectMemorySize=512m"];

/// An index into [`Servers::nodes`].
pub(super) type NodeId = usize;

/// A master, a slave or a member of a DLedger group.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) release: &'static str,
    /// Further lines of `broker.conf`. The last value of a setting applies.
    pub(super) settings: String,
    pub(super) store: PathBuf,
    ports: BrokerPorts,
    process: Option<ChildGuard>,
    disk: Option<Tmpfs>,
}

impl Node {
    pub(super) fn address(&self) -> String {
        self.ports.address()
    }

    /// By its port, because `brokerIP1` may be set.
    fn is_in(&self, broker: &RoutedBroker) -> bool {
        let address = self.address();
        let port = &address[address.rfind(':').unwrap()..];
        broker.members.iter().any(|member| member.ends_with(port))
    }
}

/// The fields drop in this order.
pub(super) struct Servers {
    pub(super) consumer: Consumer,
    pub(super) nodes: Vec<Node>,
    /// Of the name server, and of the nodes that are added.
    pub(super) release: &'static str,
    namesrv_port: ReservedPorts,
    namesrv_process: Option<ChildGuard>,
    /// The content of `plain_acl.yml`.
    accounts: String,
    dir: TempDir,
}

impl Servers {
    /// A name server without brokers.
    pub(super) fn new(release: &'static str) -> Self {
        let mut this = Self {
            consumer: Consumer::start(),
            nodes: Vec::new(),
            release,
            namesrv_port: ReservedPorts::new(1),
            namesrv_process: None,
            accounts: acl_file(),
            dir: tempfile::Builder::new().prefix("operations").tempdir().unwrap(),
        };
        this.start_namesrv();
        this
    }

    /// Nodes 0 and 1 are `broker-a` and `broker-b`.
    pub(super) fn with_two_masters(settings: &str) -> Self {
        let mut this = Self::new(RELEASE_4);
        let nodes = [BROKER_A, BROKER_B].map(|name| this.add(name, settings));
        this.start(&nodes);
        this
    }

    pub(super) fn namesrv(&self) -> String {
        self.namesrv_port.address()
    }

    pub(super) fn start_namesrv(&mut self) {
        let config = self.dir.path().join("namesrv.conf");
        let text = format!("listenPort={}\nbindAddress=127.0.0.1\n", self.namesrv_port.first);
        fs::write(&config, text).unwrap();
        let class = "org.apache.rocketmq.namesrv.NamesrvStartup";
        let home = scratch_dir("operations-namesrv");
        let process = start_stock(&options(self.release), class, &config, home);
        let describe = || format!("the name server to listen: {}", process.output_tail());
        poll_until(STARTUP_TIMEOUT, describe, || TcpStream::connect(self.namesrv()).ok());
        self.namesrv_process = Some(process);
    }

    pub(super) fn kill_namesrv(&mut self) {
        self.namesrv_process = None;
    }

    /// Prepares a node that has the topic, without starting it.
    pub(super) fn add(&mut self, name: &str, settings: &str) -> NodeId {
        let id = self.add_with_topic(name, settings, TOPIC);
        self.consumer.subscribe(name, self.nodes[id].address());
        id
    }

    pub(super) fn add_with_topic(&mut self, name: &str, settings: &str, topic: &str) -> NodeId {
        let id = self.nodes.len();
        let store = self.dir.path().join(format!("store-{id}"));
        write_topics(&store, [(topic, QUEUES as usize)]);
        self.nodes.push(Node {
            name: name.to_owned(),
            release: self.release,
            settings: format!("{settings}\n"),
            store,
            ports: BrokerPorts::new(),
            process: None,
            disk: None,
        });
        id
    }

    /// Gives a node that has never run a file system of its own.
    pub(super) fn mount_disk(&mut self, id: NodeId, mib: usize) {
        let node = &mut self.nodes[id];
        node.disk = Some(Tmpfs::mount(&node.store, mib));
        write_topics(&node.store, [(TOPIC, QUEUES as usize)]);
    }

    /// Returns once the nodes are registered, and their brokers have a master.
    pub(super) fn start(&mut self, ids: &[NodeId]) {
        ids.iter().for_each(|id| self.spawn(*id));
        ids.iter().for_each(|id| self.await_registration(*id));
    }

    fn spawn(&mut self, id: NodeId) {
        let namesrv = self.namesrv();
        let node = &mut self.nodes[id];
        let identity = identity(&node.name, &node.ports, &namesrv, &node.store);
        let text = [&identity, LONG_TIMEOUTS, QUICK_CHECK_BACKS, &node.settings].concat();
        let config = self.dir.path().join(format!("broker-{id}.conf"));
        fs::write(&config, text).unwrap();
        let mut options = options(node.release);
        options.accounts = Some(&self.accounts);
        let class = "org.apache.rocketmq.broker.BrokerStartup";
        let home = scratch_dir("operations-broker");
        node.process = Some(start_stock(&options, class, &config, home));
    }

    pub(super) fn await_registration(&self, id: NodeId) {
        let node = &self.nodes[id];
        // Each broker has a topic with its own name.
        let listed = || brokers(&self.namesrv(), &node.name).remove(&node.name);
        let is_ready = |it: &RoutedBroker| it.master.is_some() && node.is_in(it);
        let describe = || format!("{} to register: {}", node.name, self.logs());
        poll_until(STARTUP_TIMEOUT, describe, || listed().filter(is_ready));
    }

    /// A graceful shutdown, as by `mqshutdown`.
    pub(super) fn stop(&mut self, id: NodeId) {
        let node = &self.nodes[id];
        node.process.as_ref().expect("the broker is running").signal("TERM");
        let is_listed = || {
            let listed = brokers(&self.namesrv(), &node.name);
            listed.values().any(|it| node.is_in(it))
        };
        // The store removes this file after its last flush.
        let has_stopped = || !node.store.join("abort").exists() && !is_listed();
        let describe = || format!("{} to shut down: {}", node.name, self.logs());
        poll_until(TIMEOUT, describe, || has_stopped().then_some(()));
        self.nodes[id].process = None;
    }

    pub(super) fn kill(&mut self, id: NodeId) {
        self.nodes[id].process = None;
    }

    /// The brokers of the topic, according to the name server.
    pub(super) fn route(&self) -> BTreeMap<String, RoutedBroker> {
        brokers(&self.namesrv(), TOPIC)
    }

    pub(super) fn writable_brokers(&self) -> Vec<String> {
        self.route().into_iter().filter(|(_, it)| it.is_writable).map(|(name, _)| name).collect()
    }

    /// Replaces `plain_acl.yml`, which the running brokers reload.
    pub(super) fn set_accounts(&mut self, accounts: String) {
        for process in self.nodes.iter().flat_map(|node| &node.process) {
            fs::write(process.dir().join("conf/plain_acl.yml"), &accounts).unwrap();
        }
        self.accounts = accounts;
    }

    pub(super) fn delivered(&self) -> Vec<Record> {
        self.consumer.records()
    }

    /// The end of the output and the log of each running broker.
    pub(super) fn logs(&self) -> String {
        let logs = |node: &Node| {
            let dir = node.process.as_ref()?.dir();
            let tails =
                ["output.log", "broker.log", "server.log"].map(|it| tail(&dir.join(it), 2_000));
            Some(format!("=== {} ===\n{}", node.name, tails.concat()))
        };
        self.nodes.iter().filter_map(logs).collect()
    }
}

fn options<'a>(release: &str) -> StockOptions<'a> {
    let mut options = StockOptions::new(release);
    options.flags.extend(JVM_FLAGS.iter().map(|flag| (*flag).to_owned()));
    options
}

/// Sends a request of `mqadmin`, without the cost of its JVM, until it succeeds.
pub(super) fn administer(address: &str, request: Packet) -> Packet {
    let request = Account::Operator.sign(request);
    let call =
        || Client::connect(address, Transactions::default())?.call(request.clone(), CLIENT_TIMEOUT);
    let describe = || format!("a response to {request:?}; it is {:?}", call());
    poll_until(TIMEOUT, describe, || call().filter(|it| it.code == response::OK))
}

/// As `mqadmin updateBrokerConfig`.
pub(super) fn update_setting(address: &str, setting: &str) {
    administer(address, Packet::new(UPDATE_BROKER_CONFIG, &[]).with_body(setting.to_owned()));
}
