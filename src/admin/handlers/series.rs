//! Pauses, skips and resumes one series.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::HeaderMap;

use super::extract::{ApiCall, parse_body};
use super::messages::{by_schedule_name, find_local};
use super::overrides::{MAX_NAME_BYTES, check_length, nothing_to_do, set};
use super::pauses::{adopt_longer, may_shorten, parse_pause_end, prepare_forward, set_pause};
use super::{AdminServices, Api, Reply};
use crate::api::client::Request;
use crate::api::messages::{Message, NameQuery};
use crate::api::names::{NameResult, TopicAndName};
use crate::api::problem::Problem;
use crate::api::series::{
    SeriesPause, SeriesPauseRequest, SeriesPauseSet, SeriesQuery, UNTIL_NEXT,
};
use crate::api::{Merged, path};
use crate::clock::EpochMs;
use crate::config::times::{parse_time, stamp};
use crate::intercept::schedule::check_name;
use crate::overrides::{NewPause, Override, Pause, PauseKind, series_key};
use crate::peers::Extent;

const MAX_PAUSES: usize = 2_000;
const MAX_REASON_BYTES: usize = 255;
const NO_SERIES: &str = "no series with this topic and name was found";

fn series_of(call: &ApiCall) -> Result<TopicAndName, Problem> {
    let SeriesQuery { topic, name } = call.query()?;
    check_name(name.as_bytes()).map_err(|cause| Problem::of("name", cause))?;
    Ok(TopicAndName { topic: check_length("topic", topic, MAX_NAME_BYTES)?, name })
}

