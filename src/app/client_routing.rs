//! Sends the clients to a peer if this proxy cannot serve them, or if `--route-to-peer` is set.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::admin::status::StatusService;
use crate::api::peers::{BrokerPort, PeerState};
use crate::namesrv::endpoints::Endpoints;
use crate::namesrv::facade::ClientRouting;
use crate::remoting::route::BrokerId;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn start(
    status: Arc<StatusService>,
    endpoints: Endpoints,
    tasks: &mut JoinSet<anyhow::Result<()>>,
) -> watch::Receiver<ClientRouting> {
    let (sender, routing) = watch::channel(ClientRouting::default());
    if status.peers.is_enabled() {
        tasks.spawn(run(status, endpoints, sender).map(Ok));
    }
    routing
}

/// Never returns.
async fn run(
    status: Arc<StatusService>,
    endpoints: Endpoints,
    routing: watch::Sender<ClientRouting>,
) {
    loop {
        let own = own_state(&status, &endpoints);
        let peer = status.peers.serving_peer();
        let should_leave = !own.serving && peer.is_some();
        status.peers.own_state.store(Arc::new(own));
        let target = peer.filter(|_| status.settings.routes_to_peer);
        let addresses = target.iter().flat_map(|peer| addresses_of(peer)).collect();
        let next = ClientRouting { should_leave, addresses };
        routing.send_if_modified(|current| {
            if should_leave && !current.should_leave {
                tracing::info!("this proxy cannot serve sends now; its clients move to a peer");
            }
            std::mem::replace(current, next.clone()) != next
        });
        sleep(POLL_INTERVAL).await;
    }
}

fn own_state(status: &StatusService, endpoints: &Endpoints) -> PeerState {
    let port = |(BrokerId { cluster, name, id }, port)| BrokerPort { cluster, name, id, port };
    PeerState {
        store: status.peers.store.clone(),
        serving: status.can_serve(),
        host: status.settings.config.advertise.clone(),
        ports: endpoints.ports().into_iter().map(port).collect(),
    }
}

fn addresses_of(peer: &PeerState) -> impl Iterator<Item = (BrokerId, String)> {
    peer.ports.iter().cloned().map(|BrokerPort { cluster, name, id, port }| {
        (BrokerId { cluster, name, id }, format!("{}:{port}", peer.host))
    })
}
