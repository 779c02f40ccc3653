//! Collects every proxy's cancel records for some unique keys, and says for which times they are
//! complete. Unlike a lookup, this does not depend on the history or on a message's record.

use std::cmp::Reverse;

use super::keyed_retries::KeyLookups;
use super::missed_requests::{MissedRequests, are_retained};
use super::retry_comparison::Retry;
use crate::api::cancelled_keys::{
    CancelledKey, CancelledKeys, CancelledKeysQuery, MAX_CANCELS_PER_KEY, MAX_KEY_HASHES,
    MissedRequest,
};
use crate::api::client::Request;
use crate::api::copies::SendIdentity;
use crate::api::problem::Problem;
use crate::api::{Merged, path};
use crate::clock::EpochMs;
use crate::peers::FanOut;
use crate::remoting::message_id;
use crate::store::{KeyRequest, LookupError};
use crate::timers::{MAX_BULK_RECORDS, Timer, TimerError, TimerService};

/// The cancels of all proxies.
pub(super) struct CancelEvidence {
    pub(super) cancels: Vec<CancelledKey>,
    pub(super) postponed: Vec<SendIdentity>,
    pub(super) missed_requests: MissedRequests,
    /// The name of this proxy's journal; empty without one.
    pub(super) journal: String,
    /// A cancel may be missing if it was made, and was due, before this time.
    pub(super) complete_from_ms: EpochMs,
    /// An earlier release may have made a cancel, without a record. Each key must be looked up.
    pub(super) needs_lookups: bool,
    /// Fails with the cause if a cancel may be at a proxy that has not responded, or in a journal
    /// that no proxy has loaded.
    pub(super) completeness: Result<(), String>,
    pub(super) key_lookups: KeyLookups,
}

impl Default for CancelEvidence {
    fn default() -> Self {
        Self {
            cancels: Vec::new(),
            postponed: Vec::new(),
            missed_requests: MissedRequests::default(),
            journal: String::new(),
            complete_from_ms: EpochMs::MIN,
            needs_lookups: false,
            completeness: Ok(()),
            key_lookups: KeyLookups::new(),
        }
    }
}

impl CancelEvidence {
    /// Whether this proxy has missed one of these requests from `since_ms` on.
    pub(super) fn check_requests(&self, requests: &[KeyRequest], since_ms: EpochMs) -> Retry {
        let is_missed =
            |it: &KeyRequest| self.missed_requests.has_since(it.missed_by(&self.journal), since_ms);
        if requests.iter().any(is_missed) {
            Retry::Cancelled
        } else if is_missed(&KeyRequest::any()) || !are_retained(since_ms, self.complete_from_ms) {
            Retry::MaybeCancelled
        } else {
            Retry::NotCancelled
        }
    }
}

