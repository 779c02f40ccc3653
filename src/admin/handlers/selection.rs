//! Searches and cancels a selection at all proxies. Each request is one step, and the caller
//! repeats it with the cursor.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::extract::{ApiCall, bounded, parse_after};
use super::overrides::unknown_topic;
use super::range_cancel::finish_with_copies;
use super::selection_cursor::GroupCursor;
use super::selection_parser::parse_selection;
use super::{AdminServices, Api, Reply};
use crate::api::journal::JournalScope;
use crate::api::problem::Problem;
use crate::api::selection::{
    CancelSelectionQuery, ScanProgress, SearchQuery, SelectionCancelled, SelectionFound,
    SelectionQuery, SeriesFilter, WithSelection,
};
use crate::api::{Merge, Merged};
use crate::domain::actor::Actor;
use crate::peers::{Extent, Responses};
use crate::store::{LossReport, Place};
use crate::timers::{MAX_MESSAGES, PreviewPin, Progress, SearchMatches, Selection, TimerError};
use crate::util::background::run_in_background;

const DEFAULT_LIMIT: usize = 100;
const UNFINISHED: &str = "a proxy has not finished its part; start again";

type Cursor = GroupCursor<Progress>;
type Token = GroupCursor<PreviewPin>;

/// One step of a search, as every proxy runs it.
struct SearchRequest<'a> {
    api: &'a AdminServices,
    given: &'a SelectionQuery,
    selection: Selection,
    cursor: Cursor,
    after: Option<Place>,
    limit: usize,
    is_preview: bool,
    /// The counters have the result.
    is_topic_count: bool,
}

pub(crate) async fn search(State(api): Api, mut call: ApiCall) -> Result<Response, Problem> {
    let (mut given, query) = call.selection_and::<SearchQuery>()?;
    let is_preview = query.preview == Some(true);
    if is_preview {
        given = for_cancel(given)?;
    }
    let cursor = match &query.cursor {
        Some(text) => parse_cursor(text, &given)?,
        None => Cursor::new(api.timers.now_ms()),
    };
    let search = SearchRequest {
        api: &api,
        given: &given,
        selection: parse_selection(&given, cursor.now_ms)?,
        cursor,
        after: parse_after(query.after.as_deref())?,
        limit: bounded("limit", query.limit.unwrap_or(DEFAULT_LIMIT), 0..=MAX_MESSAGES)?,
        is_preview,
        is_topic_count: call.extent() == Extent::Overview,
    };
    let rest = SearchQuery { cursor: Some(search.cursor.encode(&given)), ..query };
    call.request = call.request.query(&WithSelection { selection: given.clone(), rest });
    let mut step = if call.is_forwarded() {
        Merged::complete(search.run_here().await?)
    } else {
        let attempt = |call| search.run_on_all(call);
        call.across_handover(&api, |it| !it.is_partial(), attempt).await?
    };
    step.problems.extend(step.body.lost.iter().cloned());
    let limit = search.limit;
    // Encoding thousands of messages would block the threads that relay traffic.
    let respond = move || {
        step.body.keep_earliest(limit);
        Json(step).into_response()
    };
    run_in_background(respond).await.map_err(Problem::internal)
}

impl SearchRequest<'_> {
    async fn run_on_all(&self, mut call: ApiCall) -> Result<Merged<SelectionFound>, Problem> {
        let all = call.peers.gather(&call.request, self.run_here()).await;
        let (mut step, cursor, progress) =
            combine(all, self.cursor.clone(), self.given, |it| &it.progress)?;
        let body = &mut step.body;
        body.matched = sum(&cursor, |it| it.matched);
        body.series = sum(&cursor, |it| it.series);
        body.progress = progress;
        if body.progress.cursor.is_some() {
            return Ok(step);
        }
        if self.is_preview && body.matched > 0 {
            let pins = cursor.parts.iter().filter(|(_, part)| part.is_finished());
            let parts = pins.filter_map(|(store, part)| Some((store.clone(), part.pin?))).collect();
            body.confirm = Some(Token { now_ms: cursor.now_ms, parts }.encode(self.given));
        }
        if body.matched == 0
            && let Some(topic) = &self.given.topic
        {
            body.warning = unknown_topic(self.api, &call, topic).await;
        }
        Ok(step)
    }

    async fn run_here(&self) -> Result<SelectionFound, Problem> {
        let Self { api, selection, .. } = self;
        let timers = &api.timers;
        let mut progress = match self.cursor.parts.get(&api.peers.store) {
            Some(progress) => *progress,
            None if self.is_topic_count => timers.count_topic(selection.filter.topic.as_deref())?,
            None if self.is_preview => timers.begin_preview(selection, &journal_scope(api))?,
            None => timers.begin_search()?,
        };
        let SearchMatches { found, series_names, losses } =
            timers.search_step(selection, &mut progress, self.after, self.limit).await?;
        let mut lost = LossReport::default();
        lost.extend(losses);
        Ok(SelectionFound {
            messages: api.status.describe_page(found, Vec::new(), None).await?,
            series_names,
            progress: own_progress(api, &self.cursor, progress, self.given),
            lost: lost.lines(),
            ..SelectionFound::default()
        })
    }
}

