//! Pauses and resumes a topic, and has the steps that the pause of a series shares.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::HeaderMap;

use super::extract::{ApiCall, parse_body};
use super::overrides::{
    MAX_NAME_BYTES, apply, check_length, check_rate, nothing_to_do, topic_of, topic_warning,
};
use super::{AdminServices, Api, Reply};
use crate::api::header;
use crate::api::overrides::{PauseRequest, PauseSet, ResumeQuery, Resumed};
use crate::api::problem::Problem;
use crate::api::series::{SeriesPause, first_names};
use crate::clock::EpochMs;
use crate::config::times::{parse_time, rfc3339, stamp};
use crate::overrides::{NewPause, Override, Overrides, Pause, PauseKind};
use crate::util::shell::ShellCommand;

const DEFAULT_PAUSE: &str = "1h";
const MAX_REASON_BYTES: usize = 4_096;

pub(super) fn parse_pause_end(text: &str, now_ms: EpochMs) -> Result<EpochMs, Problem> {
    let until_ms = parse_time(text, now_ms).map_err(Problem::in_field("for"))?;
    if until_ms <= now_ms {
        return Err(Problem::of("for", "must end in the future; give a duration such as 2h"));
    }
    Ok(until_ms)
}

/// Peers say it in a header, because a proxy rejects a field of the body that it does not know.
pub(super) fn may_shorten(call: &ApiCall, headers: &HeaderMap, shorten: bool) -> bool {
    if call.is_forwarded() { !headers.contains_key(header::KEEP_LONGER) } else { shorten }
}

/// Returns the pause that the peers must get. They still keep a longer one of their own, which a
/// concurrent request may have set.
pub(super) fn prepare_forward(api: &AdminServices, call: &mut ApiCall, new: &NewPause) -> Pause {
    let keeps_longer = (!new.may_shorten).then_some(true);
    call.request = call.request.clone().header(header::KEEP_LONGER, keeps_longer);
    new.result(&api.status.overrides.snapshot(), api.timers.now_ms())
}

/// Returns the pause that is then in force at this proxy.
pub(super) async fn set_pause(api: &AdminServices, new: &NewPause) -> Result<Pause, Problem> {
    let change = new.clone();
    apply(api, move |all, now_ms| change.apply(all, now_ms)).await?;
    Ok(new.stored_in(&api.status.overrides.snapshot()).unwrap_or(&new.pause).clone())
}

/// If the merged response has a longer pause than this proxy, adopts it. Otherwise the shorter one
/// could spread as the latest change.
pub(super) async fn adopt_longer(
    api: &AdminServices,
    new: &NewPause,
    reported: SeriesPause,
) -> Result<(), Problem> {
    let SeriesPause { until, reason, by, .. } = reported;
    let until_ms = until.as_deref().map_or(Some(EpochMs::MAX), rfc3339);
    let own_ms = new.result(&api.status.overrides.snapshot(), api.timers.now_ms()).until_ms;
    let Some(until_ms) = until_ms.filter(|it| *it > own_ms && !new.may_shorten) else {
        return Ok(());
    };
    let pause = Pause { since_ms: api.timers.now_ms().min(own_ms), until_ms, reason, by };
    set_pause(api, &NewPause { pause, ..new.clone() }).await.map(drop)
}