pub(crate) async fn pause(
    State(api): Api,
    mut call: ApiCall,
    headers: HeaderMap,
    body: Bytes,
) -> Reply<SeriesPauseSet> {
    let (of, now_ms) = (series_of(&call)?, api.timers.now_ms());
    let SeriesPauseRequest { until, due_ms, reason, shorten } =
        parse_body(&body, r#"{"for": "2h"}"#)?;
    let reason = check_length("reason", reason, MAX_REASON_BYTES)?;
    let (key, overrides) = (series_key(&of.topic, &of.name), api.status.overrides.current());
    if !overrides.series_pauses.contains_key(&key) && overrides.series_pauses.len() >= MAX_PAUSES {
        return Err(Problem::conflict(format!(
            "{MAX_PAUSES} series are paused, or were in the last 30 days; resume some of them"
        )));
    }
    let found =
        if call.is_forwarded() { NameResult::default() } else { api.names.find(of.clone()).await };
    // A pause that begins at its last millisecond would be a skip.
    let ending_at = |until_ms: EpochMs| Pause {
        since_ms: now_ms.min(until_ms.saturating_sub(1)),
        until_ms,
        reason,
        by: call.principal.to_string(),
    };
    let pause = match until.as_deref() {
        None => ending_at(EpochMs::MAX),
        Some(UNTIL_NEXT) => {
            let due_ms = due_ms.map_or_else(|| next_due_ms(&found), Ok)?;
            Pause { since_ms: due_ms, ..ending_at(due_ms) }
        }
        // An earlier pause may have ended, and still cover an overdue occurrence.
        Some(end) if call.is_forwarded() => {
            ending_at(parse_time(end, now_ms).map_err(Problem::in_field("for"))?)
        }
        // A user's end is exclusive. A stored or forwarded one is inclusive.
        Some(end) => ending_at(parse_pause_end(end, now_ms)? - 1),
    };
    // After a reschedule or with a new rule, a skip is no longer that of the next occurrence.
    let has_outdated_skip = overrides.series_pauses.get(&key).is_some_and(|it| {
        it.is_skip() && found.occurrences.last().is_some_and(|next| next.due_ms != it.until_ms)
    });
    let may_shorten =
        !pause.is_skip() && (has_outdated_skip || may_shorten(&call, &headers, shorten));
    let new = NewPause { kind: PauseKind::Series, key, pause, may_shorten };
    let forwarded = prepare_forward(&api, &mut call, &new);
    let due_ms = forwarded.is_skip().then_some(forwarded.until_ms);
    let until = match due_ms {
        Some(_) => Some(UNTIL_NEXT.to_owned()),
        None => SeriesPause::from(&forwarded).until,
    };
    let reason = forwarded.reason;
    call.request = call.request.json(&SeriesPauseRequest { until, due_ms, reason, shorten: false });
    let is_unknown = found.occurrence.is_none() && found.undecided.is_none();
    let warning = is_unknown.then(|| format!("{NO_SERIES}; it will start paused"));
    let earlier = running_pause(&api, &new.key);
    let local = async {
        let paused = SeriesPause::from(&set_pause(&api, &new).await?);
        let removed = earlier.filter(|it| *it != paused);
        Ok(SeriesPauseSet { paused: Some(paused), removed, warning, ..SeriesPauseSet::default() })
    };
    let mut reply = call.run_on_owners(local).await?;
    if let Some(reported) = reply.body.paused.clone() {
        reply.body.kept =
            !new.pause.is_skip() && reported.until != SeriesPause::from(&new.pause).until;
        adopt_longer(&api, &new, reported).await?;
    }
    Box::pin(add_schedule(&api, &call, &of, &mut reply.0)).await;
    Ok(reply)
}

fn next_due_ms(found: &NameResult) -> Result<EpochMs, Problem> {
    match (found.occurrences.last(), &found.undecided) {
        (Some(occurrence), _) => Ok(occurrence.due_ms),
        (None, Some(cause)) => Err(Problem::unavailable(format!("undecided: {cause}"))),
        (None, None) => Err(Problem::not_found(NO_SERIES)),
    }
}

pub(crate) async fn resume(State(api): Api, call: ApiCall) -> Reply<SeriesPauseSet> {
    let of = series_of(&call)?;
    let key = series_key(&of.topic, &of.name);
    let removed = running_pause(&api, &key);
    let local = async {
        set(&api, &key, Override::SeriesPause(None)).await?;
        Ok(SeriesPauseSet { removed, ..SeriesPauseSet::default() })
    };
    let mut reply = call.run_on_owners(local).await?;
    if reply.body.removed.is_none() {
        let cause = "no series with this topic and name was paused; `status` lists those that are";
        reply.body.warning = nothing_to_do(&api, &call, &of.topic, cause).await;
    }
    Box::pin(add_schedule(&api, &call, &of, &mut reply.0)).await;
    Ok(reply)
}

/// The pause or skip of a series, unless it is over.
fn running_pause(api: &AdminServices, key: &str) -> Option<SeriesPause> {
    let overrides = api.status.overrides.snapshot();
    let pause = overrides.series_pauses.get(key)?;
    if pause.until_ms < api.timers.now_ms() {
        return None;
    }
    Some(pause.into())
}

/// Adds what the series does next, as a lookup shows it after the change.
async fn add_schedule(
    api: &AdminServices,
    call: &ApiCall,
    of: &TopicAndName,
    reply: &mut Merged<SeriesPauseSet>,
) {
    if call.is_forwarded() {
        return;
    }
    let found = find_series(api, call, of).await;
    let Some(Message { due, due_ms: Some(due_ms), series: Some(series), .. }) = found else {
        return;
    };
    let body = &mut reply.body;
    if series.paused.is_some() {
        if series.next_delivery != due {
            body.skipped = due;
        }
        body.next_delivery = series.next_delivery;
    } else {
        // A skipped occurrence that was due has passed already.
        body.skipped = body.paused.as_ref().filter(|it| it.skip).and_then(|it| it.until.clone());
        body.next_delivery = due;
    }
    if let Some(cause) = explain_topic_pause(api, &of.topic, due_ms) {
        body.warning = Some(cause);
    }
}

async fn find_series(api: &AdminServices, call: &ApiCall, of: &TopicAndName) -> Option<Message> {
    let query = NameQuery { topic: Some(of.topic.clone()), name: of.name.clone(), body: None };
    let request = Request::get(path::TIMERS).query(&query);
    let selector = by_schedule_name(query.topic, &of.name, call).ok()?;
    let mut peers = call.peers.clone().for_messages(Extent::Names);
    peers.skip_suspects();
    let found = peers.gather(&request, find_local(api, &selector, false)).await.merge().ok()?;
    let held = found.body.messages.into_iter().filter(|it| it.state.is_held());
    held.max_by_key(|it| it.accepted.clone())
}

/// Why an occurrence with this due time will not arrive then, if a pause is the cause.
pub(super) fn explain_pauses(
    api: &AdminServices,
    of: &TopicAndName,
    due_ms: EpochMs,
) -> Option<String> {
    let overrides = api.status.overrides.snapshot();
    let is_manual_run = due_ms <= api.timers.now_ms();
    if !is_manual_run && overrides.series_pause(of.topic.as_bytes(), &of.name, due_ms).is_some() {
        return Some("the series is paused, and skips this occurrence unless you resume it".into());
    }
    explain_topic_pause(api, &of.topic, due_ms)
}

fn explain_topic_pause(api: &AdminServices, topic: &str, due_ms: EpochMs) -> Option<String> {
    let until_ms = api.status.overrides.snapshot().paused.get(topic)?.until_ms;
    if until_ms <= due_ms.max(api.timers.now_ms()) {
        return None;
    }
    Some(format!("its topic is paused, so nothing arrives before {}", stamp(until_ms)))
}
