//! The JSON file that persists broker port assignments.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::json_file;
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
}

/// Returns an empty table if the file is missing or unreadable. Ports are derived from a stable
/// hash, so most brokers then get the same port again.
pub(super) fn read(file: &Path) -> BTreeMap<BrokerId, u16> {
    let saved = json_file::read::<EndpointsFile>(file).unwrap_or_default();
    let endpoints = saved.endpoints.into_iter().map(|endpoint| {
        let (cluster, name, id) = (endpoint.cluster, endpoint.name, endpoint.id);
        (BrokerId { cluster, name, id }, endpoint.port)
    });
    endpoints.collect()
}
