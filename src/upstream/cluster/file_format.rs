//! The broker table's file format.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Addresses;
use crate::disk::json_file;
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
}

pub(super) fn load_table(file: &Path) -> Addresses {
    let brokers =
        json_file::read::<BrokerTableFile>(file).unwrap_or_default().brokers.into_iter().map(
            |saved| {
                let (cluster, name, id) = (saved.cluster, saved.name, saved.id);
                (BrokerId { cluster, name, id }, saved.address)
            },
        );
    brokers.collect()
}
