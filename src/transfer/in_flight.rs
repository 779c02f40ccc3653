//! The messages that an import is about to hold, which no lookup finds yet.
//!
//! An importer publishes them before it asks its peers. So of two proxies that import a message at
//! the same time, at least one learns of the other. A second copy could not be withdrawn afterwards:
//! both have one key, so its cancel record would drop the first at a takeover.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::identity::MessageIdentity;
use crate::store::MessageKey;

#[derive(Default)]
pub(crate) struct InFlight(Mutex<Vec<Weak<HashSet<MessageKey>>>>);

/// Keeps messages in flight until it is dropped.
pub(super) struct InFlightGuard {
    _keys: Arc<HashSet<MessageKey>>,
}

impl InFlight {
    pub(super) fn publish(&self, messages: &[MessageIdentity]) -> InFlightGuard {
        let keys: HashSet<_> = messages.iter().flat_map(MessageIdentity::keys).collect();
        let keys = Arc::new(keys);
        let mut imports = self.0.lock();
        imports.retain(|it| it.strong_count() > 0);
        imports.push(Arc::downgrade(&keys));
        InFlightGuard { _keys: keys }
    }

    /// For each message, whether it is in flight. Call it before the store is searched.
    pub(super) fn find(&self, messages: &[MessageIdentity]) -> Vec<bool> {
        let imports: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let is_published = |key| imports.iter().any(|keys| keys.contains(&key));
        messages.iter().map(|it| it.keys().any(is_published)).collect()
    }
}
