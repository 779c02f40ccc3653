//! The cancels that are in the store, but whose tombstones are not in the journal yet. After a
//! restart, they are found by their cancel records.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::BulkQuery;
use super::cancel_record::{CancelCause, CancelRecord, CancelSearch};
use super::cancels::ALL_TIMES;
use super::handle::Store;
use super::message::{LaneKey, Lsn, Place, TimerId};
use super::query::history::{HistoryQuery, Identity};
use super::query::{Found, LookupError};
use super::removal::REMINDER_RETENTION_MS;
use crate::clock::EpochMs;

/// The search for reminders skips the cancel files up to this long after the queue's last entry.
/// Those files have most other records, but no relevant reminder: a reminder is written around that
/// entry or later, and is kept for at least [`REMINDER_RETENTION_MS`].
const REMINDER_SEARCH_OFFSET_MS: i64 = REMINDER_RETENTION_MS / 7;
/// If the key index is not ready by then, the tombstones have no details.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

impl Store {
    /// Whether the message is cancelled here, but may still be pending in the journal.
    pub(crate) fn is_unconfirmed(&self, id: TimerId) -> bool {
        self.shared.withdrawn.is_unconfirmed(id)
    }

    pub(crate) fn unconfirmed_cancels(&self) -> usize {
        self.shared.withdrawn.unconfirmed_count()
    }

    /// Whether an unconfirmed cancel matches. Its message is neither pending nor in the history.
    /// Once a peer has taken the message over, that peer responds for it.
    pub(crate) fn has_unconfirmed_cancel(&self, query: impl FnOnce() -> HistoryQuery) -> bool {
        let has_hash = |hash| {
            let brokers = self.shared.withdrawn.brokers_with_unconfirmed(hash);
            brokers.iter().any(|broker| !self.is_superseded(broker))
        };
        self.unconfirmed_cancels() > 0 && query().hashes().into_iter().any(has_hash)
    }

    /// Gives the journal the unconfirmed cancels of earlier processes for this broker field, and
    /// returns their number. `last_entry_ms` is the time of an entry in its queue.
    pub(crate) async fn resume_cancels(
        &self,
        broker: &str,
        last_entry_ms: EpochMs,
    ) -> Result<usize, LookupError> {
        let from_ms = last_entry_ms
            .min(self.shared.history.now_ms())
            .saturating_add(REMINDER_SEARCH_OFFSET_MS);
        let places = self.unsettled_places(broker, from_ms).await?;
        if places.is_empty() {
            return Ok(0);
        }
        let is_wanted = move |it: &CancelRecord| it.is_unconfirmed() && places.contains(&it.place);
        let searches = Some(vec![CancelSearch::Unconfirmed]);
        let (mut records, _) = self.scan_cancels(searches, ALL_TIMES, is_wanted).await?;
        records.sort_unstable_by_key(|record| (record.place, record.latest_due_ms));
        let messages = self.find_withdrawn(&records).await.unwrap_or_default();
        let lane = LaneKey { broker: broker.into(), topic: Bytes::new(), queue: 0, ordered: false };
        let mut count = 0;
        for of_message in records.chunk_by(|one, other| one.place == other.place) {
            let Some((reminder, cancels)) = of_message.split_last() else { continue };
            let (due_ms, lsn) = reminder.place;
            let removal = match messages.get(&lsn) {
                Some(found) => self.removal(&found.held, lsn),
                None => {
                    self.removal_of(Identity::of_key(reminder.key, due_ms), cancels.into(), &lane)
                }
            };
            count += usize::from(removal.resume(*reminder));
        }
        Ok(count)
    }

    async fn unsettled_places(
        &self,
        broker: &str,
        from_ms: EpochMs,
    ) -> Result<HashSet<Place>, LookupError> {
        let has_broker = CancelRecord::has_broker(broker);
        let is_wanted = move |it: &CancelRecord| {
            (it.is_unconfirmed() || it.cause == CancelCause::Settled) && has_broker(it)
        };
        let searches = Some(vec![CancelSearch::Unconfirmed]);
        let (records, _) = self.scan_cancels(searches, from_ms..EpochMs::MAX, is_wanted).await?;
        let (unconfirmed, settled): (Vec<_>, Vec<_>) =
            records.into_iter().partition(CancelRecord::is_unconfirmed);
        let mut places: HashSet<_> = unconfirmed.iter().map(|record| record.place).collect();
        for record in settled {
            places.remove(&record.place);
        }
        Ok(places)
    }

    /// The records of these messages whose disk space has not been reclaimed, by position.
    async fn find_withdrawn(
        &self,
        cancels: &[CancelRecord],
    ) -> Result<HashMap<Lsn, Found>, LookupError> {
        self.wait_ready(Instant::now() + LOOKUP_TIMEOUT).await?;
        let ids = BulkQuery::ids(cancels.iter().map(|record| record.key.id));
        let records = self.find_all_intact(ids, usize::MAX / 2).await?;
        Ok(records.into_iter().map(|(_, found)| (found.lsn, found)).collect())
    }
}
