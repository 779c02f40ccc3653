//! Discovery groups: the producer groups through which proxies see each other.

use std::collections::HashMap;

use serde_json::{Value, json};

use crate::wire::{Packet, Socket, response};

const PREFIX: &str = "RTP_PROXIES";

/// The connections in each group, with the client id that each has joined with.
#[derive(Default)]
pub(super) struct DiscoveryGroups(HashMap<String, Vec<(Socket, Value)>>);

impl DiscoveryGroups {
    /// Returns false for the heartbeat of a client.
    pub(super) fn join(&mut self, socket: &Socket, heartbeat: &Packet) -> bool {
        let body: Value = serde_json::from_slice(&heartbeat.body).unwrap_or_default();
        let producers = body["producerDataSet"].as_array().into_iter().flatten();
        let groups = producers.filter_map(|it| it["groupName"].as_str());
        let groups = Vec::from_iter(groups.filter(|it| it.starts_with(PREFIX)));
        for group in &groups {
            let members = self.0.entry((*group).to_owned()).or_default();
            if members.iter().all(|(member, _)| member != socket) {
                members.push((socket.clone(), body["clientID"].clone()));
            }
        }
        !groups.is_empty()
    }

    pub(super) fn unregister(&mut self, socket: &Socket, request: &Packet) -> Packet {
        if let Some(members) = self.0.get_mut(request.get("producerGroup")) {
            members.retain(|(member, _)| member != socket);
        }
        Packet::new(response::OK, &[])
    }

    pub(super) fn leave(&mut self, socket: &Socket) {
        self.0.values_mut().for_each(|members| members.retain(|(member, _)| member != socket));
    }

    pub(super) fn list(&self, request: &Packet) -> Packet {
        let group = request.get("producerGroup");
        let members = self.0.get(group).into_iter().flatten();
        let members = Vec::from_iter(members.map(|(_, id)| json!({"clientId": id})));
        if members.is_empty() {
            let remark = format!("the producer group[{group}] not exist");
            return Packet { remark, ..Packet::new(1, &[]) };
        }
        Packet::new(response::OK, &[]).with_body(json!({"connectionSet": members}).to_string())
    }
}

pub(super) fn is_for_discovery(request: &Packet) -> bool {
    request.get("producerGroup").starts_with(PREFIX)
}
