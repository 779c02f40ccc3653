//! Searches, counts and previews a selection at all proxies. Each request is one step, and the
//! caller repeats it with the cursor.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::StatusCode;

use super::extract::{ApiCall, bounded, parse_after};
use super::overrides::unknown_topic;
use super::selection_cursor::{Cursor, Subject, Token, combine, own_progress, sum};
use super::selection_parser::{for_change, parse_offset, parse_subject};
use super::{AdminServices, Api};
use crate::api::Merged;
use crate::api::problem::Problem;
use crate::api::selection::{SearchQuery, SelectionFound, WithSelection};
use crate::api::undo::backup_id;
use crate::clock::EpochMs;
use crate::config::units::Millis;
use crate::coordinator::Coordinator;
use crate::peers::Extent;
use crate::store::{LossReport, Place, RequestId};
use crate::timers::{MAX_MESSAGES, Progress, SearchMatches, Selection, TimerError};
use crate::util::background::run_in_background;

const DEFAULT_LIMIT: usize = 100;

/// One step of a search, as every proxy runs it.
struct SearchRequest<'a> {
    api: &'a AdminServices,
    id: RequestId,
    subject: Subject,
    selection: Selection,
    cursor: Cursor,
    after: Option<Place>,
    limit: usize,
    is_preview: bool,
    /// Set in the preview of a reschedule.
    by_ms: Option<i64>,
    /// From the token that the preview resumes.
    sent_until_ms: Option<EpochMs>,
    /// The counters have the result.
    is_topic_count: bool,
}