pub(crate) async fn cancel(State(api): Api, mut call: ApiCall) -> Reply<SelectionCancelled> {
    let (given, query) = call.selection_and::<CancelSelectionQuery>()?;
    let given = for_cancel(given)?;
    let Some(token) = Token::decode(&query.confirm, &given) else {
        return Err(Problem::of("confirm", "must be the token of a preview of the same selection"));
    };
    let mut cursor = Cursor::new(token.now_ms);
    if let Some(text) = &query.cursor {
        cursor = parse_cursor(text, &given)?;
    }
    let selection = parse_selection(&given, token.now_ms)?;
    let actor = call.actor.clone();
    let has_backup = query.no_backup != Some(true);
    let local =
        Box::pin(cancel_here(&api, &given, &selection, &token, &cursor, has_backup, &actor));
    if call.is_forwarded() {
        return Ok(Json(Merged::complete(local.await?)));
    }
    let all = call.peers.gather(&call.request, local).await;
    let (step, cursor, progress) = combine(all, cursor.clone(), &given, |it| &it.progress)?;
    let mut changed =
        Merged { body: step.body.changed, unanswered: step.unanswered, problems: step.problems };
    let has_all_parts = token.parts.keys().all(|store| cursor.parts.contains_key(store));
    if progress.cursor.is_none() && !has_all_parts && !changed.is_partial() {
        changed.problems.push(TimerError::OutdatedPreview.to_string());
    }
    let Json(Merged { body: changed, unanswered, problems }) =
        Box::pin(finish_with_copies(&api, changed, call)).await?;
    Ok(Json(Merged { body: SelectionCancelled { changed, progress }, unanswered, problems }))
}

async fn cancel_here(
    api: &AdminServices,
    given: &SelectionQuery,
    selection: &Selection,
    token: &Token,
    cursor: &Cursor,
    has_backup: bool,
    actor: &Actor,
) -> Result<SelectionCancelled, Problem> {
    let pin = *token.parts.get(&api.peers.store).ok_or(TimerError::OutdatedPreview)?;
    let mut progress = match cursor.parts.get(&api.peers.store) {
        Some(progress) if progress.is_cancel && progress.pin == Some(pin) => *progress,
        Some(_) => return Err(Problem::of("cursor", "is not from a cancel with this token")),
        None => api.timers.begin_cancel(pin),
    };
    let changed = api
        .timers
        .cancel_selection_step(selection, &mut progress, &journal_scope(api), has_backup, actor)
        .await?;
    Ok(SelectionCancelled { changed, progress: own_progress(api, cursor, progress, given) })
}

/// A cancel never concerns all topics, and ends a series only on request.
fn for_cancel(given: SelectionQuery) -> Result<SelectionQuery, Problem> {
    if given.topic.is_none() {
        return Err(Problem::of("topic", "is required to cancel a selection"));
    }
    Ok(SelectionQuery { series: given.series.or(Some(SeriesFilter::Exclude)), ..given })
}

fn parse_cursor(text: &str, given: &SelectionQuery) -> Result<Cursor, Problem> {
    let cause = "must be the cursor of the previous step, with the same selection";
    Cursor::decode(text, given).ok_or_else(|| Problem::of("cursor", cause))
}

fn journal_scope(api: &AdminServices) -> JournalScope {
    api.peers.journal_scope().unwrap_or_default()
}

/// What a proxy tells the one that combines the responses: a cursor with only its own part.
fn own_progress(
    api: &AdminServices,
    cursor: &Cursor,
    progress: Progress,
    given: &SelectionQuery,
) -> ScanProgress {
    let own = Cursor { now_ms: cursor.now_ms, parts: [(api.peers.store.clone(), progress)].into() };
    ScanProgress { cursor: Some(own.encode(given)), ..ScanProgress::default() }
}

fn sum(cursor: &Cursor, count: fn(&Progress) -> u64) -> u64 {
    cursor.parts.values().map(count).fold(0, u64::saturating_add)
}

/// Merges the responses, and adds their parts to `cursor`. The steps go on while a proxy that has
/// responded is not finished. Any other proxy keeps its part, and continues if it returns by then.
fn combine<T: Merge>(
    mut all: Responses<T>,
    mut cursor: Cursor,
    given: &SelectionQuery,
    progress_of: fn(&T) -> &ScanProgress,
) -> Result<(Merged<T>, Cursor, ScanProgress), Problem> {
    let mut has_next_step = false;
    for (proxy, body) in &all.bodies {
        let text = progress_of(body).cursor.as_deref().unwrap_or_default();
        let Some(own) = Cursor::decode(text, given) else {
            all.errors.push((proxy.clone(), Problem::unavailable("its cursor is unreadable")));
            continue;
        };
        has_next_step |= own.parts.values().any(|part| !part.is_finished());
        cursor.parts.extend(own.parts);
    }
    let mut merged = all.merge()?;
    if !has_next_step && !merged.is_partial() && !cursor.parts.values().all(Progress::is_finished) {
        merged.problems.push(UNFINISHED.to_owned());
    }
    let progress = ScanProgress {
        scanned: sum(&cursor, |it| it.scanned),
        total: sum(&cursor, |it| it.total),
        cursor: has_next_step.then(|| cursor.encode(given)),
    };
    Ok((merged, cursor, progress))
}
