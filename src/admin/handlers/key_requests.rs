//! Extends a cancel or reschedule by key to the unjournaled messages of a silent proxy.

use super::AdminServices;
use crate::api::Merged;
use crate::api::changes::{BulkResults, NameResult};
use crate::peers::FanOut;
use crate::store::KeyRequest;

/// Call it after the round that has changed the matches. The result becomes incomplete unless each
/// proxy that has not responded will learn of the requests before it delivers.
pub(super) async fn record_for_silent_proxies<T>(
    api: &AdminServices,
    peers: &mut FanOut,
    requests: &[KeyRequest],
    result: &mut Merged<T>,
) {
    let silent = peers.silent_journals();
    if silent.is_empty() || requests.is_empty() || result.is_partial() {
        return;
    }
    let record = async {
        let journal = api.status.journal.as_ref().ok_or("this proxy has no --journal")?;
        journal.record_key_requests(&silent, requests).await?;
        let mut older = api.peers.members.all().into_values().filter(|it| !it.checks_requests);
        if older.any(|member| member.journal.is_some_and(|name| silent.contains(&name))) {
            return Err(
                "it ran an earlier release; start it, or remove it if it is gone".to_owned()
            );
        }
        // A proxy that has returned meanwhile may have searched for the records too early.
        peers.check_still_silent(&silent).await
    };
    if let Err(cause) = Box::pin(record).await {
        let names = Vec::from_iter(silent).join(", ");
        result.problems.push(format!(
            "{names} may have unjournaled matches, and the request cannot be saved for its \
             return: {cause}"
        ));
    }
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
