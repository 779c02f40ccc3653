//! A name server that knows one master.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::json;

use crate::scenario::QUEUES;
use crate::wire::{Packet, request, response};

pub(super) const CLUSTER: &str = "model";
const BROKER: &str = "broker-a";

pub(super) fn handle(
    request: &Packet,
    master: SocketAddr,
    topics: &BTreeSet<String>,
) -> Option<Packet> {
    let broker = json!({"brokerAddrs": {"0": master}, "brokerName": BROKER, "cluster": CLUSTER});
    let body = match request.code {
        request::ROUTE if topics.contains(request.get("topic")) => json!({
            "brokerDatas": [broker],
            "filterServerTable": {},
            "queueDatas": [{
                "brokerName": BROKER,
                "perm": 6,
                "readQueueNums": QUEUES,
                "topicSysFlag": 0,
                "writeQueueNums": QUEUES,
            }],
        }),
        request::ROUTE => return Some(Packet::error(response::NO_TOPIC, "No topic route info")),
        request::CLUSTER_INFO => {
            json!({"brokerAddrTable": {BROKER: broker}, "clusterAddrTable": {CLUSTER: [BROKER]}})
        }
        request::KV_LIST => return Some(Packet::error(response::NOT_FOUND, "No config item")),
        // A 4.x name server ignores requests that it does not know.
        _ => return None,
    };
    Some(Packet::new(response::OK, &[]).with_body(body.to_string()))
}
