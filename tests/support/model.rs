//! A model name server and broker on loopback, with fault injection. This file is the network
//! side; `broker` holds the state.

mod acl;
mod broker;
mod config;
mod consumer_groups;
mod discovery_groups;
mod namesrv;
mod queues;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{sleep, spawn};
use std::time::Duration;

use self::broker::Broker;
pub use self::broker::{BrokerOptions, COMMITTED, HALF_TOPIC};
pub use self::config::{Config, QUEUES, Release};
pub use self::consumer_groups::ConsumerGroup;
use self::discovery_groups::{DiscoveryGroups, is_for_discovery};
use self::namesrv::OtherRole;
use crate::accounts::Account;
use crate::child_guard::now_ms;
use crate::wire::{ONE_WAY, Packet, RESPONSE, Record, Socket, request, response};

/// The names of journal topics begin with this.
pub const JOURNAL_PREFIX: &str = "RTP_JOURNAL_";
const LONG_POLL_FLAGS: &str = "6";
const TICK: Duration = Duration::from_millis(20);
/// The remark of a response caused by [`Fault::Reject`].
pub const INJECTED: &str = "injected fault";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Processes the request after this many milliseconds.
    Slow(u64),
    /// Responds with this code without processing the request.
    Reject(i32),
    /// Neither processes the request nor responds.
    DropRequest,
    /// Processes the request without responding.
    DropResponse,
    /// Closes the connection without processing the request.
    Disconnect,
}

pub struct Model {
    state: Shared,
    namesrv: SocketAddr,
}

type Shared = Arc<Mutex<State>>;

struct State {
    config: Config,
    name: &'static str,
    address: SocketAddr,
    /// The address in routes.
    advertised: String,
    is_registered: bool,
    /// The address of `broker-b`.
    other_broker: Option<SocketAddr>,
    /// Whether routes leave `broker-b` out.
    other_role: OtherRole,
    /// The model whose topics are added to the routes, as those of `broker-b`.
    routed_cluster: Option<Arc<Mutex<State>>>,
    broker: Broker,
    /// The number of replacements so far.
    generation: usize,
    /// The logs of replaced brokers.
    archive: Vec<Record>,
    /// Topics that a replacement has from the start.
    provisioned: Vec<String>,
    changed_secrets: Vec<Account>,
    faults: BTreeMap<i32, Fault>,
    /// The code of every request that has met a fault.
    fault_hits: Vec<i32>,
    slow_requests: usize,
    connections: Vec<Socket>,
    /// Connections that have dropped a request or a response.
    stalled: Vec<Socket>,
    /// The connection of the last heartbeat, which receives check-backs.
    producer: Option<Socket>,
    /// The long polls that wait for a message.
    held_pulls: Vec<(Socket, Packet)>,
    discovery_groups: DiscoveryGroups,
    request_counts: BTreeMap<i32, usize>,
    trace: Vec<(i64, String)>,
    /// Empty without [`Config::keeps_requests`].
    requests: Vec<Packet>,
    /// How many records of the commit log [`Model::deliveries`] skips.
    forgotten_records: usize,
    stopped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    NameServer,
    Broker { generation: usize },
}

