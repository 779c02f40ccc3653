//! Discovery groups: the producer groups through which proxies see each other.

use serde_json::{Value, json};

use crate::wire::{Packet, Socket, response};

/// The heartbeats of the open connections.
#[derive(Default)]
pub(super) struct DiscoveryGroups(Vec<(Socket, Value)>);

impl DiscoveryGroups {
    /// Returns false for the heartbeat of a client.
    pub(super) fn join(&mut self, socket: &Socket, heartbeat: &Packet) -> bool {
        let body = serde_json::from_slice(&heartbeat.body).unwrap_or_default();
        if !has_group(&body, "RTP_PROXIES") {
            return false;
        }
        self.0.push((socket.clone(), body));
        true
    }

    pub(super) fn leave(&mut self, socket: &Socket) {
        self.0.retain(|(member, _)| member != socket);
    }

    pub(super) fn list(&self, request: &Packet) -> Packet {
        let group = request.get("producerGroup");
        let members = self.0.iter().filter(|(_, it)| has_group(it, group));
        let members = Vec::from_iter(members.map(|(_, it)| json!({"clientId": it["clientID"]})));
        if members.is_empty() {
            let remark = format!("the producer group[{group}] not exist");
            return Packet { remark, ..Packet::new(1, &[]) };
        }
        Packet::new(response::OK, &[]).with_body(json!({"connectionSet": members}).to_string())
    }
}

fn has_group(heartbeat: &Value, group: &str) -> bool {
    let producers = heartbeat["producerDataSet"].as_array();
    producers.is_some_and(|all| all.iter().any(|it| it["groupName"] == group))
}
