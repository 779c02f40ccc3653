//! Moves clients to a peer: by closing their connections, or by naming the peer in their routes.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::namesrv::endpoints::Endpoints;
use crate::remoting::route::{AddressMapper, BrokerId};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClientRouting {
    /// Clients are disconnected, so that they use their next name server address.
    pub(crate) should_leave: bool,
    /// A peer's addresses, to advertise in routes instead of this proxy's.
    pub(crate) addresses: BTreeMap<BrokerId, String>,
}

/// Returns true once clients should leave, and false if they never will.
pub(super) async fn should_leave(routing: &mut watch::Receiver<ClientRouting>) -> bool {
    routing.wait_for(|routing| routing.should_leave).await.is_ok()
}

/// The addresses to advertise in routes.
pub(super) struct AdvertisedPorts<'a> {
    pub(super) endpoints: &'a Endpoints,
    pub(super) routing: &'a watch::Receiver<ClientRouting>,
}

impl AddressMapper for AdvertisedPorts<'_> {
    fn by_id(&self, broker: &BrokerId) -> Option<String> {
        // Keeps this proxy's port in use, because a peer's routes may name it.
        let own = self.endpoints.by_id(broker)?;
        Some(self.routing.borrow().addresses.get(broker).cloned().unwrap_or(own))
    }

    fn by_address(&self, address: &str) -> Option<String> {
        self.endpoints.by_address(address)
    }
}