pub(crate) async fn search(State(api): Api, mut call: ApiCall) -> Result<Response, Problem> {
    let (mut selection, query) = call.selection_and::<SearchQuery>()?;
    let is_preview = query.preview == Some(true);
    if is_preview {
        selection = for_change(selection)?;
    } else if query.by.is_some() {
        return Err(Problem::of("by", "requires preview=true"));
    }
    let no_backup = query.no_backup == Some(true);
    if no_backup && (!is_preview || query.by.is_some()) {
        return Err(Problem::of("noBackup", "is only for the preview of a cancel"));
    }
    let is_resumed = query.resume.is_some();
    if is_resumed && query.by.is_none() {
        return Err(Problem::of("resume", "requires `by`"));
    }
    let subject =
        Subject { selection: selection.clone(), by: query.by.clone(), no_backup, is_resumed };
    let resumed = match &query.resume {
        Some(text) => Some(Token::parse("resume", text, &subject)?.0),
        None => None,
    };
    let cursor = match (&query.cursor, &resumed) {
        (Some(text), _) => Cursor::parse(text, &subject)?,
        (None, Some(token)) => Cursor::new(token.now_ms),
        (None, None) => Cursor::new(api.timers.now_ms()),
    };
    let mut parsed = parse_subject(&subject, &call.scope, cursor.now_ms)?;
    let sent_until_ms = resumed.as_ref().and_then(Token::sent_until_ms);
    if let Some(last_ms) = sent_until_ms {
        parsed.criteria.exclude_sent_after(last_ms);
    }
    let search = SearchRequest {
        api: &api,
        id: call.identify(),
        selection: parsed,
        subject,
        cursor,
        after: parse_after(query.after.as_deref())?,
        limit: bounded("limit", query.limit.unwrap_or(DEFAULT_LIMIT), 0..=MAX_MESSAGES)?,
        is_preview,
        by_ms: query.by.as_deref().map(parse_offset).transpose()?,
        sent_until_ms,
        is_topic_count: call.extent() == Extent::Overview,
    };
    let rest = SearchQuery { cursor: Some(search.cursor.encode(&search.subject)), ..query };
    call.request = call.request.query(&WithSelection { selection, rest });
    if is_preview
        && !search.cursor.parts.contains_key(&api.peers.store)
        && let Some(journal) = &api.status.journal
    {
        // A preview needs every message. If the load takes too long, the scope says so.
        drop(journal.await_recovery().await);
    }
    let mut step = if call.is_forwarded() {
        Merged::complete(search.run_here().await?)
    } else {
        search.run_on_all(&mut call).await?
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
    async fn run_on_all(&self, call: &mut ApiCall) -> Result<Merged<SelectionFound>, Problem> {
        let all = Coordinator::new(&mut call.peers).read(&call.request, || self.run_here()).await;
        let is_refused = all.errors.iter().any(|(_, it)| it.status() == StatusCode::BAD_REQUEST);
        let (mut step, cursor, progress) =
            combine(all, self.cursor.clone(), &self.subject, |it| &it.progress)?;
        // A change must not begin if a proxy refuses it, nor a reschedule if it would miss messages.
        if (self.is_preview && is_refused) || (self.by_ms.is_some() && step.is_partial()) {
            let causes = [step.unanswered, step.problems].concat().join(", ");
            return Err(Problem::unavailable(format!("the preview is incomplete: {causes}")));
        }
        let body = &mut step.body;
        body.matched = sum(&cursor, |it| it.matched);
        body.series = sum(&cursor, |it| it.series);
        body.replacing = sum(&cursor, |it| it.replacing);
        body.progress = progress;
        if body.progress.cursor.is_some() {
            return Ok(step);
        }
        if self.is_preview && body.matched > 0 {
            let parts = cursor.parts.iter();
            let parts = parts.filter_map(|(store, it)| Some((store.clone(), it.final_pin()?)));
            let token = Token { now_ms: cursor.now_ms, parts: parts.collect() };
            let token = token.encode(&self.subject);
            if self.by_ms.is_none() {
                body.undo =
                    backup_id(&token, Some(self.subject.no_backup)).map(|id| id.to_string());
            }
            body.confirm = Some(token);
        }
        if body.matched == 0
            && let Some(topic) = &self.subject.selection.topic
        {
            body.warning = unknown_topic(self.api, call, topic).await;
        }
        Ok(step)
    }

    async fn run_here(&self) -> Result<SelectionFound, Problem> {
        let Self { api, selection, .. } = self;
        let timers = &api.timers;
        let mut progress = match self.cursor.parts.get(&api.peers.store) {
            Some(progress) => *progress,
            None if self.is_topic_count => timers.count_topics(&selection.filter.topics())?,
            None if self.is_preview => self.begin_preview().await?,
            None => timers.begin_search(selection)?,
        };
        let SearchMatches { found, series_names, losses } =
            timers.search_step(selection, &mut progress, self.after, self.limit).await?;
        // A queue may have left and come back between the steps, with new records.
        if self.cursor.parts.contains_key(&api.peers.store)
            && progress
                .pin
                .is_some_and(|pin| !timers.is_current(pin, api.handover_mark(Extent::AllMessages)))
        {
            return Err(Problem::from(match self.subject.is_resumed {
                true => TimerError::OutdatedShift,
                false => TimerError::OutdatedPreview,
            }));
        }
        let mut lost = LossReport::default();
        lost.extend(losses);
        Ok(SelectionFound {
            messages: api.status.describe_page(found, Vec::new(), None).await?,
            series_names,
            progress: own_progress(&api.peers.store, &self.cursor, progress, &self.subject),
            lost: lost.lines(),
            ..SelectionFound::default()
        })
    }

    async fn begin_preview(&self) -> Result<Progress, Problem> {
        let Self { api, selection, .. } = self;
        let mut progress =
            api.timers.begin_preview(self.id, selection, api.handover_mark(Extent::AllMessages))?;
        if self.by_ms.is_some()
            && let Some(pin) = &mut progress.pin
        {
            // The clock is read after the end of the log, so no previewed message is later.
            pin.sent_until_ms = self.sent_until_ms.or_else(|| Some(api.timers.now_ms()));
        }
        let Some(by_ms) = self.by_ms.filter(|ms| *ms > 0) else { return Ok(progress) };
        let max_ms = api.status.settings.policy.max_delay_ms;
        let latest_ms = api.timers.now_ms().saturating_add(max_ms).saturating_sub(by_ms);
        if api.timers.has_match_after(selection, latest_ms).await? {
            let max = Millis(max_ms.into());
            let cause = format!("would move a message beyond --max-delay, which allows {max}");
            return Err(Problem::of("by", cause));
        }
        Ok(progress)
    }
}
