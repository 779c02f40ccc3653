//! Handlers that report the state of proxies, topics and brokers.

use std::collections::HashSet;
use std::ops::Range;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use super::extract::{ApiCall, bounded};
use super::overrides::unknown_topic;
use super::{Api, Reply};
use crate::admin::status::forecast::{DAY_MS, bars, default_bars};
use crate::admin::status::overrides;
use crate::api::activity::Activity;
use crate::api::problem::Problem;
use crate::api::status::{
    Brokers, Config, Forecast, ForecastQuery, Late, LateQuery, Observations, Status, Topic, Topics,
};
use crate::clock::EpochMs;
use crate::config::times::{parse_time, stamp};
use crate::config::units::parse_duration;
use crate::domain::unfinished::{Unfinished, Work};
use crate::peers::{LOCAL, Missing, Responses};

const DEFAULT_LATENESS: &str = "1m";
const DEFAULT_BARS: usize = 60;
const MAX_BARS: usize = 1_000;

pub(crate) async fn status(State(api): Api, call: ApiCall) -> Reply<Status> {
    let all = call.gather_from_owners(async { Ok(api.status.status(&call.scope).await?) }).await;
    let unanswered = Missing::labels(&all.unanswered);
    let failed = all.errors.iter().map(|(proxy, _)| proxy).filter(|it| !unanswered.contains(it));
    let excluded: Vec<_> = unanswered.iter().chain(failed).cloned().collect();
    let unreported = unreported_work(&all);
    let in_effect = overrides::of_group(&all.bodies);
    let mut merged = all.merge()?;
    merged.body.overrides = in_effect;
    merged.body.says = merged.body.summary(&excluded);
    merged.body.incomplete = merged.body.is_incomplete(&excluded);
    if call.scope.is_limited() && !call.is_forwarded() {
        // They lack their counts, and serve only the summary.
        merged.body.journals.clear();
    }
    let listed = &mut merged.body.unfinished;
    for work in unreported {
        if !listed.iter().any(|it| it.work == work.work && it.subject == work.subject) {
            listed.push(work);
        }
    }
    Ok(Json(merged))
}

/// Stands in for the work of the proxies that gave no status, so that an empty list covers all.
fn unreported_work(all: &Responses<Status>) -> Vec<Unfinished> {
    let mut unreported = Vec::new();
    for peer in Missing::labels(&all.silent) {
        unreported.push(Unfinished::of_silent_peer(&peer));
    }
    for (proxy, problem) in &all.errors {
        let work = if proxy == LOCAL {
            Unfinished::new(Work::Recovery)
        } else {
            Unfinished::new(Work::PeerSync).about(proxy)
        };
        unreported.push(work.blocked_by(Some(problem.to_string())));
    }
    for work in &mut unreported {
        work.proxy = Some(LOCAL.to_owned());
    }
    unreported
}

pub(crate) async fn topics(State(api): Api, call: ApiCall) -> Reply<Topics> {
    let all = call.gather_from_owners(async { Ok(api.status.topics(&call.scope).await?) }).await;
    let names = |topics: &Topics, has: fn(&&Topic) -> bool| -> HashSet<_> {
        topics.topics.iter().filter(has).map(|it| it.topic.clone()).collect()
    };
    let overrides = |(proxy, body): &(String, Topics)| {
        (proxy.clone(), names(body, |it| it.paused.is_some()), names(body, |it| it.limit.is_some()))
    };
    let overrides: Vec<_> = all.bodies.iter().map(overrides).collect();
    let mut merged = all.merge()?;
    for topic in &mut merged.body.topics {
        for (proxy, paused, limited) in &overrides {
            if topic.paused.is_some() && !paused.contains(&topic.topic) {
                topic.not_paused_at.push(proxy.clone());
            }
            if topic.limit.is_some() && !limited.contains(&topic.topic) {
                topic.not_limited_at.push(proxy.clone());
            }
        }
    }
    Ok(Json(merged))
}

pub(crate) async fn brokers(State(api): Api, call: ApiCall) -> Reply<Brokers> {
    call.run_on_owners(async { Ok(api.status.brokers(&call.scope).await?) }).await
}

