//! TLS and credential options for connections to brokers and name servers.

use std::sync::Arc;

use crate::acl::ProxyAccount;
use crate::net::tls::UpstreamConnector;

/// Options shared by all connections of a pool.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectOptions {
    /// `None` means plaintext.
    pub(crate) tls: Option<Arc<UpstreamConnector>>,
    /// Used by [`super::client::Client::signed`].
    pub(crate) account: Option<Arc<ProxyAccount>>,
}

impl ConnectOptions {
    /// Adds a hint to an error if a server accepted a plaintext connection but did not respond.
    pub(crate) fn with_hint(&self, error: String) -> String {
        if self.tls.is_some() || error.contains("cannot connect") {
            return error;
        }
        format!("{error} (if the server requires TLS, set --upstream-tls)")
    }
}
