//! Blocks all deliveries at startup until it is known which messages may be delivered.

use std::sync::{Arc, Weak};

/// Keeps the gate closed until it and all its clones are dropped.
#[derive(Clone, Default)]
pub(crate) struct StartupGuard(Arc<()>);

/// Open by default.
#[derive(Debug, Clone, Default)]
pub(crate) struct StartupGate(Weak<()>);

impl StartupGuard {
    pub(crate) fn gate(&self) -> StartupGate {
        StartupGate(Arc::downgrade(&self.0))
    }
}

impl StartupGate {
    pub(crate) fn is_closed(&self) -> bool {
        self.0.strong_count() > 0
    }
}