impl Model {
    pub fn start(config: impl Into<Config>) -> Self {
        let config = config.into();
        let namesrv = TcpListener::bind("127.0.0.1:0").unwrap();
        let broker = TcpListener::bind((config.broker_ip, 0)).unwrap();
        let address = broker.local_addr().unwrap();
        let state = Arc::new(Mutex::new(State {
            name: "broker-a",
            address,
            advertised: address.to_string(),
            is_registered: true,
            other_broker: None,
            other_role: OtherRole::Master,
            routed_cluster: None,
            broker: Broker::new(config.clone(), address.port(), &[]),
            config,
            generation: 0,
            archive: Vec::new(),
            provisioned: Vec::new(),
            changed_secrets: Vec::new(),
            faults: BTreeMap::new(),
            fault_hits: Vec::new(),
            slow_requests: 0,
            connections: Vec::new(),
            stalled: Vec::new(),
            producer: None,
            held_pulls: Vec::new(),
            discovery_groups: DiscoveryGroups::default(),
            request_counts: BTreeMap::new(),
            trace: Vec::new(),
            requests: Vec::new(),
            forgotten_records: 0,
            stopped: false,
        }));
        let model = Self { state: Arc::clone(&state), namesrv: namesrv.local_addr().unwrap() };
        for listener in [namesrv, broker] {
            let state = Arc::clone(&state);
            spawn(move || accept(&listener, &state));
        }
        spawn(move || {
            while state.lock().unwrap().tick() {
                sleep(TICK);
            }
        });
        model
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn inject(&self, codes: &[i32], fault: Fault) {
        self.state().faults.extend(codes.iter().map(|&code| (code, fault)));
    }

    /// Ends all faults. Stalled connections are closed, to spare the proxy's 60 s timeout.
    pub fn heal(&self) {
        self.state().faults.clear();
        self.close_stalled_connections();
    }

    /// Closes the broker's port and its connections.
    pub fn crash(self) {
        let mut state = self.state();
        state.stopped = true;
        state.connections.drain(..).for_each(|socket| socket.close());
    }

    pub fn close_stalled_connections(&self) {
        self.state().stalled.drain(..).for_each(|socket| socket.close());
    }

    /// Lists the broker of `other` as `broker-b`, with the same topics.
    pub fn add_broker(&self, other: &Self) {
        self.state().other_broker = Some(other.state().address);
    }

    /// Lists the broker of `other` as `broker-b`, with only the topic of that name.
    pub fn add_broker_without_topics(&self, other: &Self) {
        self.add_broker(other);
        self.state().other_role = OtherRole::MasterWithoutTopics;
    }

    /// Lists the broker of `other` as a slave of `broker-b`, whose master has never registered.
    pub fn add_slave(&self, other: &Self) {
        self.add_broker(other);
        self.state().other_role = OtherRole::Slave;
    }

    /// Lists the broker of `other` as `broker-b` of another cluster, with only its own topic.
    pub fn add_other_cluster(&self, other: &Self) {
        self.add_broker(other);
        self.state().other_role = OtherRole::OtherCluster;
    }

    /// Like [`Self::add_other_cluster`], and routes name that broker for the topics that it has.
    pub fn share_name_server(&self, other: &Self) {
        self.add_other_cluster(other);
        self.state().routed_cluster = Some(Arc::clone(&other.state));
    }

    /// Makes the name server list no broker.
    pub fn unregister(&self) {
        self.state().is_registered = false;
    }

    pub fn register(&self) {
        self.state().is_registered = true;
    }

    /// The broker's own address.
    pub fn address(&self) -> SocketAddr {
        self.state().address
    }

    /// Lists the broker under the address of a relay.
    pub fn advertise(&self, address: impl ToString) {
        self.state().advertised = address.to_string();
    }

    /// Makes the name server list only `broker-b`.
    pub fn leave_only_other_broker(&self) {
        let mut state = self.state();
        state.advertised = state.other_broker.take().unwrap().to_string();
        state.name = "broker-b";
    }

    /// Skips the ACL check, although the configuration still enables it.
    pub fn whitelist_all(&self) {
        self.state().config.has_acl = false;
    }

    pub fn delete_topic(&self, topic: &str) {
        self.state().broker.topics.remove(topic);
    }

    pub fn remove_other_broker(&self) {
        let mut state = self.state();
        (state.other_broker, state.routed_cluster) = (None, None);
    }

    /// Restarts the broker under a new name. Its store keeps the topic with its former name.
    pub fn rename_broker(&self, name: &'static str) {
        let mut state = self.state();
        let former = std::mem::replace(&mut state.name, name);
        state.broker.topics.insert(former.into());
        state.connections.drain(..).for_each(|socket| socket.close());
    }

    /// Like a rename, but nothing shows that it is the same broker.
    pub fn restart_as_clone(&self, name: &'static str) {
        let mut state = self.state();
        let former = std::mem::replace(&mut state.name, name);
        state.broker.topics.remove(former);
        state.connections.drain(..).for_each(|socket| socket.close());
    }

    pub fn configure(&self, change: impl FnOnce(&mut BrokerOptions)) {
        change(&mut self.state().broker.options);
    }

    /// Makes a proxy read another level table. A new `version` shows that the broker uses it.
    pub fn report_levels(&self, version: u32, levels: &'static str) {
        let mut state = self.state();
        state.broker.options.reported_levels = Some((version, levels));
        state.connections.drain(..).for_each(|socket| socket.close());
    }

    /// Appends a message to queue 0. `body` gets its offset.
    pub fn append(&self, topic: &str, body: impl FnOnce(u64) -> Vec<u8>) {
        let broker = &mut self.state().broker;
        let body = body(broker.queues.get(topic, 0).records.len() as u64).into();
        broker.append(Record { topic: topic.into(), body, ..Record::default() });
    }

    /// Stores a message again in another topic, as for a retry or a dead letter.
    pub fn store_copy(&self, topic: &str, record: &Record) -> Record {
        self.state().broker.append(Record { topic: topic.into(), queue: 0, ..record.clone() })
    }

    pub fn set_group(&self, name: &str, group: ConsumerGroup) {
        self.state().broker.groups.insert(name.into(), group);
    }

    /// The offset of the next message in queue 0.
    pub fn end_offset(&self, topic: &str) -> usize {
        self.state().broker.queues.get(topic, 0).records.len()
    }

    /// Deletes the messages of queue 0 before `offset`, as retention does.
    pub fn expire(&self, topic: &str, offset: usize) {
        self.state().broker.queues.get(topic, 0).expire(offset);
    }

    /// Loses the messages of queue 0 from `offset` on, as a failover to a lagging slave does.
    pub fn truncate(&self, topic: &str, offset: usize) {
        let mut state = self.state();
        state.broker.queues.get(topic, 0).records.truncate(offset);
        state.connections.drain(..).for_each(|socket| socket.close());
    }

    /// Returns a function that puts the present messages of queue 0 back, as the start of a copy
    /// of the store does.
    pub fn snapshot(&self, topic: &'static str) -> impl FnOnce(&Self) + use<> {
        let records = self.state().broker.queues.get(topic, 0).records.clone();
        move |model: &Self| {
            let mut state = model.state();
            state.broker.queues.get(topic, 0).records = records;
            state.connections.drain(..).for_each(|socket| socket.close());
        }
    }

    pub fn set_changed_secrets(&self, accounts: &[Account]) {
        self.state().changed_secrets = accounts.to_vec();
    }

    /// Returns the keys of the open half messages and of the scheduled messages that are lost.
    pub fn replace_broker(&self) -> (Vec<String>, Vec<String>) {
        self.replace_and_rename(None)
    }

    /// Replaces the broker with an empty one that has another name.
    pub fn replace_with_new(&self, name: &'static str) {
        self.replace_and_rename(Some(name));
    }

    fn replace_and_rename(&self, name: Option<&'static str>) -> (Vec<String>, Vec<String>) {
        let mut state = self.state();
        let mut empty = Broker::new(state.config.clone(), state.address.port(), &state.provisioned);
        if let Some(name) = name {
            empty.topics.remove(std::mem::replace(&mut state.name, name));
        }
        let old = std::mem::replace(&mut state.broker, empty);
        let lost = (old.open_halves(), old.scheduled());
        state.archive.extend(old.log);
        state.generation += 1;
        state.connections.drain(..).for_each(|socket| socket.close());
        lost
    }

    /// Returns the keys of the half messages that the broker gives up on.
    pub fn exhaust_check_backs(&self) -> Vec<String> {
        self.state().broker.abandon_halves()
    }

    pub fn open_halves(&self) -> Vec<String> {
        self.state().broker.open_halves()
    }

    /// All half messages and their copies, by queue offset.
    pub fn half_messages(&self) -> Vec<Record> {
        self.records(HALF_TOPIC)
    }

    /// Gives an empty broker the half messages of another, at their commit log offsets.
    pub fn restore_half_messages(&self, halves: impl IntoIterator<Item = Record>) {
        let broker = &mut self.state().broker;
        assert!(broker.log.is_empty(), "the offsets may be in use");
        for half in halves {
            broker.store(half);
        }
    }

    /// Stores a half message again, as a check-back does, and returns the copy.
    pub fn check_back(&self, half: &Record) -> Record {
        self.state().broker.store_again(half.clone())
    }

    /// The `commitOrRollback` of each request that has ended a transaction.
    pub fn transaction_ends(&self) -> Vec<String> {
        self.state().broker.transaction_ends.clone()
    }

    pub fn fault_hits(&self) -> Vec<i32> {
        self.state().fault_hits.clone()
    }

    pub fn has_slow_requests(&self) -> bool {
        self.state().slow_requests > 0
    }

    /// Every record ever written, including those of system topics and replaced brokers.
    pub fn commit_log(&self) -> Vec<Record> {
        let state = self.state();
        [&state.archive[..], &state.broker.log].concat()
    }

    /// The commit log without half messages and journal entries.
    pub fn deliveries(&self) -> Vec<Record> {
        let state = self.state();
        let records = state.archive.iter().chain(&state.broker.log).skip(state.forgotten_records);
        let is_delivery = |record: &&Record| {
            record.topic != HALF_TOPIC && !record.topic.starts_with(JOURNAL_PREFIX)
        };
        records.filter(is_delivery).cloned().collect()
    }

    /// Leaves the present records out of later calls of [`Self::deliveries`].
    pub fn forget_deliveries(&self) {
        let mut state = self.state();
        state.forgotten_records = state.archive.len() + state.broker.log.len();
    }

    /// The requests that have reached the broker, including those that it has denied.
    pub fn requests(&self) -> Vec<Packet> {
        let state = self.state();
        assert!(state.config.keeps_requests, "set Config::keeps_requests");
        state.requests.clone()
    }

    /// How many requests of each code have reached the broker.
    pub fn request_counts(&self) -> BTreeMap<i32, usize> {
        self.state().request_counts.clone()
    }

    /// The requests that the broker has processed, with their times.
    pub fn trace(&self) -> Vec<(i64, String)> {
        self.state().trace.clone()
    }

    pub fn namesrv_address(&self) -> String {
        self.namesrv.to_string()
    }

    /// Creates a topic, which a replacement of the broker has too.
    pub fn add_topic(&self, topic: &str) {
        let mut state = self.state();
        state.provisioned.push(topic.into());
        state.broker.topics.insert(topic.into());
    }

    pub fn topics(&self) -> BTreeSet<String> {
        self.state().broker.topics.clone()
    }

    /// The records of one topic in the [commit log](Self::commit_log).
    pub fn records(&self, topic: &str) -> Vec<Record> {
        let state = self.state();
        let records = state.archive.iter().chain(&state.broker.log);
        records.filter(|record| record.topic == topic).cloned().collect()
    }
}

impl Drop for Model {
    fn drop(&mut self) {
        let Ok(mut state) = self.state.lock() else { return };
        state.stopped = true;
        // Wakes the accepting threads.
        for address in [self.namesrv, state.address] {
            drop(TcpStream::connect(address));
        }
    }
}

fn accept(listener: &TcpListener, shared: &Shared) {
    for stream in listener.incoming().flatten() {
        let mut state = shared.lock().unwrap();
        if state.stopped {
            return;
        }
        let socket = Socket::new(stream, state.config.release as i32);
        let role = if listener.local_addr().unwrap() == state.address {
            state.connections.push(socket.clone());
            Role::Broker { generation: state.generation }
        } else {
            Role::NameServer
        };
        let shared = Arc::clone(shared);
        spawn(move || {
            socket.packets().for_each(|request| receive(&shared, role, &socket, request));
            socket.close();
            shared.lock().unwrap().on_close(&socket);
        });
    }
}

fn receive(shared: &Shared, role: Role, socket: &Socket, request: Packet) {
    let mut state = shared.lock().unwrap();
    let fault = state.faults.get(&request.code).copied();
    state.fault_hits.extend(fault.map(|_| request.code));
    match fault {
        None => respond(socket, &request, state.process(role, socket, &request)),
        Some(Fault::Reject(code)) => respond(socket, &request, Some(Packet::error(code, INJECTED))),
        Some(Fault::Disconnect) => socket.close(),
        Some(Fault::DropRequest) => state.stalled.push(socket.clone()),
        Some(Fault::DropResponse) => {
            state.process(role, socket, &request);
            state.stalled.push(socket.clone());
        }
        Some(Fault::Slow(ms)) => {
            state.slow_requests += 1;
            let (shared, socket) = (Arc::clone(shared), socket.clone());
            // Later requests overtake this one, as in a broker's thread pools.
            spawn(move || {
                sleep(Duration::from_millis(ms));
                let mut state = shared.lock().unwrap();
                respond(&socket, &request, state.process(role, &socket, &request));
                state.slow_requests -= 1;
            });
        }
    }
}

fn respond(socket: &Socket, request: &Packet, response: Option<Packet>) {
    if let Some(response) = response.filter(|_| request.flag & ONE_WAY == 0) {
        socket.write(&Packet { flag: RESPONSE, opaque: request.opaque, ..response });
    }
}

impl State {
    fn with_routed_cluster(&self, request: &Packet, response: Packet) -> Packet {
        let other = self.routed_cluster.as_ref().filter(|_| request.code == request::ROUTE);
        match other.map(|it| it.lock().unwrap()) {
            Some(other) if other.broker.topics.contains(request.get("topic")) => {
                namesrv::add_other_cluster(response, other.address)
            }
            _ => response,
        }
    }

