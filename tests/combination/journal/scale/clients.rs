//! The load: a few connections that send delayed messages, and many that only stay connected.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::cluster::{StubCluster, broker_name};
use crate::child_guard::poll_until;
use crate::client::{Client, Transactions};
use crate::journal::names::sender::{named, unnamed};
use crate::journal::{GROUP, Group};
use crate::model::Release;
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{Kind, Send};
use crate::wire::{Packet, Record, Socket, request, response};

/// One for each proxy and master of the full size. Other sizes have as many, for the same load.
const SENDERS: usize = 64;
const DELAY_MS: i64 = 2_000;
const BROKERS_PER_CLIENT: usize = 2;
const CONCURRENT_REFRESHES: usize = 600;

/// The time until each response. `None` for a request that did not get code 0.
pub(super) type Latencies = Vec<Option<Duration>>;

fn latency(reply: Option<&Packet>, started: Instant) -> Option<Duration> {
    reply.is_some_and(|it| it.code == response::OK).then(|| started.elapsed())
}

#[derive(Clone, Copy)]
pub(super) enum Naming {
    Unnamed,
    Named,
    Mixed,
}

pub(super) struct Senders<'a> {
    cluster: &'a StubCluster,
    /// Each with the index of its master.
    connections: Vec<(Client, usize)>,
    sent: usize,
}

impl<'a> Senders<'a> {
    pub(super) fn connect(cluster: &'a StubCluster, group: &Group) -> Self {
        let mut connections = Vec::new();
        for index in 0..SENDERS {
            let (side, master) = (index % 2, index / 2 % cluster.masters.len());
            let endpoint = &group.members[side].endpoint;
            let address = endpoint.broker_address(&cluster.topics[0], Some(&broker_name(master)));
            let client = Client::connect(&address.unwrap(), Transactions::default()).unwrap();
            connections.push((client, master));
        }
        Self { cluster, connections, sent: 0 }
    }

    /// Sends to the topics in turn, and waits until each confirmed message is at its master.
    pub(super) fn deliver(&mut self, count: usize, naming: Naming) -> Latencies {
        let cluster = self.cluster;
        let numbers = self.sent..self.sent + count;
        self.sent += count;
        for master in &cluster.masters {
            master.forget_deliveries();
        }
        let topics = &cluster.topics;
        let results = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (index, (client, _)) in self.connections.iter_mut().enumerate() {
                let own = numbers.clone().filter(move |number| number % SENDERS == index);
                let messages = own.map(move |number| message(topics, number, naming));
                threads.push(scope.spawn(move || send_all(client, messages)));
            }
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
        });

        let mut all_latencies = Vec::new();
        for ((_, master), (latencies, mut missing)) in self.connections.iter().zip(results) {
            let describe = || format!("the deliveries to {}", broker_name(*master));
            poll_until(TIMEOUT, describe, || {
                for record in cluster.masters[*master].deliveries() {
                    missing.remove(record.key());
                }
                missing.is_empty().then_some(())
            });
            all_latencies.extend(latencies);
        }
        all_latencies
    }
}

fn message(topics: &[String], number: usize, naming: Naming) -> Record {
    let is_named = match naming {
        Naming::Unnamed => false,
        Naming::Named => true,
        // Each sender alternates.
        Naming::Mixed => (number / SENDERS).is_multiple_of(2),
    };
    let record =
        if is_named { named(&format!("order-{number}"), "", DELAY_MS) } else { unnamed(DELAY_MS) };
    Record { topic: topics[number % topics.len()].clone(), ..record }
}

/// Also returns the keys of the confirmed messages.
fn send_all(
    client: &mut Client,
    messages: impl Iterator<Item = Record>,
) -> (Latencies, BTreeSet<String>) {
    let (mut latencies, mut confirmed) = (Vec::new(), BTreeSet::new());
    for message in messages {
        let key = message.key().to_owned();
        let send = send_request(GROUP, &Send::new(Kind::Single, &[]), &[message]);
        let started = Instant::now();
        let elapsed = latency(client.call(send, TIMEOUT).as_ref(), started);
        if elapsed.is_some() {
            confirmed.insert(key);
        }
        latencies.push(elapsed);
    }
    (latencies, confirmed)
}

/// Each client is connected to a name server port and to two brokers. Those are slaves, and the
/// sockets are bare, because a model master and a [`Client`] need a thread for each connection.
#[derive(Default)]
pub(super) struct IdleClients {
    /// Each with the request that a stock client repeats on it.
    connections: Vec<(Socket, Packet)>,
}

impl IdleClients {
    /// The clients of each proxy together look up every topic.
    pub(super) fn connect(
        &mut self,
        cluster: &StubCluster,
        group: &Group,
        count: usize,
    ) -> Latencies {
        let mut latencies = Vec::new();
        let mut call = |socket: &Socket, packet: &Packet| {
            let started = Instant::now();
            socket.write(packet);
            let reply = socket.packets().next();
            latencies.push(latency(reply.as_ref(), started));
            reply.expect("the proxy serves the client")
        };
        for index in 0..count {
            let (side, rank) = (index % 2, index / 2);
            let socket = open(&group.members[side].endpoint.namesrv);
            let (mut query, mut reply) = (Packet::default(), Packet::default());
            for topic in cluster.topics.iter().skip(rank).step_by(count / 2) {
                query = Packet::new(request::ROUTE, &[("topic", topic.as_str())]);
                reply = call(&socket, &query);
            }
            self.connections.push((socket, query));

            let route: Value = serde_json::from_slice(&reply.body).expect(&reply.remark);
            let body = json!({
                "clientID": format!("client-{index}"),
                "producerDataSet": [{"groupName": GROUP}],
            });
            let heartbeat = Packet::new(request::HEARTBEAT, &[]).with_body(body.to_string());
            for offset in 0..BROKERS_PER_CLIENT {
                let broker = &route["brokerDatas"][(rank + offset) % cluster.masters.len()];
                let socket = open(broker["brokerAddrs"]["1"].as_str().unwrap());
                call(&socket, &heartbeat);
                self.connections.push((socket, heartbeat.clone()));
            }
        }
        latencies
    }

    /// One route query or heartbeat on each connection.
    pub(super) fn refresh(&self) -> Latencies {
        let mut latencies = Vec::new();
        for chunk in self.connections.chunks(CONCURRENT_REFRESHES) {
            let started = Instant::now();
            for (socket, packet) in chunk {
                socket.write(packet);
            }
            for (socket, _) in chunk {
                latencies.push(latency(socket.packets().next().as_ref(), started));
            }
        }
        latencies
    }
}

fn open(address: &str) -> Socket {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    Socket::new(stream, Release::V4 as i32)
}
