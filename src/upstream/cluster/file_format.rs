//! The broker table's file format.

use serde::{Deserialize, Serialize};

use super::Addresses;
use crate::remoting::route::BrokerId;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct BrokerTableFile {
    brokers: Vec<SavedBroker>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedBroker {
    cluster: String,
    name: String,
    id: i64,
    address: String,
}

impl BrokerTableFile {
    pub(super) fn from_table(table: &Addresses) -> Self {
        let brokers = table.iter().map(|(broker, address)| SavedBroker {
            cluster: broker.cluster.clone(),
            name: broker.name.clone(),
            id: broker.id,
            address: address.clone(),
        });
        Self { brokers: brokers.collect() }
    }

    pub(super) fn into_table(self) -> Addresses {
        let brokers = self.brokers.into_iter().map(|SavedBroker { cluster, name, id, address }| {
            (BrokerId { cluster, name, id }, address)
        });
        brokers.collect()
    }
}