    fn process(&mut self, role: Role, socket: &Socket, request: &Packet) -> Option<Packet> {
        match role {
            Role::NameServer if !self.is_registered => return namesrv::handle_blank(request),
            Role::NameServer => {
                let response = namesrv::handle(
                    request,
                    (self.name, &self.advertised),
                    self.other_broker,
                    &self.broker.topics,
                    self.other_role,
                    &self.config,
                    &self.broker.options,
                );
                return response.map(|it| self.with_routed_cluster(request, it));
            }
            Role::Broker { generation } if generation != self.generation => return None,
            Role::Broker { .. } => {}
        }
        *self.request_counts.entry(request.code).or_default() += 1;
        if self.config.keeps_requests {
            self.requests.push(request.clone());
        }
        let log_length = self.broker.log.len();
        let response = match acl::check(request, &self.changed_secrets) {
            Err(denial) if self.config.has_acl => denial,
            _ if request.code == request::HEARTBEAT => {
                if !self.discovery_groups.join(socket, request) {
                    self.producer = Some(socket.clone());
                }
                Packet::new(response::OK, &[])
            }
            _ if request.code == request::UNREGISTER && is_for_discovery(request) => {
                self.discovery_groups.unregister(socket, request)
            }
            _ if request.code == request::PRODUCER_LIST => self.discovery_groups.list(request),
            _ => self.broker.handle(request)?,
        };
        let may_hold = request.code == request::PULL && request.get("sysFlag") == LONG_POLL_FLAGS;
        if may_hold && response.code == response::END_OF_QUEUE {
            self.held_pulls.push((socket.clone(), request.clone()));
            return None;
        } else if self.broker.log.len() > log_length {
            // A stock broker responds at once. Waiting for the tick would delay every standby.
            self.release_pulls();
        }
        let stored: Vec<_> = self.broker.log[log_length..].iter().map(Record::key).collect();
        let details = ["AccessKey", "msgId", "commitOrRollback"].map(|name| request.get(name));
        let (code, details) = (request.code, details.join(" "));
        let line = format!("    broker: {code} {details} -> {}, stored {stored:?}", response.code);
        self.trace.push((now_ms(), line));
        Some(response)
    }

    fn release_pulls(&mut self) {
        for (socket, pull) in std::mem::take(&mut self.held_pulls) {
            match self.broker.handle(&pull) {
                Some(it) if it.code == response::END_OF_QUEUE => {
                    self.held_pulls.push((socket, pull))
                }
                response => respond(&socket, &pull, response),
            }
        }
    }

    fn on_close(&mut self, socket: &Socket) {
        self.held_pulls.retain(|(holder, _)| holder != socket);
        self.discovery_groups.leave(socket);
    }

    /// Runs the broker's background work. Returns false once the model is dropped.
    fn tick(&mut self) -> bool {
        self.broker.fire_timers();
        // Timers and tests change the queues without a request.
        self.release_pulls();
        for check in self.broker.check_backs() {
            if let Some(producer) = &self.producer {
                producer.write(&check);
            }
        }
        !self.stopped
    }
}