pub(crate) async fn forecast(State(api): Api, mut call: ApiCall) -> Reply<Forecast> {
    let query: ForecastQuery = call.query()?;
    let default_count = if query.to.is_some() { MAX_BARS } else { DEFAULT_BARS };
    let count = bounded("count", query.count.unwrap_or(default_count), 1..=MAX_BARS)?;
    let Range { start: at_ms, end: to_ms } = forecast_range(&query, api.timers.now_ms())?;
    let bars = match &query.step {
        None => default_bars(at_ms),
        Some(step) => {
            let step = parse_duration(step).map_err(Problem::in_field("step"))?.as_millis();
            let step =
                i64::try_from(step).ok().filter(|step| (10_000..=366 * DAY_MS).contains(step));
            let step = step.ok_or_else(|| Problem::of("step", "must be from 10s to 366d"))?;
            bars(at_ms, std::iter::repeat_n(step, count))
        }
    };
    // All proxies use the same bars.
    let at = Some(stamp(at_ms));
    let forwarded = ForecastQuery { at, count: Some(count), from: None, to: None, ..query.clone() };
    call.request = call.request.query(&forwarded);
    let local = async {
        let mut forecast = api.status.forecast(&call.scope.narrow(query.topic.as_ref()), &bars)?;
        if call.scope.is_limited() {
            // It is the rate of all topics.
            forecast.fastest_per_second = 0.0;
        }
        Ok(forecast)
    };
    let Json(mut merged) = call.run_on_owners(local).await?;
    merged.body.end_at(to_ms);
    if let Some(topic) = &query.topic
        && merged.body.later == 0
        && merged.body.bars.iter().all(|it| it.due == 0)
    {
        merged.body.warning = unknown_topic(&api, &call, topic).await;
    }
    Ok(Json(merged))
}

fn forecast_range(query: &ForecastQuery, now_ms: EpochMs) -> Result<Range<EpochMs>, Problem> {
    let (field, from) = match (query.from.as_deref(), query.at.as_deref()) {
        (Some(_), Some(_)) => {
            return Err(Problem::of("at", "is the same as `from`; give only one"));
        }
        (None, Some(at)) => ("at", at),
        (from, None) => ("from", from.unwrap_or("now")),
    };
    let from_ms = parse_time(from, now_ms).map_err(Problem::in_field(field))?;
    if from_ms.abs_diff(now_ms) > 36_600 * DAY_MS.unsigned_abs() {
        return Err(Problem::of(field, "must be within 100 years"));
    }
    let to_ms = match &query.to {
        Some(to) => parse_time(to, now_ms).map_err(Problem::in_field("to"))?,
        None => EpochMs::MAX,
    };
    if to_ms <= from_ms {
        return Err(Problem::of("to", "must be later than `from`, which is now by default"));
    }
    Ok(from_ms..to_ms)
}

pub(crate) async fn activity(State(api): Api, mut call: ApiCall) -> Reply<Activity> {
    let local = api.status.activity.lock().snapshot();
    call.run_on_all(async { Ok(local) }).await
}

pub(crate) async fn late(
    State(api): Api,
    call: ApiCall,
) -> Result<(StatusCode, Json<Late>), Problem> {
    let LateQuery { by } = call.query()?;
    let tolerated = parse_duration(by.as_deref().unwrap_or(DEFAULT_LATENESS))
        .map_err(Problem::in_field("by"))?;
    let oldest_late_ms = api.status.lateness_ms().await?;
    let late = u128::from(oldest_late_ms.unsigned_abs()) > tolerated.as_millis();
    Ok((
        if late { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK },
        Json(Late { late, oldest_late_ms }),
    ))
}

pub(crate) async fn config(State(api): Api, _no_query: ApiCall) -> Result<Json<Config>, Problem> {
    let settings = &api.status.settings;
    let flags = settings.flags().into_iter();
    let uses_broker_levels = settings.own_levels().is_none();
    Ok(Json(Config {
        config: flags.map(|(flag, value)| (flag.to_owned(), value)).collect(),
        broker_delay_levels: uses_broker_levels.then(|| api.status.broker_registry.delay_levels()),
    }))
}

pub(crate) async fn observed(State(api): Api, mut call: ApiCall) -> Reply<Observations> {
    let not_observing = || {
        Problem::conflict(
            "this proxy holds messages; observations are recorded only with --mode observe",
        )
    };
    let local = api.status.observations(&call.scope).ok_or_else(not_observing);
    call.run_on_all(async { local }).await
}
