//! How this proxy reaches its peers and its cluster.

use std::sync::Arc;

use crate::net::tls::UpstreamConnector;
use crate::upstream::identity::known_brokers::KnownBrokers;

#[derive(Debug, Default)]
pub(crate) struct PeerNetwork {
    pub(crate) tls: Option<Arc<UpstreamConnector>>,
    pub(crate) brokers: Arc<KnownBrokers>,
}
