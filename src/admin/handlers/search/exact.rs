//! Looks a text up as an id, and otherwise as a whole key and as a whole name.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use axum::extract::State;
use futures_util::future::join_all;
use hyper::StatusCode;

use super::read_json;
use crate::admin::consumption::is_in_topic;
use crate::admin::handlers::extract::ApiCall;
use crate::admin::handlers::overrides::unknown_topic;
use crate::admin::handlers::{AdminServices, consumption, messages};
use crate::api::client::Request;
use crate::api::messages::{KeyQuery, Message, Messages, NameQuery};
use crate::api::problem::Problem;
use crate::api::search::{Conclusion, FindQuery, FindResult, Searched};
use crate::api::{Merge, Merged, path};
use crate::intercept::hold::RETRY_KEY_INFIX;
use crate::intercept::schedule::check_name;
use crate::peers::Extent;
use crate::remoting::recall_handle::RecallHandle;
use crate::remoting::send::is_retry_topic;
use crate::upstream::consumer_queries::ConsumerQueries;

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
    if let Err(problem) = Box::pin(add_retries(api, call, query, &mut all.body.found)).await
        && all.body.found.messages.is_empty()
    {
        all.add_problem("", &problem);
    }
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

/// Adds the retries of the topic's messages that `found` lacks, such as those sent without a delay.
/// The history does not have a retry's original topic, so the brokers are asked.
async fn add_retries(
    api: &Arc<AdminServices>,
    call: &ApiCall,
    query: &FindQuery,
    found: &mut Messages,
) -> Result<(), Problem> {
    let Some(topic) = query.topic.as_deref() else { return Ok(()) };
    if !api.status.settings.retry_delays.is_enabled()
        || is_retry_topic(topic.as_bytes())
        || call.check_topic(topic).is_err()
    {
        return Ok(());
    }
    // The lookup in the topic has reported a silent peer already.
    let mut call = call.clone();
    call.peers.skip_suspects();
    let anywhere = FindQuery { topic: None, ..query.clone() };
    let mut retries = combine(readings(api, &call, &anywhere, false).await).0.body.found;
    let mut originals = BTreeMap::new();
    for retry in &retries.messages {
        if let Some(key) = original_key(retry)
            && !found.messages.iter().any(|it| it.unique_key.as_deref() == Some(key))
        {
            originals.insert(key.to_owned(), retry.broker.clone().unwrap_or_default());
        }
    }
    if originals.is_empty() {
        return Ok(());
    }
    let Ok(_permit) = api.consumer_lookups.try_acquire() else {
        return Err(Problem::unavailable(consumption::BUSY));
    };
    let queries =
        ConsumerQueries::new(Arc::clone(&api.status.broker_registry), api.timers.now_ms());
    let mut lookups = Vec::new();
    for (key, broker) in &originals {
        lookups.push(is_in_topic(&queries, topic, key, broker));
    }
    let answers = join_all(lookups).await;
    let (mut keys, mut result) = (BTreeSet::<&str>::new(), Ok(()));
    for (key, answer) in originals.keys().zip(answers) {
        match answer {
            Ok(is_original) => keys.extend(is_original.then_some(key.as_str())),
            Err(why) => {
                let cause = format!("a retry matches, but its original topic is unknown: {why}");
                result = Err(Problem::unavailable(cause));
            }
        }
    }
    retries.messages.retain(|it| original_key(it).is_some_and(|key| keys.contains(key)));
    if !retries.messages.is_empty() {
        found.merge(retries);
    }
    result
}

/// The unique key of the message that has failed. `None` unless this is a retry.
fn original_key(message: &Message) -> Option<&str> {
    let (key, _) = message.unique_key.as_deref()?.rsplit_once(RETRY_KEY_INFIX)?;
    is_retry_topic(message.topic.as_deref()?.as_bytes()).then_some(key)
}

/// Only a hint, so a failure adds none. That includes the refusal of an application token.
async fn other_topics(api: &Arc<AdminServices>, call: &ApiCall, query: &FindQuery) -> Vec<String> {
    let anywhere = FindQuery { topic: None, ..query.clone() };
    let (all, _) = combine(readings(api, call, &anywhere, false).await);
    let topics: BTreeSet<_> =
        all.body.found.messages.into_iter().filter_map(|it| it.topic).collect();
    topics.into_iter().take(MAX_OTHER_TOPICS).collect()
}
