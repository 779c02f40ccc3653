//! Divides the open file limit between the store, the proxy's own connections, the admin port and
//! the clients. `docs/guide/capacity.md` states the same formula.

use crate::net::descriptor_budget::{ClientPort, Shares};
use crate::store::max_open_slot_files;

pub(super) const MAX_CLIENTS: u64 = 10_000;
/// This many clients are accepted, however low the limit is.
const MIN_CLIENTS: u64 = 16;

/// Standard streams, the runtime, timers, the lock, up to three listeners, and spare segments.
const PROCESS: u64 = 32;
/// The tables of RocksDB, its logs, and the outputs of a flush and a compaction.
const KEY_INDEX: u64 = 72;
/// The files awaiting a sync, a batch of indexes, and the readers.
const SLOT_FILES: u64 = 64 + 64 + 24;
/// A client's query by key has a broker connection of its own.
const QUERY_CONNECTIONS: u64 = 32;
/// State files, the history, scans, the scrubber, DNS, and an evacuation.
const SHORT_LIVED: u64 = 64;
const FIXED_RESERVE: u64 = PROCESS + KEY_INDEX + SLOT_FILES + QUERY_CONNECTIONS + SHORT_LIVED;

/// Two listeners, each with a probe and a client that is being rejected; a pooled connection; and
/// connections for a size probe, an isolated send, and one that is being replaced.
const PER_BROKER: u64 = 10;
/// A pooled connection, and one that is being replaced.
const PER_NAME_SERVER: u64 = 2;
/// Its connections, and the logs and new files of its database.
const PER_JOURNAL_QUEUE: u64 = 12;

/// The reserve grows in steps of this size, so that the clients' share rarely changes.
const STEP: u64 = 32;
/// Allows for growth between two plans. Clients are disconnected only once half of it is used.
const HEADROOM: u64 = 2 * STEP;

/// The admin port gets this fraction of the limit, within the range below.
const ADMIN_DIVISOR: u64 = 16;
const MIN_ADMIN_DESCRIPTORS: u64 = 64;
const MAX_ADMIN_DESCRIPTORS: u64 = 1_024;
/// An admin request may be forwarded to each peer, with a second connection for pings.
const ADMIN_COST_PER_PEER: u64 = 2;
const ADMIN_DESCRIPTORS_PER_PEER: u64 = MIN_ADMIN_DESCRIPTORS * ADMIN_COST_PER_PEER;
/// Under a low limit, the peers get at most this fraction of it, and the admin port has fewer
/// connections instead.
const PEERS_DIVISOR: u64 = 8;
const MIN_ADMIN_CONNECTIONS: u64 = 8;

/// What needs more descriptors as the data or the cluster grows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Inventory {
    /// Timerlog segments, and the files of a standby's copies. They stay open.
    pub(super) files: u64,
    /// Masters and slaves.
    pub(super) brokers: u64,
    /// Includes the ports of brokers that have left.
    pub(super) port_pairs: u64,
    pub(super) name_servers: u64,
    pub(super) peers: u64,
    pub(super) journal_queues: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) limit: u64,
    /// At least one, even while none is known.
    pub(super) brokers: u64,
    peers: u64,
    /// The part of the reserve that depends on the inventory.
    growing: u64,
}

impl Plan {
    pub(super) fn new(limit: u64, inventory: &Inventory, previous: Option<&Self>) -> Self {
        let brokers = inventory.brokers.max(1);
        let needed = inventory.files
            + PER_BROKER * brokers.max(inventory.port_pairs)
            + PER_NAME_SERVER * inventory.name_servers
            + PER_JOURNAL_QUEUE * inventory.journal_queues;
        let needed = needed.next_multiple_of(STEP);
        // Keep a reserve that is one step too large, because the number of segments fluctuates.
        let growing = previous.map_or(needed, |it| it.growing.clamp(needed, needed + STEP));
        Self { limit, brokers, peers: inventory.peers, growing }
    }

    pub(super) fn shares(&self) -> Shares {
        // Most clients use only a few of the brokers.
        let least_cost = ClientPort::NameServer.cost() + ClientPort::Broker.cost();
        let whole_clients = self.available() / least_cost;
        let most_clients = whole_clients.clamp(MIN_CLIENTS, MAX_CLIENTS);
        let clients = (whole_clients * least_cost).max(self.clients() * self.client_cost());
        let admin_cost = 1 + ADMIN_COST_PER_PEER * self.peers;
        let admin_connections =
            (self.admin_descriptors(self.limit) / admin_cost).max(MIN_ADMIN_CONNECTIONS);
        Shares {
            clients,
            name_server_connections: most_clients as usize,
            clients_hard_limit: self.available().max(clients).saturating_add(HEADROOM / 2),
            admin_connections: usize::try_from(admin_connections).unwrap_or(usize::MAX),
        }
    }