pub(crate) async fn pause(
    State(api): Api,
    mut call: ApiCall,
    headers: HeaderMap,
    body: Bytes,
) -> Reply<PauseSet> {
    let (topic, now_ms) = (topic_of(&call)?, api.timers.now_ms());
    let PauseRequest { until, reason, shorten } =
        parse_body(&body, r#"{"for": "2h", "reason": "maintenance"}"#)?;
    let reason = check_length("reason", reason, MAX_REASON_BYTES)?;
    let until_ms = parse_pause_end(until.as_deref().unwrap_or(DEFAULT_PAUSE), now_ms)?;
    let new = NewPause {
        kind: PauseKind::Topic,
        key: topic.clone(),
        pause: Pause { since_ms: now_ms, until_ms, reason, by: call.principal.to_string() },
        may_shorten: may_shorten(&call, &headers, shorten),
    };
    let earlier = api.status.overrides.current().paused.remove(&topic);
    let forwarded = prepare_forward(&api, &mut call, &new);
    let until = Some(forwarded.until_ms.to_string());
    call.request =
        call.request.json(&PauseRequest { until, reason: forwarded.reason, shorten: false });
    let local = async {
        let in_force = set_pause(&api, &new).await?;
        Ok(PauseSet {
            topic: topic.clone(),
            removed: earlier.as_ref().filter(|it| **it != in_force).map(SeriesPause::from),
            paused_until: stamp(in_force.until_ms),
            by: in_force.by,
            reason: in_force.reason,
            pending: api.status.pending(&topic),
            ..PauseSet::default()
        })
    };
    let mut all = call.run_on_owners(local).await?;
    let PauseSet { paused_until, by, reason, .. } = all.body.clone();
    all.body.kept = paused_until > stamp(until_ms);
    let reported = SeriesPause { until: Some(paused_until), reason, by, skip: false };
    adopt_longer(&api, &new, reported).await?;
    all.body.warning = topic_warning(&api, &call, &topic, all.body.pending).await;
    Ok(all)
}

pub(crate) async fn resume(State(api): Api, call: ApiCall) -> Reply<Resumed> {
    let ResumeQuery { topic, per_second } = call.query()?;
    let topic = check_length("topic", topic, MAX_NAME_BYTES)?;
    let rate = per_second.map(check_rate).transpose()?;
    let before = api.status.overrides.current();
    let removed = before.paused.get(&topic).map(SeriesPause::from);
    let earlier_limit = before.rates.get(&topic).copied();
    let local = async {
        let overdue = if removed.is_some() { count_overdue(&api, &topic).await } else { None };
        let name = topic.clone();
        // One change, so that neither the dispatcher nor a peer sees the resume without the limit.
        let change = move |all: &mut Overrides, now_ms| {
            if rate.is_some() {
                all.set(&name, Override::Rate(rate), now_ms);
            }
            all.set(&name, Override::Pause(None), now_ms);
        };
        apply(&api, change).await?;
        let limit = rate.or(earlier_limit);
        Ok(Resumed {
            topic: topic.clone(),
            was_paused: removed.is_some(),
            removed,
            overdue,
            limit,
            previous_limit: earlier_limit.filter(|it| Some(*it) != limit),
            warning: None,
        })
    };
    let mut all = call.run_on_owners(local).await?;
    if !all.body.was_paused {
        all.body.warning = match explain_paused_series(&before, &topic, api.timers.now_ms()) {
            Some(hint) => Some(hint),
            None => nothing_to_do(&api, &call, &topic, &not_paused(&topic, all.body.limit)).await,
        };
    }
    Ok(all)
}

/// `None` while messages are being counted.
async fn count_overdue(api: &AdminServices, topic: &str) -> Option<u64> {
    let overview = api.status.overview().await.ok()?;
    let rows = api.status.topic_rows(&api.status.counts().ok()?, &overview);
    Some(rows.iter().find(|it| it.topic == topic).map_or(0, |it| it.overdue))
}

fn not_paused(topic: &str, limit: Option<u32>) -> String {
    let Some(limit) = limit else { return "the topic was not paused".to_owned() };
    let remedy = ShellCommand::new("rate").topic(topic).argument("off");
    format!("the topic was not paused, but it is limited to {limit} per second until `{remedy}`")
}

fn explain_paused_series(all: &Overrides, topic: &str, now_ms: EpochMs) -> Option<String> {
    let series = all.paused_series(now_ms).filter(|it| it.topic == topic);
    let names = Vec::from_iter(series.map(|it| it.name));
    let remedy = ShellCommand::new("resume").topic(topic).flag("--name", names.first()?);
    Some(format!(
        "the topic was not paused, and these series stay paused: {}. Resume each by its name, as \
         in `{remedy}`",
        first_names(names.iter())
    ))
}
