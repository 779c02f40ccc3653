//! The JSON file that persists broker port assignments. Ports are derived from a stable hash, so
//! most brokers get the same port again if it is lost.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::remoting::route::BrokerId;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct EndpointsFile {
    endpoints: Vec<SavedEndpoint>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedEndpoint {
    cluster: String,
    name: String,
    id: i64,
    port: u16,
}

impl EndpointsFile {
    pub(super) fn new(ports: &BTreeMap<BrokerId, u16>) -> Self {
        let endpoints = ports.iter().map(|(broker, &port)| SavedEndpoint {
            cluster: broker.cluster.clone(),
            name: broker.name.clone(),
            id: broker.id,
            port,
        });
        Self { endpoints: endpoints.collect() }
    }

    pub(super) fn into_ports(self) -> BTreeMap<BrokerId, u16> {
        let endpoints =
            self.endpoints.into_iter().map(|SavedEndpoint { cluster, name, id, port }| {
                (BrokerId { cluster, name, id }, port)
            });
        endpoints.collect()
    }
}
