//! Tells the peers this proxy's state, and acts on theirs.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::admin::status::StatusService;
use crate::api::peers::{BrokerPort, PeerState};
use crate::namesrv::endpoints::Endpoints;
use crate::namesrv::facade::{ClientRouting, NameServerPort};
use crate::remoting::route::BrokerId;
use crate::util::slowdown::RequestTimeout;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Half of a client's timeout for a route.
const PEER_POLL_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_500);
/// Without a journal, sends can wait for a start of this length, so the clients need not move.
const SHORT_START: RequestTimeout = RequestTimeout::from_millis(1_500);

/// Waits briefly for the peers' states. Until then, a proxy that is starting could only name itself.
pub(super) async fn await_peer_poll(ports: &mut [NameServerPort]) {
    // The last port is updated last. Without peers, its sender is already dropped.
    let Some((_, routing)) = ports.last_mut() else { return };
    drop(timeout(PEER_POLL_TIMEOUT.get(), routing.wait_for(|it| it.knows_peers)).await);
}

/// Updates the routing at each name server port. Never returns.
pub(super) async fn run(
    status: Arc<StatusService>,
    endpoints: Endpoints,
    ports: Vec<watch::Sender<ClientRouting>>,
) {
    let (started, mut has_served) = (Instant::now(), false);
    loop {
        status.journal.iter().for_each(|it| it.update_encryption(&status.peers.states()));
        let peers = status.peers.reachable_states();
        let own = own_state(&status, &endpoints);
        has_served |= own.serving;
        let serves_soon =
            !has_served && status.journal.is_none() && started.elapsed() < SHORT_START.get();
        let expected = PeerState { serving: own.serving || serves_soon, ..own.clone() };
        for port in &ports {
            port.send_if_modified(|routing| {
                let before = routing.clone();
                routing.update(&expected, &peers, status.settings.routes_to_peer);
                if routing.external.is_none() && routing.should_leave && !before.should_leave {
                    tracing::info!("this proxy cannot serve sends now; its clients move to a peer");
                }
                *routing != before
            });
        }
        // After the routing, because the status concludes from it that the routes are current.
        status.peers.own_state.store(Some(Arc::new(own)));
        sleep(if peers.is_known { POLL_INTERVAL } else { FIRST_POLL_INTERVAL }).await;
    }
}

fn own_state(status: &StatusService, endpoints: &Endpoints) -> PeerState {
    let port = |(BrokerId { cluster, name, id }, port)| BrokerPort { cluster, name, id, port };
    let is_needed = status.peers.states().responses.iter().any(|it| !it.serving);
    let journal = status.journal.as_ref().filter(|_| is_needed);
    PeerState {
        can_take_over: journal.map(|it| it.queues_to_take_over()).unwrap_or_default(),
        store: status.peers.store.clone(),
        serving: status.can_serve(),
        lacks_name_server: status.lacks_name_server(),
        host: status.settings.advertise.clone(),
        ports: endpoints.ports().into_iter().map(port).collect(),
        external: status.settings.external.as_ref().map(|it| it.address.clone()),
        encryption: status.journal.as_ref().map(|journal| journal.encryption()),
        moved_hosts: status.peers.states().moved_hosts.clone(),
        ..PeerState::default()
    }
}
