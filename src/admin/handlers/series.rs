//! Pauses, skips and resumes one series.

use axum::body::Bytes;
use axum::extract::State;

use super::extract::{ApiCall, parse_body};
use super::overrides::{MAX_NAME_BYTES, check_length, parse_pause_end, set};
use super::{Api, Reply};
use crate::api::names::{NameResult, TopicAndName};
use crate::api::problem::Problem;
use crate::api::series::{
    SeriesPause, SeriesPauseRequest, SeriesPauseSet, SeriesQuery, UNTIL_NEXT,
};
use crate::clock::EpochMs;
use crate::config::times::parse_time;
use crate::intercept::schedule::check_name;
use crate::overrides::{Override, Pause, series_key};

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
    body: Bytes,
) -> Reply<SeriesPauseSet> {
    let (of, now_ms) = (series_of(&call)?, api.timers.now_ms());
    let SeriesPauseRequest { until, due_ms, reason } = parse_body(&body, r#"{"for": "2h"}"#)?;
    let reason = check_length("reason", reason, MAX_REASON_BYTES)?;
    let (key, overrides) = (series_key(&of.topic, &of.name), api.status.overrides.current());
    if !overrides.series_pauses.contains_key(&key) && overrides.series_pauses.len() >= MAX_PAUSES {
        return Err(Problem::conflict(format!(
            "{MAX_PAUSES} series are paused, or were in the last 30 days; resume some of them"
        )));
    }
    let found =
        if call.is_forwarded() { NameResult::default() } else { api.names.find(of.clone()).await };
    if found.lacks_pause_support {
        return Err(Problem::conflict(
            "a peer's release would ignore the pause; upgrade every proxy",
        ));
    }
    let ending_at =
        |until_ms| Pause { since_ms: now_ms, until_ms, reason, by: call.principal.to_string() };
    let pause = match until.as_deref() {
        None => ending_at(EpochMs::MAX),
        Some(UNTIL_NEXT) => {
            let due_ms = due_ms.map_or_else(|| next_due_ms(&found), Ok)?;
            let earlier = overrides.series_pause(of.topic.as_bytes(), &of.name, due_ms);
            earlier.cloned().unwrap_or(Pause { since_ms: due_ms, ..ending_at(due_ms) })
        }
        // An earlier pause may have ended, and still cover an overdue occurrence.
        Some(end) if call.is_forwarded() => {
            ending_at(parse_time(end, now_ms).map_err(Problem::in_field("for"))?)
        }
        Some(end) => ending_at(parse_pause_end(end, now_ms)?),
    };
    let paused = SeriesPause::from(&pause);
    let due_ms = pause.is_skip().then_some(pause.until_ms);
    let until = if pause.is_skip() { until } else { paused.until.clone() };
    let forwarded = SeriesPauseRequest { until, due_ms, reason: pause.reason.clone() };
    call.request = call.request.json(&forwarded);
    let is_unknown = found.occurrence.is_none() && found.undecided.is_none();
    let warning = is_unknown.then(|| format!("{NO_SERIES}; it will start paused"));
    call.run_on_owners(async {
        set(&api, &key, Override::SeriesPause(Some(pause))).await?;
        Ok(SeriesPauseSet { paused: Some(paused), warning })
    })
    .await
}

fn next_due_ms(found: &NameResult) -> Result<EpochMs, Problem> {
    match (found.occurrences.last(), &found.undecided) {
        (Some(occurrence), _) => Ok(occurrence.due_ms),
        (None, Some(cause)) => Err(Problem::unavailable(format!("undecided: {cause}"))),
        (None, None) => Err(Problem::not_found(NO_SERIES)),
    }
}

pub(crate) async fn resume(State(api): Api, call: ApiCall) -> Reply<SeriesPauseSet> {
    let TopicAndName { topic, name } = series_of(&call)?;
    let key = series_key(&topic, &name);
    let was_paused = api.status.overrides.snapshot().series_pauses.contains_key(&key);
    let warning = (!was_paused).then(|| "no series with this topic and name was paused".to_owned());
    call.run_on_owners(async {
        set(&api, &key, Override::SeriesPause(None)).await?;
        Ok(SeriesPauseSet { paused: None, warning })
    })
    .await
}