impl TimerService {
    pub(super) fn uptime_ms(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    pub(crate) async fn cancelled_keys(
        &self,
        hashes: &[u64],
        since_ms: EpochMs,
    ) -> Result<CancelledKeys, TimerError> {
        let postponed = self.postponed_with_keys(hashes).await?;
        let hashes = hashes.iter().copied().collect();
        let found = self.store.find_cancels_by_unique_key(hashes, since_ms).await?;
        let mut all = Vec::new();
        let mut missed_requests = MissedRequests::default();
        for record in found.records {
            if let Some(made_ms) = record.key_request_ms() {
                missed_requests.insert(MissedRequest { selector_hash: record.key.hash, made_ms });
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
            missed_requests: missed_requests.into_list(),
            lost_until_ms: found.lost_until_ms,
            imported_from_ms: found.imported_from_ms,
            age_ms: self.uptime_ms(),
            was_upgraded: self.settings.attempts.upgraded_ms() >= Some(since_ms),
        })
    }

    async fn postponed_with_keys(&self, hashes: &[u64]) -> Result<Vec<SendIdentity>, LookupError> {
        let records =
            match self.store.find_by_unique_key_hashes(hashes.into(), MAX_BULK_RECORDS).await {
                // So many messages are not retries, and no reschedule has covered them as such.
                Err(LookupError::TooMany) => Vec::new(),
                records => records?,
            };
        let sends = records.into_iter().map(|record| Timer::from(record).send_identity());
        let mut postponed: Vec<_> = sends.filter(SendIdentity::is_postponed).collect();
        postponed.sort_by_key(|it| (it.key_hash, Reverse(it.due_ms)));
        let by_key = postponed.chunk_by(|one, other| one.key_hash == other.key_hash);
        let listed = by_key.flat_map(|sends| sends.iter().take(MAX_CANCELS_PER_KEY));
        Ok(listed.map(|it| SendIdentity { unique_key: None, ..it.clone() }).collect())
    }

    /// Searches for the cancels and requests with these key hashes, from `since_ms` on.
    pub(super) async fn gather_cancels(
        &self,
        peers: &mut FanOut,
        mut hashes: Vec<u64>,
        since_ms: EpochMs,
    ) -> Result<CancelEvidence, String> {
        let journal = peers.own_journal().unwrap_or_default();
        hashes.push(KeyRequest::any().key_hash);
        hashes.sort_unstable();
        hashes.dedup();
        let mut evidence = CancelEvidence { journal, ..CancelEvidence::default() };
        for hashes in hashes.chunks(MAX_KEY_HASHES) {
            self.add_evidence(peers, hashes, since_ms, &mut evidence).await?;
        }
        Ok(evidence)
    }

    async fn add_evidence(
        &self,
        peers: &mut FanOut,
        hashes: &[u64],
        since_ms: EpochMs,
        evidence: &mut CancelEvidence,
    ) -> Result<(), String> {
        let query = CancelledKeysQuery::new(hashes.iter().copied(), since_ms);
        let request = Request::get(path::CANCELLED_KEYS).query(&query);
        let local = async {
            let found = self.cancelled_keys(hashes, since_ms).await?;
            // What this proxy cancelled, it has not cancelled in place of itself.
            Ok::<_, Problem>(CancelledKeys { age_ms: i64::MAX, ..found })
        };
        let responses = peers.gather(&request, Box::pin(local)).await;
        let has_older_peer = responses.errors.iter().any(|(_, problem)| problem.is_not_found());
        let mut merged = responses.merge().map_err(|problem| problem.detail)?;
        let elapsed_ms = self.now_ms().saturating_sub(since_ms);
        // Then each cancel is still in the store that made it, even if a broker is down.
        let has_same_stores = peers.has_all_proxies() && merged.body.age_ms >= elapsed_ms;
        let mut complete_from_ms = merged.body.lost_until_ms;
        if has_same_stores {
            merged.unanswered.clear();
        } else {
            merged.problems.extend(peers.unsearched_journal());
            complete_from_ms = complete_from_ms.max(merged.body.imported_from_ms);
        }
        let Merged { body, unanswered, problems } = merged;
        if let Err(cause) = (Merged { body: (), unanswered, problems }).into_complete() {
            evidence.completeness = Err(cause);
        }
        evidence.cancels.extend(body.cancels);
        evidence.postponed.extend(body.postponed);
        for request in body.missed_requests {
            evidence.missed_requests.insert(request);
        }
        evidence.complete_from_ms = evidence.complete_from_ms.max(complete_from_ms);
        evidence.needs_lookups |= has_older_peer || body.was_upgraded;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::KEY_REQUEST_RETENTION_MS;

    #[test]
    fn only_complete_records_rule_a_missed_request_out() {
        let request = KeyRequest::new(None, b"own", None);
        let own = request.missed_by("a");
        let other = KeyRequest::new(None, b"other", None).missed_by("a");
        let any = KeyRequest::any().missed_by("a");
        for (recorded, made_ms, complete_from_ms, expected) in [
            (own, 100, 0, Retry::Cancelled),
            (own, 99, 0, Retry::NotCancelled),
            (other, 100, 100 + KEY_REQUEST_RETENTION_MS, Retry::NotCancelled),
            (other, 100, 101 + KEY_REQUEST_RETENTION_MS, Retry::MaybeCancelled),
            (any, 100, 0, Retry::MaybeCancelled),
            (request.missed_by("c"), 100, 0, Retry::NotCancelled),
            (KeyRequest::any().missed_by("c"), 100, 0, Retry::NotCancelled),
        ] {
            let mut evidence =
                CancelEvidence { journal: "a".into(), complete_from_ms, ..Default::default() };
            let selector_hash = recorded.selector_hash;
            evidence.missed_requests.insert(MissedRequest { selector_hash, made_ms });
            assert_eq!(
                evidence.check_requests(&[request], 100),
                expected,
                "{recorded:?} {made_ms}"
            );
        }
    }
}
