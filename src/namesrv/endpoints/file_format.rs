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
    #[serde(flatten)]
    broker: BrokerId,
    port: u16,
}

impl EndpointsFile {
    pub(super) fn new(ports: &BTreeMap<BrokerId, u16>) -> Self {
        let endpoints =
            ports.clone().into_iter().map(|(broker, port)| SavedEndpoint { broker, port });
        Self { endpoints: endpoints.collect() }
    }

    pub(super) fn into_ports(self) -> BTreeMap<BrokerId, u16> {
        self.endpoints.into_iter().map(|it| (it.broker, it.port)).collect()
    }
}
