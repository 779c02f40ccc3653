//! The broker table's file format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Addresses;
use crate::remoting::route::BrokerId;
use crate::upstream::fingerprint::Fingerprint;

/// By address.
pub(super) type Fingerprints = BTreeMap<String, Fingerprint>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct BrokerTableFile {
    brokers: Vec<SavedBroker>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    fingerprints: Fingerprints,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedBroker {
    cluster: String,
    name: String,
    id: i64,
    address: String,
}

impl BrokerTableFile {
    pub(super) fn new(table: &Addresses, fingerprints: Fingerprints) -> Self {
        let brokers = table.iter().map(|(broker, address)| SavedBroker {
            cluster: broker.cluster.clone(),
            name: broker.name.clone(),
            id: broker.id,
            address: address.clone(),
        });
        Self { brokers: brokers.collect(), fingerprints }
    }

    pub(super) fn into_parts(self) -> (Addresses, Fingerprints) {
        let brokers = self.brokers.into_iter().map(|SavedBroker { cluster, name, id, address }| {
            (BrokerId { cluster, name, id }, address)
        });
        (brokers.collect(), self.fingerprints)
    }
}
