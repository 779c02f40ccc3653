//! Lookups and lists of messages.

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};

use super::extract::{ApiCall, bounded, parse_after};
use super::overrides::unknown_topic;
use super::selection_parser::{parse_selection, with_absolute_times};
use super::{AdminServices, Api, Reply};
use crate::api::messages::{IdQuery, KeyQuery, ListQuery, Messages, NameQuery, StateFilter};
use crate::api::problem::Problem;
use crate::api::selection::WithSelection;
use crate::coordinator::Coordinator;
use crate::intercept::schedule::check_name;
use crate::store::{Filter, Mark};
use crate::timers::{MAX_MESSAGES, Selection, Selector, add_contents, is_truncated};
use crate::util::background::run_in_background;

const DEFAULT_PAGE_SIZE: usize = 100;
const MAX_BODIES: usize = 100;

pub(super) fn by_key(
    topic: Option<String>,
    key: String,
    tag: Option<String>,
    call: &ApiCall,
) -> Result<Selector, Problem> {
    match &topic {
        Some(topic) => call.check_topic(topic)?,
        None => call.check_is_not_application("search for a key without a topic")?,
    }
    if key.contains(' ') {
        let cause = "contains a space, which separates keys in RocketMQ; give a single key (in a URL, \
             write + as %2B)";
        return Err(Problem::of("key", cause));
    }
    Ok(Selector::key(topic, key, tag, call.scope.clone()))
}

pub(super) fn by_schedule_name(
    topic: Option<String>,
    name: &str,
    call: &ApiCall,
) -> Result<Selector, Problem> {
    let name = check_name(name.as_bytes()).map_err(|cause| Problem::of("name", cause))?;
    by_key(topic, Mark::Name(name).to_string(), None, call)
}

pub(super) fn by_id(api: &AdminServices, name: &str, call: &ApiCall) -> Result<Selector, Problem> {
    if name.trim().is_empty() {
        return Err(Problem::of("id", "is empty"));
    }
    let selector = api.timers.selector(name, call.is_forwarded(), call.scope.clone());
    if let Some(topic) = &selector.topic {
        call.check_topic(topic)?;
    }
    Ok(selector)
}

pub(crate) async fn show(
    State(api): Api,
    Path(name): Path<String>,
    call: ApiCall,
) -> Reply<Messages> {
    let IdQuery { body } = call.query()?;
    find(&api, &by_id(&api, &name, &call)?, body, call).await
}

/// Reads at all proxies, and repeats that across a handover.
async fn read_on_all<F: Future<Output = Result<Messages, Problem>>>(
    mut call: ApiCall,
    local: impl Fn() -> F,
) -> Reply<Messages> {
    let mut found = Coordinator::new(&mut call.peers).read(&call.request, local).await.merge()?;
    // Clients that do not know `lost` recognize a partial result by its `problems`.
    found.problems.extend(found.body.lost.iter().cloned());
    Ok(Json(found))
}

pub(super) async fn find(
    api: &AdminServices,
    selector: &Selector,
    body: Option<bool>,
    call: ApiCall,
) -> Reply<Messages> {
    if body == Some(true) {
        call.check_is_not_application("read bodies")?;
    }
    let mut found =
        read_on_all(call, || find_with_retries(api, selector, body == Some(true))).await?;
    found.body.hide_former_owners();
    Ok(found)
}

/// Also finds the retries of the message that has this id.
async fn find_with_retries(
    api: &AdminServices,
    selector: &Selector,
    with_bodies: bool,
) -> Result<Messages, Problem> {
    let mut found = find_local(api, selector, with_bodies).await;
    if !api.status.settings.retry_delays.is_enabled() {
        return found;
    }
    for selector in selector.retries() {
        match (&mut found, find_local(api, &selector, with_bodies).await) {
            (_, Err(problem)) if problem.is_not_found() => {}
            (Ok(found), retries) => found.messages.extend(retries?.messages),
            (Err(problem), retries) if problem.is_not_found() => found = retries,
            (Err(_), _) => break,
        }
    }
    found
}

