//! Rate limits, quotas, redirects and redrives.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;

use super::extract::{ApiCall, parse_body};
use super::{AdminServices, Api, Reply};
use crate::api::overrides::{
    OptionalTopicQuery, QuotaRequest, RateRequest, RateSet, RedirectQuery, RedirectSet, Redriven,
    TopicQuery, UndoRedirectQuery,
};
use crate::api::problem::Problem;
use crate::clock::EpochMs;
use crate::overrides::{Override, Overrides};

const MAX_RATE: u32 = 1_000_000;
pub(super) const MAX_NAME_BYTES: usize = 255;

pub(super) async fn set(api: &AdminServices, name: &str, value: Override) -> Result<(), Problem> {
    let name = name.to_owned();
    apply(api, move |all, now_ms| all.set(&name, value, now_ms)).await
}

pub(super) async fn apply(
    api: &AdminServices,
    change: impl FnOnce(&mut Overrides, EpochMs) + Send + 'static,
) -> Result<(), Problem> {
    let now_ms = api.timers.now_ms();
    api.status.overrides.change(move |all| change(all, now_ms)).await.map_err(save_error)?;
    if let Some(journal) = &api.status.journal {
        journal.flush_overrides().await;
    }
    Ok(())
}

fn save_error(err: std::io::Error) -> Problem {
    tracing::error!(%err, "cannot write steering.json");
    Problem::new(
        StatusCode::INSUFFICIENT_STORAGE,
        format!("nothing was changed: cannot write steering.json: {err}"),
    )
}

pub(super) fn check_length(field: &str, text: String, max: usize) -> Result<String, Problem> {
    if text.len() > max {
        Err(Problem::of(field, format!("has more than {max} bytes")))
    } else {
        Ok(text)
    }
}

pub(super) fn topic_of(call: &ApiCall) -> Result<String, Problem> {
    check_length("topic", call.query::<TopicQuery>()?.topic, MAX_NAME_BYTES)
}

/// The warning for a new override, if no proxy holds messages of its topic and that is unknown.
pub(super) async fn topic_warning(
    api: &AdminServices,
    call: &ApiCall,
    topic: &str,
    pending: Option<u64>,
) -> Option<String> {
    if pending > Some(0) {
        return None;
    }
    warn_if_unknown(api, call, topic, ", so this has no effect yet").await
}

/// The warning for a change that had nothing to act on: that its topic is unknown, or else `cause`.
pub(super) async fn nothing_to_do(
    api: &AdminServices,
    call: &ApiCall,
    topic: &str,
    cause: &str,
) -> Option<String> {
    unknown_topic(api, call, topic).await.or_else(|| Some(cause.to_owned()))
}

/// The warning for a request that has found nothing, if its topic is unknown.
pub(super) async fn unknown_topic(
    api: &AdminServices,
    call: &ApiCall,
    topic: &str,
) -> Option<String> {
    warn_if_unknown(api, call, topic, "").await
}

async fn warn_if_unknown(
    api: &AdminServices,
    call: &ApiCall,
    topic: &str,
    consequence: &str,
) -> Option<String> {
    if call.is_forwarded() {
        return None;
    }
    let mut known = api.status.held_topics();
    if known.iter().any(|it| it == topic) {
        return None;
    }
    let Some(listed) = api.status.listed_topics().await else {
        return Some(format!(
            "no topic {topic:?} is known to this proxy, but it may exist: no name server has \
             listed the topics"
        ));
    };
    if listed.iter().any(|it| it == topic) {
        return None;
    }
    known.extend(listed);
    known.retain(|it| call.scope.contains(it.as_bytes()));
    Some(format!("no topic {topic:?} is known{consequence}.{}", spelling_hints(topic, &known)))
}

/// The warning for a redirect's source that has no master, due messages or journal queue.
fn unknown_source(from: &str, to: &str, known: &[String], has_journal: bool) -> Option<String> {
    if known.iter().any(|it| it == from) {
        return None;
    }
    let recovery = match has_journal {
        true => format!(
            " If it is a former name of {to}, its journal is recovered from there, as `journal` \
             will show."
        ),
        false => String::new(),
    };
    let hints = spelling_hints(from, known);
    Some(format!(
        "no broker {from:?} is known.{recovery} The redirect applies to any messages that are held \
         or imported for it.{hints}"
    ))
}

/// Sentences that help to correct a mistyped name. Each starts with a space.
fn spelling_hints(name: &str, known: &[String]) -> String {
    let distance =
        |other: &&String| strsim::osa_distance(&name.to_lowercase(), &other.to_lowercase());
    let nearest = known
        .iter()
        .min_by_key(distance)
        .map(|it| format!(" The nearest name is {it:?}."))
        .unwrap_or_default();
    let wildcards = if name.contains(['*', '?']) { " Wildcards are not expanded." } else { "" };
    format!("{wildcards}{nearest}")
}

pub(super) fn check_rate(per_second: u64) -> Result<u32, Problem> {
    let rate = u32::try_from(per_second).ok().filter(|rate| (1..=MAX_RATE).contains(rate));
    let invalid = format!(
        "must be from 1 to {MAX_RATE}; use DELETE to remove the rate limit, or pause the \
             topic to stop delivery"
    );
    rate.ok_or_else(|| Problem::of("perSecond", invalid))
}

