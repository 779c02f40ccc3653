//! A blocking remoting client that responds to check-backs like a transactional producer.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, spawn};
use std::time::Duration;

use serde_json::{Value, json};

use crate::accounts::{Account, Sender};
use crate::scenario::{Decision, Release};
use crate::wire::{COMMIT, ONE_WAY, Packet, RESPONSE, ROLLBACK, Socket, request, response};

/// How long the client waits during a fault, as stock clients do.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The producer's decided transactions, by unique key. They outlive connections.
pub(crate) type Transactions = Arc<Mutex<BTreeMap<String, Transaction>>>;

pub(crate) struct Transaction {
    pub(crate) group: String,
    pub(crate) sender: Sender,
    pub(crate) decision: Decision,
    /// How many times the producer has reported its decision, and how many of those were responses
    /// to check-backs.
    pub(crate) reports: usize,
    pub(crate) check_backs: usize,
}

impl Transaction {
    pub(crate) fn new(group: &str, sender: Sender, decision: Decision) -> Self {
        Self { group: group.into(), sender, decision, reports: 0, check_backs: 0 }
    }

    /// The unsigned request that reports the decision.
    pub(crate) fn report(&mut self, key: &str, log_offset: &str, queue_offset: &str) -> Packet {
        self.reports += 1;
        let ext = [
            ("producerGroup", &*self.group),
            ("commitLogOffset", log_offset),
            ("tranStateTableOffset", queue_offset),
            ("commitOrRollback", if self.decision == Decision::Commit { COMMIT } else { ROLLBACK }),
            ("fromTransactionCheck", "false"),
            ("msgId", key),
            ("transactionId", key),
            ("bname", "broker-a"),
        ];
        Packet::new(request::END_TRANSACTION, &ext)
    }

    fn respond_to_check(&mut self, check: &Packet) -> Packet {
        self.check_backs += 1;
        let [key, log_offset, queue_offset] =
            ["msgId", "commitLogOffset", "tranStateTableOffset"].map(|name| check.get(name));
        let mut end = self.report(key, log_offset, queue_offset);
        end.ext.insert("fromTransactionCheck".into(), "true".into());
        self.sender.sign(Packet { flag: ONE_WAY, ..end })
    }
}

/// The master's address in the route of a topic.
pub(crate) fn broker_address(namesrv: &str, topic: &str) -> Option<String> {
    route(namesrv, topic)?["brokerDatas"][0]["brokerAddrs"]["0"].as_str().map(String::from)
}

/// The same for a client of another language than Java.
pub(crate) fn broker_address_for(
    language: &'static str,
    namesrv: &str,
    topic: &str,
) -> Option<String> {
    let query =
        Packet { language: Some(language), ..Packet::new(request::ROUTE, &[("topic", topic)]) };
    let route = Client::connect(namesrv, Transactions::default())?.call(query, CLIENT_TIMEOUT)?;
    let route: Value = serde_json::from_slice(&route.body).ok()?;
    route["brokerDatas"][0]["brokerAddrs"]["0"].as_str().map(String::from)
}

/// A proxy's own address for a master in its route, by default the first. The route itself names a
/// peer while the proxy cannot serve sends.
pub(crate) fn own_broker_address(
    namesrv: &str,
    data_dir: &Path,
    topic: &str,
    name: Option<&str>,
) -> Option<String> {
    let route = route(namesrv, topic)?;
    let mut brokers = route["brokerDatas"].as_array()?.iter();
    let broker = brokers.find(|it| name.is_none_or(|name| it["brokerName"] == name))?;
    let (host, routed) = broker["brokerAddrs"]["0"].as_str()?.rsplit_once(':')?;
    let routed: Value = routed.parse().ok()?;
    let saved = std::fs::read(data_dir.join("endpoints.json")).unwrap_or_default();
    let saved: Value = serde_json::from_slice(&saved).unwrap_or_default();
    let own = || saved["endpoints"].as_array().into_iter().flatten();
    let master = own().find(|it| it["name"] == broker["brokerName"] && it["id"] == 0);
    let master = master.filter(|_| own().all(|it| it["port"] != routed));
    Some(format!("{host}:{}", master.map_or(&routed, |it| &it["port"])))
}

/// A broker in the route of a topic.
#[derive(Debug)]
pub(crate) struct RoutedBroker {
    pub(crate) master: Option<String>,
    pub(crate) is_writable: bool,
}

/// The brokers of a topic by name. Empty if there is no route.
pub(crate) fn brokers(namesrv: &str, topic: &str) -> BTreeMap<String, RoutedBroker> {
    const WRITE_PERMISSION: u64 = 2;
    let route = route(namesrv, topic).unwrap_or_default();
    let rows = |name: &str| route[name].as_array().into_iter().flatten();
    let parse = |broker: &Value| {
        let (name, addresses) = (&broker["brokerName"], broker["brokerAddrs"].as_object()?);
        let queues = rows("queueDatas").find(|it| it["brokerName"] == *name)?;
        let routed = RoutedBroker {
            master: addresses.get("0").and_then(Value::as_str).map(String::from),
            is_writable: queues["perm"].as_u64()? & WRITE_PERMISSION != 0,
        };
        Some((name.as_str()?.to_owned(), routed))
    };
    rows("brokerDatas").filter_map(parse).collect()
}

fn route(namesrv: &str, topic: &str) -> Option<Value> {
    let route = Client::connect(namesrv, Transactions::default())?
        .call(Packet::new(request::ROUTE, &[("topic", topic)]), CLIENT_TIMEOUT)?;
    serde_json::from_slice(&route.body).ok()
}

pub(crate) struct Client {
    socket: Socket,
    responses: Receiver<Packet>,
    reader: JoinHandle<()>,
    opaque: i32,
}

impl Client {
    pub(crate) fn connect(address: &str, transactions: Transactions) -> Option<Self> {
        let socket = Socket::new(TcpStream::connect(address).ok()?, Release::V4 as i32);
        let (sender, responses) = channel();
        let shared = socket.clone();
        let reader = spawn(move || {
            for packet in shared.packets() {
                if packet.flag & RESPONSE != 0 {
                    drop(sender.send(packet));
                } else if packet.code == request::CHECK_BACK
                    && let Some(decided) = transactions.lock().unwrap().get_mut(packet.get("msgId"))
                {
                    shared.write(&decided.respond_to_check(&packet));
                }
            }
        });
        Some(Self { socket, responses, reader, opaque: 0 })
    }

    /// Connects and registers for the check-backs of a producer group.
    pub(crate) fn producer(address: &str, group: &str, transactions: Transactions) -> Option<Self> {
        let mut client = Self::connect(address, transactions)?;
        let body = json!({"clientID": group, "producerDataSet": [{"groupName": group}]});
        let heartbeat = Packet::new(request::HEARTBEAT, &[]).with_body(body.to_string());
        let response = client.call(Account::Operator.sign(heartbeat), CLIENT_TIMEOUT)?;
        (response.code == response::OK).then_some(client)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.reader.is_finished()
    }

    /// Does not wait for the response.
    pub(crate) fn write(&self, request: &Packet) {
        self.socket.write(request);
    }

    /// `None` for a one-way request, after a timeout, or if the connection closes.
    pub(crate) fn call(&mut self, mut request: Packet, timeout: Duration) -> Option<Packet> {
        self.opaque += 1;
        request.opaque = self.opaque;
        self.socket.write(&request);
        if request.flag & ONE_WAY != 0 {
            return None;
        }
        std::iter::from_fn(|| self.responses.recv_timeout(timeout).ok())
            .find(|response| response.opaque == self.opaque)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.socket.close();
    }
}
