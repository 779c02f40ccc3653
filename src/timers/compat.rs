//! A proxy of release 0.2.0 (format 4) asks its peers for their cancels when it returns after a
//! takeover.

use std::cmp::Reverse;

use super::{MAX_BULK_RECORDS, Timer, TimerError, TimerService};
use crate::api::compat::{CancelledKey, CancelledKeys, MAX_CANCELS_PER_KEY, MissedRequest};
use crate::api::copies::SendIdentity;
use crate::clock::{EpochMs, millis};
use crate::remoting::message_id;
use crate::store::{BulkQuery, LookupError};

impl TimerService {
    pub(crate) async fn cancelled_keys(
        &self,
        hashes: &[u64],
        since_ms: EpochMs,
    ) -> Result<CancelledKeys, TimerError> {
        let postponed = self.postponed_with_keys(hashes).await?;
        let hashes = hashes.iter().copied().collect();
        let found = self.store.find_cancels_by_unique_key(hashes, since_ms).await?;
        let mut all = Vec::new();
        let mut missed_requests = Vec::new();
        for record in found.records {
            if let Some(made_ms) = record.key_request_ms() {
                missed_requests.push(MissedRequest { selector_hash: record.key.hash, made_ms });
                continue;
            }
            let Some(hash) = record.unique_key_hash else { continue };
            let id = message_id::short(record.key.id.0);
            all.push(CancelledKey { key_hash: hash.get(), id, due_ms: record.latest_due_ms });
        }
        all.sort_by_cached_key(|it| (it.key_hash, Reverse(it.due_ms), it.id.clone()));
        all.dedup();
        let by_key = all.chunk_by(|one, other| one.key_hash == other.key_hash);
        let listed = by_key.flat_map(|cancels| cancels.iter().take(MAX_CANCELS_PER_KEY));
        Ok(CancelledKeys {
            cancels: listed.cloned().collect(),
            postponed,
            missed_requests,
            lost_until_ms: found.lost_until_ms,
            imported_from_ms: found.imported_from_ms,
            age_ms: millis(self.started.elapsed()),
            was_upgraded: self.settings.attempts.upgraded_ms() >= Some(since_ms),
        })
    }

    async fn postponed_with_keys(&self, hashes: &[u64]) -> Result<Vec<SendIdentity>, LookupError> {
        let query = BulkQuery::unique_key_hashes(hashes.iter().copied());
        let records = match self.store.find_all(query, MAX_BULK_RECORDS).await {
            // Retries never leave this many copies, so none was rescheduled as a copy.
            Err(LookupError::TooMany) => Vec::new(),
            records => records?,
        };
        let sends = records.into_iter().map(|(_, record)| Timer::from(record).send_identity());
        let mut postponed: Vec<_> = sends.filter(SendIdentity::is_postponed).collect();
        postponed.sort_by_key(|it| (it.key_hash, Reverse(it.due_ms)));
        let by_key = postponed.chunk_by(|one, other| one.key_hash == other.key_hash);
        let listed = by_key.flat_map(|sends| sends.iter().take(MAX_CANCELS_PER_KEY));
        Ok(listed.map(|it| SendIdentity { unique_key: None, ..it.clone() }).collect())
    }
}
