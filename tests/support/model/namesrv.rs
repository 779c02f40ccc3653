//! A name server that knows one master, or two.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::broker::BrokerOptions;
use super::config::{Config, QUEUES};
use crate::wire::{Packet, request, response};

const OTHER: &str = "broker-b";

/// How the second broker has registered.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum OtherRole {
    Master,
    /// Only with the topic that is named after it.
    MasterWithoutTopics,
    /// The same, in another cluster.
    OtherCluster,
    /// Without any topic.
    Slave,
}

/// A name server at which no broker has registered.
pub(super) fn handle_blank(request: &Packet) -> Option<Packet> {
    let no_brokers = json!({"brokerAddrTable": {}, "clusterAddrTable": {}}).to_string();
    match request.code {
        request::CLUSTER_INFO => Some(Packet::new(response::OK, &[]).with_body(no_brokers)),
        request::ROUTE => Some(Packet::error(response::NO_TOPIC, "No topic route info")),
        _ => None,
    }
}

/// Adds the second broker to the route of a topic that it has, if it is in another cluster.
pub(super) fn add_other_cluster(route: Packet, address: SocketAddr) -> Packet {
    let empty = json!({"brokerDatas": [], "filterServerTable": {}, "queueDatas": []});
    let mut body: Value = serde_json::from_slice(&route.body).unwrap_or(empty);
    let addresses = json!({"0": address.to_string()});
    let broker = json!({"brokerAddrs": addresses, "brokerName": OTHER, "cluster": "other"});
    let queues = json!({"brokerName": OTHER, "perm": 6, "readQueueNums": QUEUES, "topicSysFlag": 0, "writeQueueNums": QUEUES});
    body["brokerDatas"].as_array_mut().unwrap().push(broker);
    body["queueDatas"].as_array_mut().unwrap().push(queues);
    Packet::new(response::OK, &[]).with_body(body.to_string())
}

const QUERY_DATA_VERSION: i32 = 322;
const TOPIC_LIST: i32 = 206;

pub(super) fn handle(
    request: &Packet,
    master: (&str, &str),
    other: Option<SocketAddr>,
    topics: &BTreeSet<String>,
    other_role: OtherRole,
    config: &Config,
    options: &BrokerOptions,
) -> Option<Packet> {
    let is_route = request.code == request::ROUTE;
    let is_own_topic = is_route && request.get("topic") == OTHER;
    let other = other.filter(|_| match other_role {
        OtherRole::Master => true,
        OtherRole::MasterWithoutTopics | OtherRole::OtherCluster => !is_route || is_own_topic,
        OtherRole::Slave => !is_route,
    });
    let other = other.map(|address| address.to_string());
    let masters = || [master].into_iter().chain(other.as_deref().map(|address| (OTHER, address)));
    let cluster_of = |name: &str| match other_role {
        OtherRole::OtherCluster if name == OTHER => "other",
        _ => config.cluster,
    };
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    masters().for_each(|(name, _)| clusters.entry(cluster_of(name)).or_default().push(name));
    let broker = |(name, address): (&str, &str)| {
        let id = if name == OTHER && other_role == OtherRole::Slave { "1" } else { "0" };
        let addresses = json!({id: address});
        json!({"brokerAddrs": addresses, "brokerName": name, "cluster": cluster_of(name)})
    };
    let queues = |(name, _)| json!({"brokerName": name, "perm": options.permission, "readQueueNums": config.queues, "topicSysFlag": 0, "writeQueueNums": options.write_queues});
    let body = match request.code {
        request::ROUTE if topics.contains(request.get("topic")) || is_own_topic => json!({
            "brokerDatas": Value::from_iter(masters().map(broker)),
            "filterServerTable": {},
            "queueDatas": Value::from_iter(masters().map(queues)),
        }),
        request::ROUTE => return Some(Packet::error(response::NO_TOPIC, "No topic route info")),
        request::CLUSTER_INFO => json!({
            "brokerAddrTable": Value::from_iter(masters().map(|it| (it.0, broker(it)))),
            "clusterAddrTable": clusters,
        }),
        // No broker of the model has this version.
        QUERY_DATA_VERSION => json!({"counter": 1, "timestamp": 1}),
        request::KV_LIST => return Some(Packet::error(response::NOT_FOUND, "No config item")),
        // Without a response, each warning about a topic would wait for its timeout.
        TOPIC_LIST => return Some(Packet::error(response::UNSUPPORTED, "no list of topics")),
        // A 4.x name server ignores requests that it does not know.
        _ => return None,
    };
    Some(Packet::new(response::OK, &[]).with_body(body.to_string()))
}
