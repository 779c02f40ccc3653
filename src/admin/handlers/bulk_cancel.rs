//! The bulk cancel: the request has one id, key or name per line, the response one outcome per line.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::cancel_list::{self, ListedLine};
use super::extract::ApiCall;
use super::messages::find_local;
use super::{AdminServices, Api};
use crate::admin::auth::BodyLimits;
use crate::api::cancel_list::{CancelListQuery, ListFormat};
use crate::api::changes::{BulkResults, LineResult, MessageResult, Outcome, Results};
use crate::api::client::Request;
use crate::api::messages::KeyQuery;
use crate::api::problem::Problem;
use crate::api::{Merged, header, path};
use crate::coordinator::{BulkCancel, Coordinator, own_part};
use crate::intercept::schedule::check_name;
use crate::store::Mark;
use crate::timers::Selector;

/// Their floors are written together, within the timeout of one change.
const NAMES_PER_PAGE: usize = 5_000;
/// The limit on lookups of alternative spellings of unmatched lines.
const MAX_LOOKUPS: usize = 32;
/// A longer name is neither looked up nor quoted in full.
const MAX_SHOWN_CHARS: usize = 256;

/// The results of all pages of a list.
struct ListResults {
    merged: Merged<BulkResults>,
    /// A line without a match may have one that no proxy could search for.
    has_unsearched: bool,
}

pub(crate) async fn cancel(
    State(api): Api,
    mut call: ApiCall,
    body: Bytes,
) -> Result<Response, Problem> {
    let query: CancelListQuery = call.query()?;
    let topic = query.topic.as_deref();
    let list = cancel_list::parse(&body, &query)?;
    let names: Vec<_> = list.iter().map(|name| name.text.as_str()).collect();
    if call.is_forwarded() {
        return Ok(Json(cancel_here(&api, topic, &names, &call).await?).into_response());
    }
    let mut all = cancel_lines(&api, topic, &names, &mut call).await?;
    if topic.is_some() && !all.merged.is_partial() {
        Box::pin(cancel_unmatched_by_name(&api, topic, &names, &mut all, &mut call)).await?;
    }
    let text = result_lines(&names, &all, query.details == Some(true));
    let merged = all.merged;
    let ended_count = merged.body.0.iter().filter_map(ended_series).count();
    if !merged.is_partial() && query.format != Some(ListFormat::Lines) {
        let checked = Box::pin(check_format(&api, &mut call, topic, &list, &merged.body.0)).await;
        if let Err(mut problem) = checked {
            if ended_count > 0 {
                problem.detail += &format!(". {ended_count} of them ended a series for good");
            }
            return Err(problem);
        }
    }
    let unanswered =
        (!merged.unanswered.is_empty()).then(|| [(header::EXCLUDES, merged.unanswered.join(", "))]);
    let ended = match ended_count {
        0 => None,
        count => Some([(header::ENDED_SERIES, count.to_string())]),
    };
    Ok((unanswered, ended, text).into_response())
}

/// The part of a bulk cancel that a peer coordinates.
async fn cancel_here(
    api: &AdminServices,
    topic: Option<&str>,
    lines: &[&str],
    call: &ApiCall,
) -> Result<BulkResults, Problem> {
    let voided = void_transactions(api, topic, lines).await?;
    let (timers, scope, actor) = (&*api.timers, &call.scope, &call.actor);
    let cancel = BulkCancel { timers, topic, lines, scope, actor, is_forwarded: true };
    Ok(or_voided(own_part(&cancel).await?, voided))
}

/// Lines can grow beyond a peer's limit: by the mark of a name, or from UTF-16 to UTF-8.
async fn cancel_lines(
    api: &AdminServices,
    topic: Option<&str>,
    mut rest: &[&str],
    call: &mut ApiCall,
) -> Result<ListResults, Problem> {
    let mut all =
        ListResults { merged: Merged::complete(BulkResults(Vec::new())), has_unsearched: false };
    let (timers, scope, actor) = (&*api.timers, &call.scope, &call.actor);
    while !rest.is_empty() {
        let lines;
        (lines, rest) = rest.split_at(page_length(rest));
        let voided = void_transactions(api, topic, lines).await?;
        let cancel = BulkCancel { timers, topic, lines, scope, actor, is_forwarded: false };
        let verdict = Coordinator::new(&mut call.peers).change(&cancel).await?;
        all.has_unsearched |= verdict.unsearched.is_some();
        let page = all.merged.add_missing(verdict.merged);
        all.merged.body.0.extend(or_voided(page, voided).0);
    }
    Ok(all)
}

/// How many of the first lines fit in one request. At least one does.
fn page_length(lines: &[&str]) -> usize {
    let has_names = lines.first().is_some_and(|it| Mark::name_in(it.as_bytes()).is_some());
    let limit = if has_names { NAMES_PER_PAGE } else { usize::MAX };
    let mut bytes = 0;
    let fitting = lines.iter().take(limit).take_while(|line| {
        bytes += line.len() + 1;
        bytes <= BodyLimits::DEFAULT.max_bytes
    });
    fitting.count().max(1)
}

/// For a page of names: the result of each name's open transaction.
async fn void_transactions(
    api: &AdminServices,
    topic: Option<&str>,
    lines: &[&str],
) -> Result<Vec<Option<Results>>, Problem> {
    let names: Option<Vec<_>> = lines.iter().map(|it| Mark::name_in(it.as_bytes())).collect();
    let Some((topic, names)) = topic.zip(names) else { return Ok(Vec::new()) };
    Ok(api.names.cancel_transactions(topic, &names).await?)
}

