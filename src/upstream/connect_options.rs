//! TLS and credential options for connections to brokers and name servers.

use std::sync::Arc;

use crate::acl::ProxyAccount;
use crate::net::tls::UpstreamConnector;

/// Options shared by all connections of a pool.
#[derive(Debug, Clone, Default)]
pub struct ConnectOptions {
    /// `None` means plaintext.
    pub(crate) tls: Option<Arc<UpstreamConnector>>,
    /// Used by [`super::client::Client::sign`].
    pub(crate) account: Option<Arc<ProxyAccount>>,
}

impl ConnectOptions {
    /// A hint to append to the error when a server does not respond.
    pub(crate) fn hint(&self) -> &'static str {
        match self.tls {
            Some(_) => "",
            None => " (if the server requires TLS, set --upstream-tls)",
        }
    }
}
