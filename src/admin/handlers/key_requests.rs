//! Extends a cancel or reschedule by key to the unjournaled messages of a silent proxy.

use super::AdminServices;
use super::extract::ApiCall;
use crate::api::Merged;
use crate::api::changes::{BulkResults, NameResult};
use crate::journal::record_missed_requests;
use crate::store::KeyRequest;
use crate::timers::TopicScope;

/// Call it after the round that has changed the matches. The result becomes incomplete unless each
/// proxy that has not responded will learn of the requests before it delivers.
pub(super) async fn record_for_silent_proxies<T>(
    api: &AdminServices,
    call: &mut ApiCall,
    requests: &[KeyRequest],
    result: &mut Merged<T>,
) {
    if call.peers.silent_journals().is_empty() || result.is_partial() {
        return;
    }
    let requests = match &call.scope {
        TopicScope::All => requests.to_vec(),
        TopicScope::Only(topics) => requests.iter().flat_map(|it| it.within(topics)).collect(),
    };
    let journal = api.status.journal.as_deref();
    result.problems.extend(record_missed_requests(journal, &mut call.peers, &requests).await.err());
}

/// The requests for the lines that have matched a message by a key.
pub(super) fn of_bulk_cancel(
    topic: Option<&str>,
    names: &[&str],
    results: &BulkResults,
) -> Vec<KeyRequest> {
    let mut requests = Vec::new();
    for (name, NameResult { results, many }) in names.iter().zip(&results.0) {
        // Only a match by id reports its send.
        let has_key_match = results.messages.iter().any(|result| result.send.is_none());
        if has_key_match && !many {
            requests.push(KeyRequest::new(topic.map(str::as_bytes), name.as_bytes(), None));
        }
    }
    requests
}
