//! A stock 4.9.7 name server with one replicated broker: a DLedger group, or a master and a slave.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{
    BROKER_NAME, BrokerIndex, Cluster, STARTUP_TIMEOUT, StockOptions, consumer_ports,
    exchange_with_body,
};
use crate::child_guard::poll_until;
use crate::ports::ReservedPorts;

/// Queues per topic.
pub const QUEUES: usize = 4;
const RELEASE: &str = "4.9.7";
const PROBE_TOPIC: &str = "Probe";
const PROBE_TIMEOUT: Duration = Duration::from_secs(40);
const DLEDGER_ATTEMPTS: usize = 3;

impl Cluster {
    /// Reserves the ports of a DLedger group, and returns the settings of each member.
    pub fn dledger_settings(&mut self, name: &str, size: u16) -> Vec<String> {
        let ports = ReservedPorts::new(size);
        let peers =
            Vec::from_iter((0..size).map(|n| format!("n{n}-127.0.0.1:{}", ports.first + n)));
        let peers = peers.join(";");
        self.ports.push(ports);
        let group = format!("enableDLegerCommitLog=true\ndLegerGroup={name}\ndLegerPeers={peers}");
        (0..size).map(|n| format!("{group}\ndLegerSelfId=n{n}\n")).collect()
    }
}

/// A cluster whose brokers are the members of one group.
pub struct ReplicaGroup(Cluster);

impl Deref for ReplicaGroup {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl DerefMut for ReplicaGroup {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.0
    }
}

impl ReplicaGroup {
    /// Three DLedger members that have stored a message. A new group can elect a leader and still
    /// reject every send as busy; such a group is replaced.
    pub fn dledger(topics: &[&str]) -> Self {
        for _ in 0..DLEDGER_ATTEMPTS {
            let mut group = Self::without_members();
            let roles = group.dledger_settings(BROKER_NAME, 3);
            group.start_members(&roles, &[topics, &[PROBE_TOPIC]].concat());
            let deadline = Instant::now() + PROBE_TIMEOUT;
            let is_final = |response: &Value| response["code"] == 0 || Instant::now() >= deadline;
            let probe = || Some(group.send_probe().unwrap_or_default()).filter(is_final);
            let response = poll_until(STARTUP_TIMEOUT, || "a probe".to_owned(), probe);
            if response["code"] == 0 {
                return group;
            }
            eprintln!("the DLedger group stores nothing: {response}\n{}", group.logs());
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
        let address = self.brokers[self.master()?].address();
        exchange_with_body(&address, SEND_MESSAGE, &fields.to_string(), b"probe")
            .map(|(header, _)| header)
    }

    /// A synchronous master (member 0) and its slave (member 1).
    pub fn master_and_slave(topics: &[&str]) -> Self {
        let roles = ["brokerId=0\nbrokerRole=SYNC_MASTER", "brokerId=1\nbrokerRole=SLAVE"];
        let mut group = Self::without_members();
        group.start_members(&roles.map(str::to_owned), topics);
        group
    }

    fn without_members() -> Self {
        Self(Cluster::new(StockOptions::new(RELEASE).with_quick_check_backs()))
    }

    fn start_members(&mut self, roles: &[String], topics: &[&str]) {
        for role in roles {
            let member = self.add_broker(BROKER_NAME, role);
            self.brokers[member].write_topics(topics.iter().map(|&topic| (topic, QUEUES)));
            self.spawn_broker(member);
        }
        self.await_all_members();
    }

    /// Restarts a slave as the master, as an operator does after losing the master.
    pub fn promote(&mut self, member: BrokerIndex) {
        self.brokers[member].settings += "brokerId=0\nbrokerRole=ASYNC_MASTER\n";
        self.spawn_broker(member);
    }

    /// The member that the name server lists as master.
    pub fn master(&self) -> Option<BrokerIndex> {
        self.registered().get(&0).copied()
    }

    /// Waits until the name server lists a master other than `old`.
    pub fn await_new_master(&self, old: BrokerIndex) {
        let describe = || format!("a successor of member {old}: {:?}", self.registered());
        poll_until(STARTUP_TIMEOUT, describe, || self.master().filter(|new| *new != old));
    }

    /// Waits until every member is registered with a role, and returns the master.
    pub fn await_all_members(&self) -> BrokerIndex {
        let describe = || format!("all members to register: {:?}", self.registered());
        poll_until(STARTUP_TIMEOUT, describe, || {
            let ids = self.registered();
            // A DLedger member without a role registers as -1.
            ids.get(&0).copied().filter(|_| ids.range(0..).count() == self.brokers.len())
        })
    }

    /// The client's and the master's port of each connection that the master lists for a consumer
    /// group. The list can include closed connections.
    pub fn consumer_connections(&self, group: &str) -> Option<Vec<(u16, u16)>> {
        let master = &self.brokers[self.master()?];
        let ports = consumer_ports(&master.address(), group)?;
        Some(ports.into_iter().map(|port| (port, master.port())).collect())
    }

    /// Members by broker id.
    fn registered(&self) -> BTreeMap<i64, BrokerIndex> {
        let members = self.registrations().into_iter().enumerate();
        members.filter_map(|(index, listed)| Some((listed?.broker_id, index))).collect()
    }
}
