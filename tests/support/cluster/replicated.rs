//! A stock 4.9.7 name server with one replicated broker: a DLedger group, or a master and a slave.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::broker_config::{BrokerPorts, LONG_TIMEOUTS, QUICK_CHECK_BACKS, identity};
use super::{
    BROKER_NAME, StockOptions, consumer_ports, exchange_with_body, port_of, route, scratch_dir,
    start_namesrv, start_stock, write_topics,
};
use crate::child_guard::{ChildGuard, poll_until, tail};
use crate::ports::ReservedPorts;

/// Queues per topic.
pub const QUEUES: usize = 4;
const VERSION: &str = "4.9.7";
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(180);
const PROBE_TOPIC: &str = "Probe";
const PROBE_TIMEOUT: Duration = Duration::from_secs(40);
const DLEDGER_ATTEMPTS: usize = 3;

/// The running processes, killed on drop. Members are identified by their index.
pub struct ReplicaGroup {
    pub namesrv: String,
    members: Vec<Member>,
    /// Its directory holds the members' stores, so that they survive restarts.
    namesrv_process: ChildGuard,
    _dledger_ports: Option<ReservedPorts>,
}

struct Member {
    address: String,
    config: PathBuf,
    process: Option<ChildGuard>,
    _ports: BrokerPorts,
}

impl ReplicaGroup {
    /// Three DLedger members that have stored a message. A new group can elect a leader and still
    /// reject every send as busy; such a group is replaced.
    pub fn dledger(topics: &[&str]) -> Self {
        for _ in 0..DLEDGER_ATTEMPTS {
            let group = Self::start_dledger(&[topics, &[PROBE_TOPIC]].concat());
            let deadline = Instant::now() + PROBE_TIMEOUT;
            let is_final = |response: &Value| response["code"] == 0 || Instant::now() >= deadline;
            let probe = || Some(group.send_probe().unwrap_or_default()).filter(is_final);
            let response = poll_until(REGISTRATION_TIMEOUT, || "a probe".to_owned(), probe);
            if response["code"] == 0 {
                return group;
            }
            eprintln!("the DLedger group stores nothing: {response}");
            for process in group.members.iter().flat_map(|member| &member.process) {
                eprintln!("{}", tail(&process.dir().join("broker.log"), 2_000));
            }
        }
        panic!("no DLedger group stores a message, without any proxy; is the disk over 85% full?");
    }

    /// Sends a message directly to the master. Returns the header of the response.
    fn send_probe(&self) -> Option<Value> {
        const SEND_MESSAGE: u16 = 10;
        let fields = json!({
            "producerGroup": "probe", "topic": PROBE_TOPIC, "defaultTopic": "TBW102",
            "defaultTopicQueueNums": "1", "queueId": "0", "sysFlag": "0", "bornTimestamp": "1",
            "flag": "0", "properties": "",
        });
        let address = &self.members[self.master()?].address;
        exchange_with_body(address, SEND_MESSAGE, &fields.to_string(), b"probe")
            .map(|(header, _)| header)
    }

    fn start_dledger(topics: &[&str]) -> Self {
        let ports = ReservedPorts::new(3);
        let peers = [0, 1, 2].map(|n| format!("n{n}-127.0.0.1:{}", ports.first + n)).join(";");
        let roles = [0, 1, 2].map(|n| {
            format!(
                "enableDLegerCommitLog=true\ndLegerGroup={BROKER_NAME}\ndLegerSelfId=n{n}\n\
                 dLegerPeers={peers}"
            )
        });
        Self { _dledger_ports: Some(ports), ..Self::start(&roles, topics) }
    }

    /// A synchronous master (member 0) and its slave (member 1).
    pub fn master_and_slave(topics: &[&str]) -> Self {
        let roles = ["brokerId=0\nbrokerRole=SYNC_MASTER", "brokerId=1\nbrokerRole=SLAVE"];
        Self::start(&roles.map(str::to_owned), topics)
    }

