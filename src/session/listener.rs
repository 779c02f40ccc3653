//! Accepts the clients of one broker port.
//!
//! The application starts listeners for each port pair that the endpoint table opens. Reading is
//! left to each connection's own task.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::sleep;

use super::broker_port::BrokerPort;
use super::{BrokerEndpoint, SessionShared, relay};
use crate::namesrv::endpoints::{EndpointListener, NewEndpoint};
use crate::net::accept;
use crate::net::reset::ClientStream;
use crate::shutdown::Stage;

const REOPEN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Serves both ports of an endpoint. `host` is the advertised IP for the ids of held messages. Pass
/// `None` if a host name is advertised; the ids then use the address each client connected to.
pub fn open(endpoint: NewEndpoint, host: Option<IpAddr>, shared: &Arc<SessionShared>) {
    for EndpointListener { listener, vip, .. } in endpoint.listeners {
        let broker_endpoint = BrokerEndpoint {
            broker: endpoint.broker.clone(),
            host,
            port: endpoint.port,
            vip,
            lease: endpoint.lease.clone(),
            target: endpoint.target.clone(),
        };
        spawn(listener, broker_endpoint, Arc::clone(shared));
    }
}

/// Spawns a task that accepts clients until [`Stage::Draining`], or until the port is freed.
pub fn spawn(listener: TcpListener, endpoint: BrokerEndpoint, shared: Arc<SessionShared>) {
    let tasks = shared.tasks.clone();
    tasks.spawn(async move {
        let _counted = shared.listeners.token();
        let port = Arc::new(BrokerPort::new(endpoint));
        let mut stopping = shared.parts.stopping.clone();
        tokio::select! {
            biased;
            () = stopping.reached(Stage::Draining) => {}
            () = port.lease.freed() => {}
            () = serve(listener, &port, &shared) => {}
        }
        shared.set_port_closed(&port, false);
    });
}

/// Accepts clients forever, closing the port while the broker refuses connections.
async fn serve(mut listener: TcpListener, port: &Arc<BrokerPort>, shared: &Arc<SessionShared>) {
    let Ok(address) = listener.local_addr() else { return };
    let broker = port.broker.name.as_str();
    loop {
        tokio::select! {
            () = accept(&listener, port, shared) => {}
            () = port.wait_until_refused() => {}
        }
        drop(listener);
        shared.set_port_closed(port, true);
        tracing::warn!(broker, %address, "broker refuses connections; closed its proxy port");
        listener = loop {
            match port.reopen(address).await {
                Ok(listener) => break listener,
                Err(err) => tracing::error!(broker, %address, %err, "cannot reopen the proxy port"),
            }
            sleep(REOPEN_RETRY_DELAY).await;
        };
        shared.set_port_closed(port, false);
        tracing::info!(broker, %address, "broker accepts connections again; reopened its proxy port");
    }
}

async fn accept(listener: &TcpListener, port: &Arc<BrokerPort>, shared: &Arc<SessionShared>) {
    let on_error = |err| {
        if let Some(unlogged) = shared.may_log("accept") {
            tracing::error!(port = port.port, %err, unlogged, "cannot accept connections");
        }
    };
    let mut fence = shared.fence_token();
    loop {
        let (client, peer) = accept::accept_unfenced(listener, &mut fence, on_error).await;
        admit(ClientStream::new(client), peer, port, shared);
    }
}

fn admit(
    client: ClientStream,
    peer: SocketAddr,
    port: &Arc<BrokerPort>,
    shared: &Arc<SessionShared>,
) {
    let Some(permit) = shared.gate.admit(peer) else { return };
    shared.parts.metrics.session_opened.inc();
    shared.parts.metrics.session_open.inc();
    let in_use = port.lease.connected();
    let fence = shared.fence_token();
    let session =
        relay::serve(client, peer, Arc::clone(port), Arc::clone(shared), permit.revoked());
    let open = shared.parts.metrics.session_open.clone();
    shared.tasks.spawn(async move {
        fence.guard(session).await;
        open.dec();
        drop(in_use);
        drop(permit);
    });
}
