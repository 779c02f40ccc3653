//! Remembers the messages that have moved to the timers of stock brokers until they are due, which
//! may be after their history has expired. Each gets a marker for every request that selects it.

use std::collections::{HashMap, HashSet};

use super::change::WithdrawnMessage;
use super::search::ALL_TIMES;
use crate::clock::EpochMs;
use crate::store::cancel_record::{CancelRecord, CancelSearch};
use crate::store::handle::Store;
use crate::store::keys::request::KeyRequest;
use crate::store::lookup::current::CurrentView;
use crate::store::marks::{Mark, producer_keys};
use crate::store::message::{Held, TimerId};
use crate::store::query::LookupError;
use crate::store::query::history::TagReader;

/// A broker's timer delivers a few seconds after the due time.
const LATENESS_MS: i64 = 10_000;
/// The selector of a marker that outlasts the others of its page, so that one small search tells
/// whether there are any. Lower values have other meanings in cancel records.
const ANY_SELECTOR: u64 = 2;

/// A message that a stock broker has yet to deliver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Migrated {
    pub(crate) id: TimerId,
    pub(crate) due_ms: EpochMs,
}

impl Store {
    /// Completes a page of messages as transferred to `cluster`.
    pub(crate) fn complete_migrated(
        &self,
        messages: Vec<WithdrawnMessage>,
        cluster: &str,
        read_tag: TagReader,
    ) {
        let last_due_ms = messages.iter().map(|it| it.held().hold.due_ms).max().unwrap_or(0);
        let mut brokers = HashSet::new();
        for message in messages {
            let held = message.held();
            let broker = &held.hold.lane.broker;
            let marker = |hash, id, due_ms: EpochMs| {
                CancelRecord::migration_marker(hash, id, due_ms.saturating_add(LATENESS_MS), broker)
            };
            let mut markers = Vec::new();
            // Each journal queue needs its own.
            if brokers.insert(broker.clone()) {
                markers.push(marker(ANY_SELECTOR, TimerId(0), last_due_ms));
            }
            for request in requests_for(held, read_tag) {
                markers.push(marker(request.selector_hash, held.public_id(), held.hold.due_ms));
            }
            self.shared.migration_end.include(&markers);
            message.with_markers(markers).transferred_to(cluster);
        }
    }

    /// False if [`CurrentView::find_migrated`] would certainly find nothing.
    pub(crate) fn may_have_migrated(&self) -> bool {
        self.history_loader().is_some()
            || !self.shared.migration_end.has_passed(self.shared.history.now_ms())
    }

    async fn find_markers(&self, hashes: &[u64]) -> Result<Vec<CancelRecord>, LookupError> {
        let keys: HashSet<_> = hashes.iter().copied().map(CancelRecord::migration_key).collect();
        let searches = keys.iter().copied().map(CancelSearch::Key).collect();
        let is_wanted = move |it: &CancelRecord| keys.contains(&it.key);
        Ok(self.scan_cancels(Some(searches), ALL_TIMES, is_wanted).await?.0)
    }
}

impl CurrentView<'_> {
    /// The messages that these requests select, by [`KeyRequest::selector_hash`].
    pub(crate) async fn find_migrated(
        self,
        selector_hashes: Vec<u64>,
    ) -> Result<HashMap<u64, Vec<Migrated>>, LookupError> {
        let end = &self.store.shared.migration_end;
        // Search a takeover's copies first, because the markers move from there to the store.
        let mut markers = match self.store.history_loader() {
            Some(loader) => loader.find_migration_markers(&selector_hashes).await,
            None => Vec::new(),
        };
        let load = || async {
            self.store.find_markers(&[ANY_SELECTOR]).await.map(|markers| end.include(&markers))
        };
        end.is_loaded.get_or_try_init(load).await?;
        let now_ms = self.store.shared.history.now_ms();
        if !end.has_passed(now_ms) {
            markers.extend(self.store.find_markers(&selector_hashes).await?);
        }
        let mut found = HashMap::<u64, Vec<Migrated>>::new();
        for marker in markers.iter().filter(|it| it.latest_due_ms >= now_ms) {
            let due_ms = marker.latest_due_ms - LATENESS_MS;
            let message = marker.migrated_id().map(|id| Migrated { id, due_ms });
            found.entry(marker.key.hash).or_default().extend(message);
        }
        Ok(found)
    }
}

/// The requests by id, unique key, key or name that select the message.
fn requests_for(held: &Held, read_tag: TagReader) -> Vec<KeyRequest> {
    let hold = &held.hold;
    let topic = &hold.lane.topic[..];
    let name = hold.name().map(|it| Mark::Name(it).to_string()).unwrap_or_default();
    let keys = [producer_keys(&hold.keys), name.as_bytes()].join(&b' ');
    let tag = read_tag(&hold.header).filter(|it| !it.is_empty());
    let mut requests = KeyRequest::selecting(topic, &hold.unique_key, &keys, tag);
    // All messages without a unique key would share this one.
    requests.retain(|it| *it != KeyRequest::new(None, b"", None));
    requests.extend([None, Some(topic)].map(|it| KeyRequest::of_id(it, held.public_id())));
    requests
}
