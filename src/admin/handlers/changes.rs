//! Handlers that cancel and reschedule messages.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::extract::{ApiCall, Caller, bounded, parse_body, time_range};
use super::messages::{by_key, by_name, find_local};
use super::{AdminServices, Api, Reply};
use crate::api::changes::{
    CancelRangeQuery, ChangeByKeyQuery, Changed, Outcome, Recalled, Reschedule, Time,
};
use crate::api::client::Request;
use crate::api::messages::{MatchedBy, Messages};
use crate::api::overrides::OptionalTopicQuery;
use crate::api::problem::Problem;
use crate::api::{Merged, NoQuery, header, path};
use crate::config::times::parse_time;
use crate::config::units::Millis;
use crate::store::Filter;
use crate::timers::{self, MAX_MESSAGES, Operation, Selector, TimerError, check_count};

const MAX_NAMES: usize = 100_000;

pub(crate) async fn cancel_one(
    State(api): Api,
    Path(name): Path<String>,
    call: ApiCall,
) -> Reply<Changed> {
    call.query::<NoQuery>()?;
    change(&api, &by_name(&api, &name, &call)?, Operation::Cancel, None, call).await
}

pub(crate) async fn reschedule_one(
    State(api): Api,
    Path(name): Path<String>,
    mut call: ApiCall,
    body: Bytes,
) -> Reply<Changed> {
    call.query::<NoQuery>()?;
    let operation = new_due_time(&api, &body, &mut call)?;
    change(&api, &by_name(&api, &name, &call)?, operation, None, call).await
}

pub(crate) async fn cancel(State(api): Api, call: ApiCall) -> Reply<Changed> {
    if !call.has_param("key") && (call.has_param("from") || call.has_param("to")) {
        return cancel_range(&api, call).await;
    }
    change_by_key(&api, Operation::Cancel, call).await
}

pub(crate) async fn reschedule(State(api): Api, mut call: ApiCall, body: Bytes) -> Reply<Changed> {
    change_by_key(&api, new_due_time(&api, &body, &mut call)?, call).await
}

fn new_due_time(
    api: &AdminServices,
    body: &Bytes,
    call: &mut ApiCall,
) -> Result<Operation, Problem> {
    let text = match parse_body::<Reschedule>(body, r#"{"due": "30m"}"#)?.due {
        Time::Text(text) => text,
        Time::Millis(at_ms) => at_ms.to_string(),
    };
    let now_ms = api.timers.now_ms();
    let due_ms = parse_time(&text, now_ms).map_err(Problem::in_field("due"))?;
    let (delay, max) =
        (due_ms.saturating_sub(now_ms), api.status.settings.config.policy.max_delay_ms);
    if delay < 0 {
        return Err(Problem::of(
            "due",
            "is in the past; use 0s to deliver the message immediately",
        ));
    } else if delay > max {
        return Err(Problem::of(
            "due",
            format!(
                "is {} ahead, but --max-delay allows only {}",
                Millis(delay.into()),
                Millis(max.into())
            ),
        ));
    }
    // Use a form that peers of every release accept. A short delay must not become a past time.
    let is_absolute = parse_time(&text, now_ms + 1) == Ok(due_ms);
    let due = if is_absolute { Time::Millis(due_ms) } else { Time::Text(format!("{delay}ms")) };
    call.request = call.request.clone().json(&Reschedule { due });
    Ok(Operation::Reschedule(due_ms))
}

async fn change(
    api: &AdminServices,
    selector: &Selector,
    operation: Operation,
    expect: Option<usize>,
    mut call: ApiCall,
) -> Reply<Changed> {
    let local = || async { Ok(api.timers.change(selector, operation, expect).await?) };
    let changed = call.peers.change(&call.request, local).await?;
    finish(changed, &call)
}

async fn change_by_key(
    api: &AdminServices,
    operation: Operation,
    mut call: ApiCall,
) -> Reply<Changed> {
    let query: ChangeByKeyQuery = call.query()?;
    let expect = query.expect.map(|it| bounded("expect", it, 0..=MAX_MESSAGES)).transpose()?;
    let selector = by_key(Some(query.topic.clone()), query.key.clone(), query.tag.clone())?;
    if !call.peers.has_peers() {
        return change(api, &selector, operation, expect, call).await;
    }
    // The limit applies to the total, so all proxies count first.
    let expecting = |expect| ChangeByKeyQuery { expect, ..query.clone() };
    let found = call
        .peers
        .gather(
            &Request::get(path::TIMERS).query(&expecting(None)),
            find_local(api, &selector, false),
        )
        .await;
    let held = |found: &Messages| found.messages.iter().filter(|it| it.state.is_held()).count();
    let total = found.bodies.iter().map(|(_, it)| held(it)).sum();
    check_count(total, expect)?;
    if expect.is_none() {
        return change(api, &selector, operation, None, call).await;
    }
    let share = |peer: Option<&str>| Some(found.of(peer).map_or(0, held));
    let local = async { Ok(api.timers.change(&selector, operation, share(None)).await?) };
    let changed = call
        .peers
        .gather_each(|peer| call.request.clone().query(&expecting(share(Some(peer)))), local)
        .await;
    finish(changed.merge()?, &call)
}