fn or_voided(mut page: BulkResults, voided: Vec<Option<Results>>) -> BulkResults {
    for (line, voided) in page.0.iter_mut().zip(voided).filter(|it| it.0.results.is_empty()) {
        line.results = voided.unwrap_or_default();
    }
    page
}

/// Retries the lines that matched no id or key as `SCHEDULE_NAME`s.
async fn cancel_unmatched_by_name(
    api: &AdminServices,
    topic: Option<&str>,
    lines: &[&str],
    all: &mut ListResults,
    call: &mut ApiCall,
) -> Result<(), Problem> {
    let results = lines.iter().zip(&mut all.merged.body.0);
    let (marks, unmatched): (Vec<_>, Vec<_>) = results
        .filter(|(line, it)| {
            it.results.is_empty() && !it.many && check_name(line.as_bytes()).is_ok()
        })
        .map(|(line, result)| (Mark::Name(line).to_string(), result))
        .unzip();
    let marks: Vec<_> = marks.iter().map(String::as_str).collect();
    let mut by_name = cancel_lines(api, topic, &marks, call).await?;
    for (result, of_name) in unmatched.into_iter().zip(by_name.merged.body.0.drain(..)) {
        *result = of_name;
        result.results.drop_earlier_deliveries();
    }
    all.has_unsearched |= by_name.has_unsearched;
    all.merged.add_missing(by_name.merged);
    Ok(())
}

fn ended_series(line: &LineResult) -> Option<&MessageResult> {
    line.results.messages.iter().find(|it| it.series_ended)
}

/// Programs read exactly two words from a line, so it has more only on request.
fn result_lines(names: &[&str], all: &ListResults, with_details: bool) -> String {
    let is_partial = all.merged.is_partial();
    let mut text = String::new();
    for (name, result) in names.iter().zip(&all.merged.body.0) {
        // A proxy without a result may hold another match, or an imported copy.
        let is_undecided = is_partial || all.has_unsearched && !result.results.names_message();
        let word = if is_undecided && !result.many {
            Outcome::Undecided.as_str()
        } else {
            result.as_str()
        };
        text.extend([word, " ", name]);
        if with_details && let Some(ended) = ended_series(result) {
            text.push_str(" ended-series");
            if let Some(series) = &ended.series {
                text.extend([" ", series.name.as_str()]);
            }
        }
        text.push('\n');
    }
    text
}

/// Fails if a line appears to be unmatched only because of the list's format.
async fn check_format(
    api: &AdminServices,
    call: &mut ApiCall,
    topic: Option<&str>,
    list: &[ListedLine],
    results: &[LineResult],
) -> Result<(), Problem> {
    let lines = list.iter().zip(results);
    let unknown: Vec<_> = lines.filter(|(_, it)| it.results.is_empty() && !it.many).collect();
    let matched = list.len() - unknown.len();
    let may_lack_topic = topic.is_none() && matched == 0 && !call.is_application;
    if may_lack_topic
        && let Some((name, _)) = unknown.first()
        && is_key(api, call, None, &name.text).await
    {
        return Err(format_error(name, "it is a message key, so give the topic as well", matched));
    }
    let mut lookups = 0;
    for (name, _) in unknown {
        if name.is_rounded() {
            let remedy = "a spreadsheet may have rounded it, so export the column as text";
            return Err(format_error(name, remedy, matched));
        }
        if name.text.contains("\u{1b}[") {
            return Err(format_error(name, "remove the terminal's color codes", matched));
        }
        // Other lines matched, so the list has no columns.
        if matched > 0 && !name.has_outer_punctuation() {
            continue;
        }
        let readings: Vec<_> = name.alternative_spellings().take(MAX_LOOKUPS + 1).collect();
        for reading in readings {
            lookups += 1;
            let is_misread = match lookups <= MAX_LOOKUPS && reading.len() <= MAX_SHOWN_CHARS {
                true => is_known(api, call, topic, reading).await,
                false => matched == 0 && name.has_outer_punctuation(),
            };
            if is_misread {
                return Err(format_error(name, &name.format_hint(), matched));
            }
        }
    }
    Ok(())
}

async fn is_known(
    api: &AdminServices,
    call: &mut ApiCall,
    topic: Option<&str>,
    name: &str,
) -> bool {
    let by_id = Request::get(&path::of_message(name));
    let selector = api.timers.selector(name, false, call.scope.clone());
    let found = call.peers.gather(&by_id, find_local(api, &selector, false)).await;
    !found.bodies.is_empty() || (topic.is_some() && is_key(api, call, topic, name).await)
}

async fn is_key(api: &AdminServices, call: &mut ApiCall, topic: Option<&str>, key: &str) -> bool {
    let query = KeyQuery { topic: topic.map(Into::into), key: key.into(), tag: None, body: None };
    let by_key = Request::get(path::TIMERS).query(&query);
    let selector = Selector::key(query.topic, query.key, None, call.scope.clone());
    let found = call.peers.gather(&by_key, find_local(api, &selector, false)).await;
    !found.bodies.is_empty()
}

fn format_error(name: &ListedLine, remedy: &str, matched: usize) -> Problem {
    let shown: String = name.text.chars().take(MAX_SHOWN_CHARS).collect();
    let effect = match matched {
        0 => "Nothing was cancelled".to_owned(),
        _ => format!("The names that matched ({matched}) were processed; repeating them is safe"),
    };
    name.error(&format!(
        "no message has the name {shown:?}; {remedy}, or add format=lines if the names are exact. \
         {effect}"
    ))
}