pub(crate) async fn set_limit(State(api): Api, mut call: ApiCall, body: Bytes) -> Reply<RateSet> {
    let RateRequest { per_second } = parse_body(&body, r#"{"perSecond": 100}"#)?;
    let rate = check_rate(per_second)?;
    call.request = call.request.body(body);
    change_limit(&api, &call, Some(rate), Override::Rate).await
}

pub(crate) async fn remove_limit(State(api): Api, call: ApiCall) -> Reply<RateSet> {
    change_limit(&api, &call, None, Override::Rate).await
}

pub(crate) async fn set_quota(State(api): Api, mut call: ApiCall, body: Bytes) -> Reply<RateSet> {
    let QuotaRequest { max_pending } = parse_body(&body, r#"{"maxPending": 5000000}"#)?;
    let invalid = || Problem::of("maxPending", format!("must be from 1 to {}", u32::MAX));
    let quota = u32::try_from(max_pending).ok().filter(|it| *it > 0).ok_or_else(invalid)?;
    check_quota_change(&api, &call, Some(quota))?;
    call.request = call.request.body(body);
    change_limit(&api, &call, Some(quota), Override::Quota).await
}

pub(crate) async fn remove_quota(State(api): Api, call: ApiCall) -> Reply<RateSet> {
    check_quota_change(&api, &call, None)?;
    change_limit(&api, &call, None, Override::Quota).await
}

/// A quota protects the other teams, so only an operator may raise it. `None` is `--max-pending`.
fn check_quota_change(
    api: &AdminServices,
    call: &ApiCall,
    new: Option<u32>,
) -> Result<(), Problem> {
    let (topic, flag) = (topic_of(call)?, &api.status.settings.max_pending);
    let Some(current) = api.status.overrides.quota(topic.as_bytes(), flag) else { return Ok(()) };
    let new = new.map(u64::from).or_else(|| flag.of(topic.as_bytes()).map(|it| it.0));
    if new.is_some_and(|new| new <= current) {
        return Ok(());
    }
    call.check_is_operator(&format!("raise a quota, which is {current} for this topic"))
}

async fn change_limit(
    api: &AdminServices,
    call: &ApiCall,
    limit: Option<u32>,
    kind: fn(Option<u32>) -> Override,
) -> Reply<RateSet> {
    let topic = topic_of(call)?;
    let (value, before) = (kind(limit), api.status.overrides.snapshot());
    let (limits, absence) = match value {
        Override::Quota(_) => (&before.quotas, "the topic had no quota besides --max-pending"),
        _ => (&before.rates, "the topic had no rate limit"),
    };
    let previous_limit = limits.get(&topic).copied().filter(|it| Some(*it) != limit);
    let local = async {
        set(api, &topic, value).await?;
        let pending = api.status.pending(&topic);
        Ok(RateSet { topic, limit, previous_limit, pending, warning: None })
    };
    let mut all = call.run_on_owners(local).await?;
    if limit.is_some() {
        all.body.warning = topic_warning(api, call, &all.body.topic, all.body.pending).await;
    } else if all.body.previous_limit.is_none() {
        all.body.warning = nothing_to_do(api, call, &all.body.topic, absence).await;
    } else if all.body.pending.unwrap_or(0) == 0 {
        all.body.warning = unknown_topic(api, call, &all.body.topic).await;
    }
    Ok(all)
}

pub(crate) async fn redirect(State(api): Api, call: ApiCall) -> Reply<RedirectSet> {
    let RedirectQuery { from, to, permanent, force } = call.query()?;
    let value = match (force, permanent) {
        (Some(true), _) => Override::ForcedRedirect(to.clone()),
        (_, Some(true)) => Override::PermanentRedirect(to.clone()),
        _ => Override::Redirect(Some(to.clone())),
    };
    let from = check_length("from", from, MAX_NAME_BYTES)?;
    if from == to {
        return Err(Problem::of("to", "must differ from the source broker"));
    }
    let masters = api.status.cluster.masters();
    let has_master = masters.contains_key(&from);
    let others: Vec<_> = masters.into_keys().filter(|name| *name != from).collect();
    if !others.contains(&to) {
        let others = if others.is_empty() {
            "the name servers list no other broker".to_owned()
        } else {
            format!("available brokers: {}", others.join(", "))
        };
        return Err(Problem::of(
            "to",
            format!("broker {to} is unknown or has no master; {others}"),
        ));
    }
    let brokers = api.status.brokers(&call.scope).await.map(|it| it.brokers).unwrap_or_default();
    let overdue =
        Some(brokers.iter().find(|it| it.broker == from).map_or(0, |it| it.overdue + it.parked));
    // Read first, because any redirect makes the journal look for a queue of its source.
    let known: Vec<_> = brokers
        .into_iter()
        .filter(|it| it.address.is_some() || it.overdue > 0)
        .map(|it| it.broker)
        .chain(api.status.journals().into_iter().map(|queue| queue.broker))
        .collect();
    let name_warning = unknown_source(&from, &to, &known, api.status.journal.is_some());
    let journal_warning =
        api.status.journal.as_ref().map(|_| explain_redirect(&from, &value, has_master));
    let previous_to = redirect_target(&api, &from).filter(|it| *it != to);
    let local = async {
        let source = from.clone();
        let target = to.clone();
        let change = move |all: &mut Overrides, now_ms| {
            all.set(&source, value, now_ms);
            if !has_master {
                all.replace_target(&source, &target, now_ms);
            }
        };
        apply(&api, change).await?;
        Ok(RedirectSet { from: from.clone(), to: Some(to), previous_to, overdue, warning: None })
    };
    let mut all = call.run_on_owners(local).await?;
    all.body.warning = match all.body.overdue {
        Some(0) => name_warning.or(journal_warning),
        _ => journal_warning,
    };
    Ok(all)
}

fn redirect_target(api: &AdminServices, from: &str) -> Option<String> {
    api.status.overrides.snapshot().redirects.get(from).cloned()
}

/// What a redirect means with a journal.
fn explain_redirect(from: &str, redirect: &Override, has_master: bool) -> String {
    match redirect {
        Override::ForcedRedirect(_) => format!(
            "while the journal on {from} can be written, its messages are reassigned to the \
             target for good: keep {from} until `journal` shows none there. Otherwise they are \
             delivered without a lease, and are only on their proxy's disk. A standby that still \
             reaches {from} can deliver them again, and cancels report `maybe`"
        ),
        Override::PermanentRedirect(_) if has_master => format!(
            "the messages of {from} are reassigned to the target for good: keep {from} until \
             `journal` no longer lists it"
        ),
        _ if has_master => format!(
            "messages stay in the journal on {from}, and are redirected only while it can be \
             written. To remove {from}, add --permanent. If it is down, add --force, which can \
             duplicate messages"
        ),
        _ => format!(
            "held messages are redirected only if the target has the store of {from}, and so its \
             journal. Otherwise add --force, which can duplicate messages"
        ),
    }
}

pub(crate) async fn undo_redirect(State(api): Api, call: ApiCall) -> Reply<RedirectSet> {
    let from = check_length("from", call.query::<UndoRedirectQuery>()?.from, MAX_NAME_BYTES)?;
    let previous_to = redirect_target(&api, &from);
    let local = async {
        let source = from.clone();
        apply(&api, move |all, now_ms| all.remove_redirect(&source, now_ms)).await?;
        Ok(RedirectSet { from: from.clone(), previous_to, ..RedirectSet::default() })
    };
    let mut all = call.run_on_owners(local).await?;
    if all.body.previous_to.is_none() {
        let sources = Vec::from_iter(api.status.overrides.snapshot().redirects.keys().cloned());
        let hints = spelling_hints(&from, &sources);
        all.body.warning = Some(format!("no broker {from:?} was redirected.{hints}"));
    }
    Ok(all)
}

pub(crate) async fn redrive(State(api): Api, call: ApiCall) -> Reply<Redriven> {
    let OptionalTopicQuery { topic } = call.query()?;
    let local = async {
        let redriven =
            api.status.controls()?.redrive_topics(call.scope.narrow(topic.as_ref())).await;
        Ok(Redriven { redriven, warning: None })
    };
    let mut all = call.run_on_owners(local).await?;
    if all.body.redriven == 0
        && let Some(topic) = &topic
    {
        let cause = "no parked message of the topic was found";
        all.body.warning = nothing_to_do(&api, &call, topic, cause).await;
    }
    Ok(all)
}

pub(crate) async fn list(State(api): Api, _no_query: ApiCall) -> Result<Json<Overrides>, Problem> {
    Ok(Json(api.status.overrides.current()))
}

pub(crate) async fn merge(
    State(api): Api,
    _no_query: ApiCall,
    body: Bytes,
) -> Result<Json<Overrides>, Problem> {
    let other = parse_body(&body, "the response to GET")?;
    api.status.overrides.merge(&[other]).await.map_err(save_error)?;
    Ok(Json(api.status.overrides.current()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_name_gets_the_nearest_known_one() {
        let known = ["Bills", "Orders", "OrderEvents"].map(String::from);
        for name in ["Ordres", "Orders*", "orders", "\"Orders\""] {
            let warning = spelling_hints(name, &known);
            assert!(warning.ends_with("nearest name is \"Orders\"."), "{warning}");
            assert_eq!(warning.contains("Wildcards"), name == "Orders*");
        }
    }

    #[test]
    fn a_redirect_of_an_unknown_name_may_start_a_recovery() {
        let known = ["new".to_owned()];
        assert_eq!(unknown_source("new", "other", &known, true), None);
        for has_journal in [true, false] {
            let warning = unknown_source("old", "new", &known, has_journal).unwrap();
            assert_eq!(warning.contains("former name of new, its journal is"), has_journal);
            assert!(!warning.contains("no effect"), "{warning}");
            assert!(warning.ends_with("nearest name is \"new\"."), "{warning}");
        }
    }
}
