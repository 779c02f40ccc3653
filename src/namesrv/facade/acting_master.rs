//! Ports for routes in which a slave acts as the master.
//!
//! With `supportActingMaster`, a 5.x name server lists a slave under id 0 in the read-only routes
//! of a broker without a master, but under its own id in the broker list. Consumers get the slave's
//! port, because the master's port has no target.

use std::collections::BTreeMap;

use super::client_routing::AdvertisedPorts;
use crate::remoting::route::{AddressMapper, BrokerId, broker_addresses, queues};
use crate::upstream::cluster::replica_ids;

/// Maps the brokers of one route to proxy addresses.
pub(super) struct RoutePorts<'a> {
    endpoints: AdvertisedPorts<'a>,
    /// Maps each missing master to the slave that acts for it.
    acting: BTreeMap<BrokerId, BrokerId>,
}

impl<'a> RoutePorts<'a> {
    pub(super) fn new(
        endpoints: AdvertisedPorts<'a>,
        route: &[u8],
        table: &BTreeMap<BrokerId, String>,
    ) -> Self {
        let mut acting = BTreeMap::new();
        // Never for a writable route: a slave's port relays delayed sends without holding them.
        let mut read_only = queues(route).unwrap_or_default();
        read_only.retain(|queues| !queues.is_writable());
        for (broker, address) in broker_addresses(route).unwrap_or_default() {
            if broker.id == 0
                && read_only.iter().any(|queues| queues.broker == broker.name)
                && let Some((slave, _)) =
                    table.range(replica_ids(&broker)).find(|(_, at)| **at == address)
            {
                acting.insert(broker, slave.clone());
            }
        }
        Self { endpoints, acting }
    }
}

impl AddressMapper for RoutePorts<'_> {
    fn by_id(&self, broker: &BrokerId) -> Option<String> {
        self.endpoints.by_id(self.acting.get(broker).unwrap_or(broker))
    }

    fn by_address(&self, address: &str) -> Option<String> {
        self.endpoints.by_address(address)
    }
}
