//! The released entry point of the facade, which has no TLS.

use tokio::net::TcpListener;

use super::Parts;
use crate::net::descriptor_budget::DescriptorBudget;

/// Serves plain TCP until shutdown reaches [`crate::shutdown::Stage::LameDuck`], then waits for all
/// connections to close.
pub async fn serve(listener: TcpListener, parts: Parts) {
    let (_, routing) = tokio::sync::watch::channel(Default::default());
    let ports = vec![(listener, routing)];
    super::run(ports, parts, Default::default(), DescriptorBudget::default()).await;
}
