//! Decides whether a cancel or reschedule by key that this proxy has missed selects a send.

use std::collections::HashMap;

use crate::api::cancelled_keys::MissedRequest;
use crate::api::copies::SendIdentity;
use crate::clock::EpochMs;
use crate::intercept::schedule::keys_with_name;
use crate::remoting::properties::name;
use crate::remoting::send::Send;
use crate::store::{KEY_REQUEST_RETENTION_MS, KeyRequest};

/// A born time that is further ahead of the arrival says nothing about the time of the send.
const MAX_CLOCK_LEAD_MS: i64 = 1_000;

/// When each request was last made, by [`KeyRequest::selector_hash`].
#[derive(Default)]
pub(super) struct MissedRequests(HashMap<u64, EpochMs>);

impl MissedRequests {
    pub(super) fn insert(&mut self, request: MissedRequest) {
        let latest_ms = self.0.entry(request.selector_hash).or_insert(request.made_ms);
        *latest_ms = request.made_ms.max(*latest_ms);
    }

    pub(super) fn into_list(self) -> Vec<MissedRequest> {
        let request = |(selector_hash, made_ms)| MissedRequest { selector_hash, made_ms };
        self.0.into_iter().map(request).collect()
    }

    pub(super) fn has_since(&self, request: KeyRequest, since_ms: EpochMs) -> bool {
        self.0.get(&request.selector_hash).is_some_and(|made_ms| *made_ms >= since_ms)
    }
}

/// Whether the records of all requests from `since_ms` on still exist.
pub(super) fn are_retained(since_ms: EpochMs, complete_from_ms: EpochMs) -> bool {
    complete_from_ms <= since_ms.saturating_add(KEY_REQUEST_RETENTION_MS)
}

pub(super) fn requests_selecting(send: Send<'_>) -> Vec<KeyRequest> {
    let [unique_key, tag] = send.properties().find([name::UNIQ_KEY, name::TAGS]);
    let keys = keys_with_name(send.topic(), send.properties());
    KeyRequest::selecting(send.topic(), unique_key.unwrap_or_default(), &keys, tag)
}

/// When the send was made, if the producer's clock is plausible. A frozen proxy accepts it later.
pub(super) fn sent_ms(send: &SendIdentity) -> Option<EpochMs> {
    let latest_ms = send.accepted_ms.saturating_add(MAX_CLOCK_LEAD_MS);
    let born_ms = send.born_ms.filter(|born_ms| *born_ms <= latest_ms)?;
    Some(born_ms.min(send.accepted_ms))
}
