//! The file descriptors that accepted connections may use, shared by all listeners.
//!
//! The application derives the shares from the open file limit, and updates them as the store and
//! the cluster grow. The admin port has a share of its own, so clients cannot lock operators out.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The kind of port that a client connects to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ClientPort {
    NameServer,
    Broker,
}

impl ClientPort {
    /// The file descriptors per connection. A broker port also needs an upstream connection.
    pub(crate) const fn cost(self) -> u64 {
        match self {
            Self::NameServer => 1,
            Self::Broker => 2,
        }
    }
}

/// How the descriptors are divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shares {
    /// Client connections are accepted while they use no more descriptors than this.
    pub(crate) clients: u64,
    /// The part of `clients` that the name server port may take. Clients connect there first, so
    /// many that start together would otherwise leave nothing for their broker connections.
    pub(crate) name_server_connections: usize,
    /// Above this, the newest client connections are closed. At least `clients`.
    pub(crate) clients_hard_limit: u64,
    pub(crate) admin_connections: usize,
}

impl Default for Shares {
    /// Applies until the first plan, which is made before any connection is accepted.
    fn default() -> Self {
        Self {
            clients: u64::MAX,
            name_server_connections: usize::MAX,
            clients_hard_limit: u64::MAX,
            admin_connections: 1_024,
        }
    }
}

/// Clones share the same budget.
#[derive(Debug, Clone, Default)]
pub struct DescriptorBudget(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    shares: Shares,
    /// Includes the connections that were told to close and are still open.
    used: u64,
    /// The open connections, indexed by [`ClientPort`].
    open: [usize; 2],
    next_number: u64,
    /// The cost of each connection that was not told to close, oldest first.
    revocable: BTreeMap<u64, (u64, CancellationToken)>,
}

/// The descriptors of one connection, returned on drop. Keep it until the sockets are closed.
#[derive(Debug)]
pub(crate) struct DescriptorPermit {
    budget: DescriptorBudget,
    number: u64,
    port: ClientPort,
    revoked: CancellationToken,
}

impl DescriptorBudget {
    /// Returns the number of client connections that were told to close.
    pub(crate) fn set_shares(&self, shares: Shares) -> u64 {
        let mut state = self.0.lock();
        state.shares = shares;
        if state.used <= shares.clients_hard_limit {
            return 0;
        }
        let mut remaining: u64 = state.revocable.values().map(|(cost, _)| cost).sum();
        let mut revoked = 0;
        while remaining > shares.clients_hard_limit
            && let Some((_, (cost, token))) = state.revocable.pop_last()
        {
            token.cancel();
            remaining -= cost;
            revoked += 1;
        }
        revoked
    }

    pub(crate) fn admin_connections(&self) -> usize {
        self.0.lock().shares.admin_connections
    }

    /// Takes a connection's descriptors from the clients' share. `None` if it has fewer left, or if
    /// this kind of port has reached its limit.
    pub(super) fn take(&self, port: ClientPort) -> Option<DescriptorPermit> {
        let mut state = self.0.lock();
        let limit = match port {
            ClientPort::NameServer => state.shares.name_server_connections,
            ClientPort::Broker => usize::MAX,
        };
        if state.open[port as usize] >= limit || state.used + port.cost() > state.shares.clients {
            return None;
        }
        let number = state.next_number;
        let revoked = CancellationToken::new();
        state.used += port.cost();
        state.open[port as usize] += 1;
        state.next_number += 1;
        state.revocable.insert(number, (port.cost(), revoked.clone()));
        Some(DescriptorPermit { budget: self.clone(), number, port, revoked })
    }
}

impl DescriptorPermit {
    /// Is cancelled when the connection must close, because the proxy needs its descriptors.
    pub(crate) fn revoked(&self) -> CancellationToken {
        self.revoked.clone()
    }
}

impl Drop for DescriptorPermit {
    fn drop(&mut self) {
        let mut state = self.budget.0.lock();
        state.used -= self.port.cost();
        state.open[self.port as usize] -= 1;
        state.revocable.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(clients: u64, clients_hard_limit: u64) -> Shares {
        Shares { clients, clients_hard_limit, ..Shares::default() }
    }

    #[test]
    fn connections_of_any_cost_share_one_budget() {
        let budget = DescriptorBudget::default();
        budget.set_shares(shares(4, 4));
        let first = budget.take(ClientPort::Broker).unwrap();
        let _second = budget.take(ClientPort::NameServer).unwrap();
        assert!(budget.take(ClientPort::Broker).is_none());
        let _third = budget.take(ClientPort::NameServer).unwrap();
        assert!(budget.take(ClientPort::NameServer).is_none());
        drop(first);
        assert!(budget.take(ClientPort::Broker).is_some());
    }

    #[test]
    fn the_name_server_port_has_its_own_limit() {
        let budget = DescriptorBudget::default();
        budget.set_shares(Shares { name_server_connections: 1, ..Shares::default() });
        let name_server = budget.take(ClientPort::NameServer).unwrap();
        assert!(budget.take(ClientPort::NameServer).is_none());
        let _brokers = [(); 2].map(|()| budget.take(ClientPort::Broker).unwrap());
        drop(name_server);
        assert!(budget.take(ClientPort::NameServer).is_some());
    }

    #[test]
    fn a_smaller_share_closes_the_newest_connections_once() {
        let budget = DescriptorBudget::default();
        let mut permits: Vec<_> =
            (0..4).map(|_| budget.take(ClientPort::Broker).unwrap()).collect();
        assert_eq!(budget.set_shares(shares(2, 8)), 0);
        assert_eq!(budget.set_shares(shares(2, 5)), 2);
        assert_eq!(budget.set_shares(shares(5, 5)), 0);
        let revoked: Vec<_> = permits.iter().map(|it| it.revoked().is_cancelled()).collect();
        assert_eq!(revoked, [false, false, true, true]);
        assert!(
            budget.take(ClientPort::NameServer).is_none(),
            "closing connections still have their descriptors"
        );
        permits.truncate(2);
        assert!(budget.take(ClientPort::NameServer).is_some());
    }
}
