//! The broker table's file format.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Addresses;
use crate::disk::json_file;
use crate::remoting::route::BrokerId;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Kept {
    brokers: Vec<KeptBroker>,
}

#[derive(Debug, Serialize, Deserialize)]
struct KeptBroker {
    cluster: String,
    name: String,
    id: i64,
    address: String,
}

impl Kept {
    pub(super) fn of(table: &Addresses) -> Self {
        let brokers = table.iter().map(|(broker, address)| KeptBroker {
            cluster: broker.cluster.clone(),
            name: broker.name.clone(),
            id: broker.id,
            address: address.clone(),
        });
        Self { brokers: brokers.collect() }
    }
}

pub(super) fn read_kept(file: &Path) -> Addresses {
    let brokers =
        json_file::read::<Kept>(file).unwrap_or_default().brokers.into_iter().map(|kept| {
            let (cluster, name, id) = (kept.cluster, kept.name, kept.id);
            (BrokerId { cluster, name, id }, kept.address)
        });
    brokers.collect()
}