pub(super) async fn find_local(
    api: &AdminServices,
    selector: &Selector,
    with_bodies: bool,
) -> Result<Messages, Problem> {
    let (by, timers) = api.timers.find(selector).await?;
    let mut messages: Vec<_> = timers.iter().map(|it| it.describe(api.timers.now_ms())).collect();
    api.status.add_delivery_state(&timers, &mut messages).await;
    let stored: Vec<_> = timers
        .iter()
        .zip(&mut messages)
        .filter(|(it, _)| with_bodies && it.record.is_some())
        .collect();
    if stored.len() > MAX_BODIES {
        return Err(Problem::of(
            "body",
            format!("is shown for at most {MAX_BODIES} messages, and {} match", stored.len()),
        ));
    }
    for (timer, message) in stored {
        api.timers
            .store
            .current()
            .find_with_body(timer.local_id)
            .await?
            .inspect(|held| add_contents(message, &held.hold));
    }
    Ok(Messages { by: Some(by), messages, more: is_truncated(&timers), ..Messages::default() })
}

pub(crate) async fn list(State(api): Api, mut call: ApiCall) -> Result<Response, Problem> {
    if call.has_param("name") {
        let NameQuery { topic, name, body } = call.query()?;
        let selector = by_schedule_name(topic, &name, &call)?;
        return Ok(find(&api, &selector, body, call).await.into_response());
    }
    if call.has_param("key") {
        let KeyQuery { topic, key, tag, body } = call.query()?;
        return Ok(find(&api, &by_key(topic, key, tag, &call)?, body, call).await.into_response());
    }
    call.check_is_not_application("list messages")?;
    let (given, query) = call.selection_and::<ListQuery>()?;
    let reads_records =
        query.state.is_some_and(|it| it == StateFilter::Series || it.is_completed());
    if given.needs_records() && !reads_records {
        let cause = "a list of held messages selects only by topic and time; leave out the state, \
                     and search with GET /api/v1/selection";
        return Err(Problem::of("the query", cause));
    }
    let selection = parse_selection(&given, &call.scope, api.timers.now_ms())?;
    let fixed = with_absolute_times(&given, &selection);
    call.request = call.request.query(&WithSelection { selection: fixed, rest: &query });
    let limit = bounded("limit", query.limit.unwrap_or(DEFAULT_PAGE_SIZE), 1..=MAX_MESSAGES)?;
    let after = parse_after(query.after.as_deref())?;
    let local =
        || async { Ok(api.status.list(query.state, selection.clone(), after, limit).await?) };
    let mut page = read_on_all(call.clone(), local).await?;
    if page.body.messages.is_empty()
        && after.is_none()
        && let Some(topic) = &given.topic
    {
        page.body.warning = unknown_topic(&api, &call, topic).await;
    }
    // Encoding thousands of messages would block the threads that relay traffic.
    let respond = move || {
        page.body.paginate(limit, query.state.is_some_and(StateFilter::is_completed));
        page.into_response()
    };
    run_in_background(respond).await.map_err(Problem::internal)
}

pub(crate) async fn parked(State(api): Api, call: ApiCall) -> Reply<Messages> {
    let filter = Filter { scope: call.scope.clone(), ..Filter::default() };
    let local = || async {
        let selection = Selection { filter: filter.clone(), ..Selection::default() };
        let state = Some(StateFilter::Parked);
        let page = api.status.list(state, selection, None, DEFAULT_PAGE_SIZE).await?;
        Ok(Messages { count: Some(api.status.count_parked(&filter).await?), ..page })
    };
    let Json(mut page) = read_on_all(call, local).await?;
    page.body.paginate(DEFAULT_PAGE_SIZE, false);
    Ok(Json(page))
}
