//! The names and the constructor of release 0.1.0.

use std::sync::Arc;

use super::{SessionExtras, SessionParts, SessionShared};

impl SessionShared {
    /// Creates the state, without TLS, ACL or broker checks.
    pub fn new(parts: SessionParts) -> Arc<Self> {
        Self::with_extras(parts, SessionExtras::default())
    }
}