async fn cancel_range(api: &AdminServices, mut call: ApiCall) -> Reply<Changed> {
    let query: CancelRangeQuery = call.query()?;
    let due_ms = time_range(query.from.as_deref(), query.to.as_deref(), api.timers.now_ms())?;
    let filter = Filter { topic: Some(query.topic.clone().into()), due_ms };
    let mut all = call
        .peers
        .gather(&call.request, async { Ok(api.timers.cancel_range(&query, &filter).await?) })
        .await;
    let is_used =
        |token| all.bodies.iter().any(|(_, it)| it.confirmed.iter().any(|used| used == token));
    if query.confirm.as_ref().is_some_and(|tokens| tokens.split(',').all(is_used)) {
        // Ignore messages that have entered the range at other proxies since the preview.
        all.errors.retain(|(_, problem)| !problem.is_preview());
    } else if all.errors.iter().any(|(_, it)| it.is_preview())
        && all.bodies.iter().all(|(_, it)| it.results.is_empty())
    {
        let mut problem = all.into_problem();
        if query.confirm.is_some() && problem.is_preview() {
            problem.detail.insert_str(0, "the token has expired or is for another request; ");
        }
        return Err(problem);
    }
    finish(all.merge()?, &call)
}

/// Finalizes the response, unless the caller is a peer that merges it with others first.
fn finish(mut merged: Merged<Changed>, call: &ApiCall) -> Reply<Changed> {
    if call.caller == Caller::Peer {
        return Ok(Json(merged));
    }
    let is_partial = merged.is_partial();
    let Changed { by, results, .. } = &mut merged.body;
    results.match_transfers();
    if results.messages.is_empty() && *by != MatchedBy::Filter {
        match results.transferred.first() {
            Some(_) if call.peers.has_peers() => {}
            Some(it) => {
                let detail = timers::TimerState::Transferred(it.to.clone())
                    .explanation()
                    .unwrap_or_default();
                return Err(Problem::new(StatusCode::NOT_FOUND, detail));
            }
            None if is_partial => {
                let missing = [merged.unanswered, merged.problems].concat().join(", ");
                return Err(Problem::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("undecided: no result from {missing}"),
                ));
            }
            None => return Err(TimerError::NotFound.into()),
        }
    }
    if call.caller == Caller::LegacyPeer {
        // A legacy peer also queries the new owners, but cannot match their results.
        results.transferred.clear();
    }
    results.finish();
    merged.body.complete = !is_partial && merged.body.is_decided();
    Ok(Json(merged))
}

/// Bulk cancel: the request has one id or key per line, the response one outcome per line.
pub(crate) async fn cancel_many(
    State(api): Api,
    mut call: ApiCall,
    body: Bytes,
) -> Result<Response, Problem> {
    let OptionalTopicQuery { topic } = call.query()?;
    let (names, is_forwarded) = (parse_names(&body)?, call.is_forwarded());
    let local =
        || async { Ok(api.timers.cancel_all(topic.as_deref(), &names, is_forwarded).await?) };
    let merged = call.peers.change(&call.request.body(names.join("\n")), local).await?;
    if call.caller == Caller::Peer {
        return Ok(Json(merged.body).into_response());
    }
    let (is_partial, mut text) =
        (merged.is_partial(), String::with_capacity(body.len() + names.len() * 10));
    for (name, mut result) in names.iter().zip(merged.body.0) {
        if call.caller == Caller::LegacyPeer {
            result.results.transferred.clear();
        }
        result.results.finish();
        // A proxy without a result may hold another match, or an imported copy.
        text.extend([
            if is_partial && !result.many { Outcome::Undecided.as_str() } else { result.as_str() },
            " ",
            name,
            "\n",
        ]);
    }
    let unanswered =
        (!merged.unanswered.is_empty()).then(|| [(header::EXCLUDES, merged.unanswered.join(", "))]);
    Ok((unanswered, text).into_response())
}

fn parse_names(body: &[u8]) -> Result<Vec<&str>, Problem> {
    let text = std::str::from_utf8(body)
        .map_err(|err| Problem::of("the body", format!("must be UTF-8: {err}")))?;
    let mut names = Vec::new();
    for (number, line) in
        (1..).zip(text.trim_start_matches('\u{feff}').lines().flat_map(|it| it.split('\r')))
    {
        if line.trim().contains(' ') {
            return Err(Problem::of(
                &format!("line {number}"),
                "contains a space; give one id or key per line",
            ));
        }
        names.extend(Some(line.trim()).filter(|name| !name.is_empty()));
    }
    if names.is_empty() || names.len() > MAX_NAMES {
        return Err(Problem::of(
            "the body",
            format!("must have 1 to {MAX_NAMES} lines, each an id or key"),
        ));
    }
    Ok(names)
}

/// Handles a client's recall that another proxy has forwarded.
pub(crate) async fn recall(
    State(api): Api,
    call: ApiCall,
    body: Bytes,
) -> Result<Json<Recalled>, Problem> {
    if !call.is_forwarded() {
        let detail = "this endpoint is for other proxies; use DELETE /api/v1/timers/{id} to cancel a \
             message on any proxy";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    call.query::<NoQuery>()?;
    Ok(Json(
        api.timers
            .recall(&parse_body(&body, r#"{"topic": "Orders", "key": "7F00000100002A"}"#)?)
            .await?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_may_have_blank_lines_and_any_line_ending() {
        assert_eq!(
            parse_names("\u{feff}a\r\n\r\n b\t\rc\n \nd".as_bytes()).unwrap(),
            ["a", "b", "c", "d"]
        );
        assert!(parse_names(b"a\r\n\r\nb c").unwrap_err().detail.starts_with("line 3"));
        assert!(parse_names(b"\n\n").is_err());
    }
}