    fn start(roles: &[String], topics: &[&str]) -> Self {
        let (namesrv, namesrv_process) = start_namesrv(&StockOptions::new(VERSION));
        let mut group =
            Self { namesrv, members: Vec::new(), namesrv_process, _dledger_ports: None };
        for (index, role) in roles.iter().enumerate() {
            let store = group.directory(&format!("store-{index}"));
            write_topics(&store, topics.iter().map(|&topic| (topic, QUEUES)));
            group.members.push(Member::configure(&group.namesrv, &store, role));
            group.restart(index);
        }
        group.await_all_members();
        group
    }

    /// A directory that is removed with the group.
    pub fn directory(&self, name: &str) -> PathBuf {
        let directory = self.namesrv_process.dir().join(name);
        fs::create_dir_all(&directory).unwrap();
        directory
    }

    /// Kills a member with SIGKILL. Its store remains.
    pub fn kill(&mut self, member: usize) {
        self.members[member].process = None;
    }

    /// Starts a member on its existing ports and store.
    pub fn restart(&mut self, member: usize) {
        self.kill(member);
        let Member { config, process, .. } = &mut self.members[member];
        let (class, home) = ("org.apache.rocketmq.broker.BrokerStartup", "interop-replica");
        *process = Some(start_stock(&StockOptions::new(VERSION), class, config, scratch_dir(home)));
    }

    /// Restarts a slave as the master, as an operator does after losing the master.
    pub fn promote(&mut self, member: usize) {
        let config = &self.members[member].config;
        // The last occurrence of a property takes precedence.
        let text = fs::read_to_string(config).unwrap() + "brokerId=0\nbrokerRole=ASYNC_MASTER\n";
        fs::write(config, text).unwrap();
        self.restart(member);
    }

    pub fn signal(&self, member: usize, signal: &str) {
        self.members[member].process.as_ref().expect("the member is running").signal(signal);
    }

    /// The member that the name server lists as master.
    pub fn master(&self) -> Option<usize> {
        self.registered().get(&0).copied()
    }

    /// Waits until the name server lists a master other than `old`.
    pub fn await_new_master(&self, old: usize) {
        let describe = || format!("a successor of member {old}: {:?}", self.registered());
        poll_until(REGISTRATION_TIMEOUT, describe, || self.master().filter(|new| *new != old));
    }

    /// Waits until every member is registered with a role, and returns the master.
    pub fn await_all_members(&self) -> usize {
        let describe = || format!("all members to register: {:?}", self.registered());
        poll_until(REGISTRATION_TIMEOUT, describe, || {
            let ids = self.registered();
            // A DLedger member without a role registers as -1.
            ids.get(&0).copied().filter(|_| ids.range(0..).count() == self.members.len())
        })
    }

    /// The client's and the master's port of each connection that the master lists for a consumer
    /// group. The list can include closed connections.
    pub fn consumer_connections(&self, group: &str) -> Option<Vec<(u16, u16)>> {
        let master = &self.members[self.master()?].address;
        let master_port = port_of(master)?;
        Some(consumer_ports(master, group)?.into_iter().map(|port| (port, master_port)).collect())
    }

    /// Members by broker id.
    fn registered(&self) -> BTreeMap<i64, usize> {
        let body = route(&self.namesrv, "TBW102").unwrap_or_default();
        let route: Value = serde_json::from_str(&body).unwrap_or_default();
        let addresses = route["brokerDatas"][0]["brokerAddrs"].as_object().into_iter().flatten();
        let index = |address: &Value| self.members.iter().position(|m| *address == m.address);
        addresses.map(|(id, address)| (id.parse().unwrap(), index(address).unwrap())).collect()
    }
}

impl Member {
    fn configure(namesrv: &str, store: &Path, role: &str) -> Self {
        let ports = BrokerPorts::new();
        let config = store.join("broker.conf");
        let identity = identity(BROKER_NAME, &ports, namesrv, store);
        let text = format!("{identity}{LONG_TIMEOUTS}{QUICK_CHECK_BACKS}{role}\n");
        fs::write(&config, text).unwrap();
        Self { address: ports.address(), config, process: None, _ports: ports }
    }
}
