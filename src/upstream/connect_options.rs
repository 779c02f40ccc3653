//! How brokers and name servers are spoken to.

use std::sync::Arc;

use crate::acl::Account;
use crate::net::tls::Upstream;

/// Of all connections of a pool. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Line {
    /// Encrypted, where it says how.
    pub(crate) tls: Option<Arc<Upstream>>,
    /// Used by [`super::client::Client::signed`].
    pub(crate) account: Option<Arc<Account>>,
}

impl Line {
    /// For whoever got no answer over it.
    pub(crate) fn hint(&self) -> &'static str {
        match self.tls {
            Some(_) => "",
            None => " (if it wants TLS: --upstream-tls)",
        }
    }
}
