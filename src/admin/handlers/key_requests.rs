//! Extends a cancel or reschedule by key to the unjournaled messages of a silent proxy.

use super::AdminServices;
use super::extract::ApiCall;
use crate::api::Merged;
use crate::api::changes::{BulkResults, NameResult};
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
    let silent = call.peers.silent_journals();
    if silent.is_empty() || requests.is_empty() || result.is_partial() {
        return;
    }
    let requests = match &call.scope {
        TopicScope::All => requests.to_vec(),
        TopicScope::Only(topics) => requests.iter().flat_map(|it| it.within(topics)).collect(),
    };
    let record = async {
        let journal = api.status.journal.as_ref().ok_or("this proxy has no --journal")?;
        journal.record_key_requests(&silent, &requests).await?;
        if !silent.iter().all(|name| will_check_requests(api, name)) {
            return Err(
                "it ran an earlier release; start it, or run `peers --remove NAME`".to_owned()
            );
        }
        // A proxy that has returned meanwhile may have searched for the records too early.
        call.peers.check_still_silent(&silent).await
    };
    if let Err(cause) = Box::pin(record).await {
        let names = Vec::from_iter(silent).join(", ");
        result.problems.push(format!(
            "{names} may have unjournaled matches, and the request cannot be saved for its \
             return: {cause}"
        ));
    }
}

/// Also true for a proxy that will not return with its disk.
fn will_check_requests(api: &AdminServices, name: &String) -> bool {
    let mut members = api.peers.members.all().into_values();
    // The peer's last response takes precedence, because it may have been downgraded.
    match members.find(|member| member.journal.as_ref() == Some(name)) {
        Some(member) => member.checks_requests,
        None => api.status.overrides.snapshot().membership(name).is_some(),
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
