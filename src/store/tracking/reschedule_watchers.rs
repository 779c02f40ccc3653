//! Reports which messages are rescheduled while a list runs.
//!
//! A list skips the records that were written after its snapshot. If the old record of a message
//! is reclaimed meanwhile, the list sees neither.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::store::message::{Hold, TimerId};

type RescheduledIds = Mutex<BTreeSet<TimerId>>;

struct Watcher {
    is_wanted: Box<dyn Fn(&Hold) -> bool + Send>,
    ids: Weak<RescheduledIds>,
}

#[derive(Default)]
pub(crate) struct RescheduleWatchers(Mutex<Vec<Watcher>>);

impl RescheduleWatchers {
    /// Until it is dropped, the set collects the messages whose new record `is_wanted`.
    pub(in crate::store) fn watch(
        &self,
        is_wanted: impl Fn(&Hold) -> bool + Send + 'static,
    ) -> Arc<RescheduledIds> {
        let ids = Arc::default();
        let mut watchers = self.0.lock();
        watchers.retain(|it| it.ids.strong_count() > 0);
        watchers.push(Watcher { is_wanted: Box::new(is_wanted), ids: Arc::downgrade(&ids) });
        ids
    }

    /// The writer calls it once lookups find the new record, and before the old one is reclaimed.
    pub(in crate::store) fn record(&self, id: TimerId, hold: &Hold) {
        for watcher in self.0.lock().iter() {
            if let Some(ids) = watcher.ids.upgrade()
                && (watcher.is_wanted)(hold)
            {
                ids.lock().insert(id);
            }
        }
    }
}
