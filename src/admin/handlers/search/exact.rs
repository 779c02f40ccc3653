//! Looks a text up as an id, and otherwise as a whole key and as a whole name.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use axum::extract::State;
use futures_util::future::join_all;
use hyper::StatusCode;

use super::read_json;
use crate::admin::handlers::extract::ApiCall;
use crate::admin::handlers::overrides::unknown_topic;
use crate::admin::handlers::{AdminServices, consumption, messages};
use crate::api::client::Request;
use crate::api::messages::{KeyQuery, Messages, NameQuery};
use crate::api::problem::Problem;
use crate::api::search::{Conclusion, FindQuery, FindResult, Searched};
use crate::api::{Merge, Merged, path};
use crate::intercept::schedule::check_name;
use crate::peers::Extent;
use crate::remoting::recall_handle::RecallHandle;

/// The length of a short id. Full ids and the unique keys of clients are longer.
const MIN_ID_DIGITS: usize = 16;
const MAX_OTHER_TOPICS: usize = 10;

type Lookup = Result<Merged<Messages>, Problem>;

pub(super) async fn look_up(
    api: &Arc<AdminServices>,
    call: &ApiCall,
    query: &FindQuery,
) -> Result<Merged<FindResult>, Problem> {
    // An application needs a topic for keys and names. For any other text, their lookup says so.
    let is_only_id = query.topic.is_none()
        && query.name != Some(true)
        && looks_like_id(&query.text)
        && call.check_is_not_application("search without a topic").is_err();
    let (mut all, mut failures) = combine(readings(api, call, query, is_only_id).await);
    let exact = !all.body.found.messages.is_empty();
    let mut searched = if is_only_id { Searched::Ids } else { Searched::Whole };
    if exact {
        failures.retain(|it| it.status() != StatusCode::BAD_REQUEST);
    } else if let Some(failure) = failures.iter().find(|it| it.unanswered.is_empty()) {
        return Err(failure.clone());
    }
    for failure in failures {
        if failure.unanswered.is_empty() {
            all.add_problem("", &failure);
        }
        all.add_missing(Merged { unanswered: failure.unanswered, ..Merged::complete(()) });
    }
    if all.is_partial() {
        searched = Searched::Incomplete;
    }
    all.body.conclusion = Conclusion { exact, searched, ..Conclusion::default() };
    if !exact
        && searched == Searched::Whole
        && let Some(topic) = &query.topic
    {
        all.body.found.warning = unknown_topic(api, call, topic).await;
        all.body.conclusion.other_topics = other_topics(api, call, query).await;
    }
    Ok(all)
}

fn looks_like_id(text: &str) -> bool {
    let is_hex = text.len() >= MIN_ID_DIGITS && text.bytes().all(|it| it.is_ascii_hexdigit());
    is_hex || RecallHandle::decode(text).is_some()
}

async fn readings(
    api: &Arc<AdminServices>,
    call: &ApiCall,
    query: &FindQuery,
    is_only_id: bool,
) -> Vec<Lookup> {
    let FindQuery { text, topic, tag, .. } = query.clone();
    let is_only_name = query.name == Some(true);
    let mut lookups = Vec::new();
    if !is_only_name && (topic.is_none() || looks_like_id(&text)) {
        let mut by_id = consumption::look_up(api, call, &text).await;
        if let Ok(found) = &mut by_id {
            keep_selected(&mut found.body, query);
        }
        if is_only_id || by_id.as_ref().is_ok_and(|it| !it.body.messages.is_empty()) {
            return vec![by_id];
        }
        lookups.push(by_id);
    }
    let timers = Request::get(path::TIMERS);
    let mut requests = Vec::new();
    if !is_only_name {
        let by_key = KeyQuery { topic: topic.clone(), key: text.clone(), tag, body: None };
        requests.push(send(api, call, timers.clone().query(&by_key)));
    }
    if is_only_name || check_name(text.as_bytes()).is_ok() {
        requests.push(send(api, call, timers.query(&NameQuery { topic, name: text, body: None })));
    }
    for mut lookup in join_all(requests).await {
        if let Ok(found) = &mut lookup {
            keep_selected(&mut found.body, query);
        }
        lookups.push(lookup);
    }
    lookups
}

async fn send(api: &Arc<AdminServices>, call: &ApiCall, request: Request) -> Lookup {
    let call = call.nested(request, Extent::Names)?;
    read_json(Box::pin(messages::list(State(Arc::clone(api)), call)).await?).await
}

/// A lookup by id takes no topic, and one by name no tag. A migrated message may be known only by
/// its id, and the history may have left out a long tag.
fn keep_selected(found: &mut Messages, query: &FindQuery) {
    found.messages.retain(|it| {
        let has_topic = query.topic.is_none() || it.topic.is_none() || it.topic == query.topic;
        has_topic && (query.tag.is_none() || it.tag.is_none() || it.tag == query.tag)
    });
}

/// Lists each message once. "Not found" is not among the failures.
fn combine(lookups: Vec<Lookup>) -> (Merged<FindResult>, Vec<Problem>) {
    let mut all = Merged::complete(FindResult::default());
    let mut failures = Vec::new();
    for lookup in lookups {
        match lookup {
            Ok(found) => {
                let mut found = all.add_missing(found);
                let earlier = &mut all.body.found;
                let known: HashSet<_> = earlier
                    .messages
                    .iter()
                    .map(|it| (it.id.clone(), it.accepted.clone()))
                    .collect();
                found.messages.retain(|it| !known.contains(&(it.id.clone(), it.accepted.clone())));
                if !found.messages.is_empty() {
                    earlier.merge(found);
                }
            }
            Err(problem) if problem.is_not_found() => {}
            Err(problem) => failures.push(problem),
        }
    }
    (all, failures)
}

/// Only a hint, so a failure adds none. That includes the refusal of an application token.
async fn other_topics(api: &Arc<AdminServices>, call: &ApiCall, query: &FindQuery) -> Vec<String> {
    let anywhere = FindQuery { topic: None, ..query.clone() };
    let (all, _) = combine(readings(api, call, &anywhere, false).await);
    let topics: BTreeSet<_> =
        all.body.found.messages.into_iter().filter_map(|it| it.topic).collect();
    topics.into_iter().take(MAX_OTHER_TOPICS).collect()
}