    /// How many clients can each connect to the name server port and to every broker.
    pub(super) fn clients(&self) -> u64 {
        (self.available() / self.client_cost()).clamp(MIN_CLIENTS, MAX_CLIENTS)
    }

    /// Whether the limit is too low for the reserve plus [`MIN_CLIENTS`].
    pub(super) fn is_overcommitted(&self) -> bool {
        self.available() < MIN_CLIENTS * self.client_cost()
    }

    /// The limit that allows [`MAX_CLIENTS`].
    pub(super) fn required_limit(&self) -> u64 {
        self.reserve(u64::MAX) + MAX_CLIENTS * self.client_cost()
    }

    fn client_cost(&self) -> u64 {
        ClientPort::NameServer.cost() + self.brokers * ClientPort::Broker.cost()
    }

    fn available(&self) -> u64 {
        self.limit.saturating_sub(self.reserve(self.limit))
    }

    fn reserve(&self, limit: u64) -> u64 {
        let by_limit = self.admin_descriptors(limit) + max_open_slot_files(limit);
        FIXED_RESERVE + HEADROOM + self.growing + by_limit
    }

    fn admin_descriptors(&self, limit: u64) -> u64 {
        let own = (limit / ADMIN_DIVISOR).clamp(MIN_ADMIN_DESCRIPTORS, MAX_ADMIN_DESCRIPTORS);
        own + (ADMIN_DESCRIPTORS_PER_PEER * self.peers).min(limit / PEERS_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Inventory = Inventory {
        files: 2,
        brokers: 1,
        port_pairs: 1,
        name_servers: 1,
        peers: 0,
        journal_queues: 0,
    };

    fn clients(limit: u64, inventory: Inventory) -> u64 {
        Plan::new(limit, &inventory, None).clients()
    }

    #[test]
    fn whatever_grows_leaves_less_for_clients() {
        assert_eq!(clients(4_096, SMALL), 1_109);
        assert_eq!(clients(4_096, Inventory { files: 962, ..SMALL }), 789);
        assert_eq!(clients(4_096, Inventory { brokers: 2, ..SMALL }), 665);
        assert_eq!(clients(4_096, Inventory { port_pairs: 30, ..SMALL }), 1_013);
        assert_eq!(clients(4_096, Inventory { name_servers: 16, ..SMALL }), 1_098);
        assert_eq!(clients(4_096, Inventory { peers: 3, ..SMALL }), 981);
        assert_eq!(clients(4_096, Inventory { peers: 26, ..SMALL }), 938);
        assert_eq!(clients(4_096, Inventory { journal_queues: 8, ..SMALL }), 1_077);
    }

    #[test]
    fn the_required_limit_is_the_lowest_that_allows_the_maximum() {
        for inventory in [SMALL, Inventory { brokers: 6, peers: 2, files: 500, ..SMALL }] {
            let required = Plan::new(1_024, &inventory, None).required_limit();
            assert_eq!(clients(required, inventory), MAX_CLIENTS);
            assert_eq!(clients(required - 1, inventory), MAX_CLIENTS - 1);
            assert_eq!(clients(u64::MAX, inventory), MAX_CLIENTS);
        }
    }

    #[test]
    fn a_tiny_limit_still_admits_operators_and_a_few_clients() {
        let plan = Plan::new(128, &Inventory { peers: 20, ..SMALL }, None);
        assert!(plan.is_overcommitted());
        assert_eq!(plan.shares().clients, 48);
        assert_eq!(plan.shares().admin_connections, 8);
    }

    #[test]
    fn the_reserve_does_not_follow_every_segment() {
        let mut plan = Plan::new(4_096, &SMALL, None);
        let reserves = [20, 21, 20, 100, 2].map(|files| {
            plan = Plan::new(4_096, &Inventory { files, ..SMALL }, Some(&plan));
            plan.growing
        });
        assert_eq!(reserves, [32, 64, 64, 128, 64]);
    }

    #[test]
    fn clients_that_use_few_of_many_brokers_get_all_available_descriptors() {
        let plan = Plan::new(16_384, &Inventory { brokers: 64, port_pairs: 64, ..SMALL }, None);
        assert!(plan.clients() < 300);
        assert!(plan.shares().name_server_connections >= 2_000);
        assert!(plan.shares().clients >= 2_000 * (1 + 2 * 2));
    }
}
