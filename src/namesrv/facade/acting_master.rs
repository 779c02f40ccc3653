//! Ports for routes in which a slave acts as the master.
//!
//! With `supportActingMaster`, a 5.x name server lists a slave under id 0 in the read-only routes
//! of a broker without a master, but under its own id in the broker list. Consumers get the slave's
//! port, because the master's port has no target.

use std::collections::BTreeMap;

use crate::remoting::route::{BrokerId, broker_addresses, queues};
use crate::upstream::cluster::replica_ids;

/// Maps each missing master of a route to the slave that acts for it.
pub(super) fn find(
    route: &[u8],
    table: &BTreeMap<BrokerId, String>,
) -> BTreeMap<BrokerId, BrokerId> {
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
    acting
}
