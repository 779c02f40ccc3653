//! Searches for a part of a key or name, in steps. The cursor has the ids of the matches, so each step
//! reports all of them, in their present state.

use std::sync::Arc;

use axum::extract::State;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::read_json;
use crate::admin::handlers::extract::ApiCall;
use crate::admin::handlers::selection_parser::parse_selection;
use crate::admin::handlers::{AdminServices, consumption, messages, selection};
use crate::api::client::Request;
use crate::api::messages::{ListQuery, Message, Messages, StateFilter};
use crate::api::problem::Problem;
use crate::api::search::{Conclusion, FindProgress, FindQuery, FindResult, Searched};
use crate::api::selection::{SearchQuery, SelectionFound, SelectionQuery, WithSelection};
use crate::api::{Merged, path};
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::peers::Extent;
use crate::util::base64_json;

const MAX_MATCHES: usize = 20;
/// Limits what the cursor keeps of each kind of problem.
const MAX_PROBLEMS: usize = 8;
/// The first step in the history covers this time.
const FIRST_PERIOD_MS: i64 = 3_600_000;
/// A list reads the history from its newest file on, so the periods must grow quickly.
const PERIOD_GROWTH: i64 = 8;

/// The state between two steps.
#[derive(Serialize, Deserialize)]
pub(super) struct PartSearch {
    began_ms: EpochMs,
    stage: Stage,
    /// What the first step has found out.
    conclusion: Conclusion,
    ids: Vec<String>,
    /// What the steps have left out, and the first step's warning. It has no messages.
    notes: Merged<Messages>,
}

/// A message that completes meanwhile moves from the first stage to the second, and is not missed.
#[derive(Serialize, Deserialize)]
enum Stage {
    /// With the cursor of the selection.
    Held(Option<String>),
    /// The history has been searched back to this age.
    History(i64),
    Finished,
}

/// The route of a selection is closed to applications, which must not list messages.
pub(super) fn is_possible(call: &ApiCall, query: &FindQuery) -> bool {
    query.exact != Some(true)
        && call.check_is_not_application("list messages").is_ok()
        && parse_selection(&selection_of(query), &call.scope, 0).is_ok()
}

fn selection_of(query: &FindQuery) -> SelectionQuery {
    let FindQuery { text, topic, tag, .. } = query.clone();
    SelectionQuery { topic, tag, contains: Some(text), ..SelectionQuery::default() }
}

impl PartSearch {
    pub(super) fn begin(api: &AdminServices, first: &Merged<FindResult>) -> Self {
        let mut notes = Merged::complete(Messages::default());
        notes.body.warning = notes.add_missing(first.clone()).found.warning;
        Self {
            began_ms: api.timers.now_ms(),
            stage: Stage::Held(None),
            conclusion: first.body.conclusion.clone(),
            ids: Vec::new(),
            notes,
        }
    }

    pub(super) fn decode(cursor: &str) -> Result<Self, Problem> {
        base64_json::decode::<Self>(cursor)
            .filter(|it| it.ids.len() <= MAX_MATCHES)
            .ok_or_else(|| Problem::of("cursor", "must be the cursor of the previous step"))
    }

    pub(super) fn progress(&self, percent: u64) -> FindProgress {
        FindProgress {
            in_history: matches!(self.stage, Stage::History(_)),
            percent,
            cursor: base64_json::encode(self),
        }
    }

    pub(super) async fn step(
        mut self,
        api: &Arc<AdminServices>,
        call: &ApiCall,
        query: &FindQuery,
    ) -> Result<Merged<FindResult>, Problem> {
        call.check_is_not_application("search for parts of keys and names")?;
        // Otherwise each step would wait for a silent peer again.
        let mut call = call.clone();
        call.peers.skip_suspects();
        let selection = selection_of(query);
        let percent = match std::mem::replace(&mut self.stage, Stage::Finished) {
            Stage::Held(cursor) => self.search_held(api, &call, selection, cursor).await?,
            Stage::History(age_ms) => self.search_history(api, &call, selection, age_ms).await?,
            Stage::Finished => 100,
        };
        let messages = self.describe_matches(api, &call).await;
        self.notes.unanswered.truncate(MAX_PROBLEMS);
        self.notes.problems.truncate(MAX_PROBLEMS);
        let is_finished = matches!(self.stage, Stage::Finished);
        let has_ended = is_finished || self.notes.body.more;
        let progress = (!has_ended).then(|| self.progress(percent));
        let mut result = Merged::complete(FindResult { progress, ..FindResult::default() });
        result.body.found = Messages { messages, ..result.add_missing(self.notes) };
        result.body.conclusion = self.conclusion;
        if is_finished && !result.is_partial() {
            result.body.conclusion.searched = Searched::Parts;
        }
        Ok(result)
    }

    /// Returns the progress of the next stage, in percent.
    async fn search_held(
        &mut self,
        api: &Arc<AdminServices>,
        call: &ApiCall,
        selection: SelectionQuery,
        cursor: Option<String>,
    ) -> Result<u64, Problem> {
        let rest = SearchQuery { limit: Some(MAX_MATCHES + 1), cursor, ..SearchQuery::default() };
        let request = Request::get(path::SELECTION).query(&WithSelection { selection, rest });
        let call = call.nested(request, Extent::AllMessages)?;
        let response = Box::pin(selection::search(State(Arc::clone(api)), call)).await?;
        let step: Merged<SelectionFound> = read_json(response).await?;
        let SelectionFound { messages, progress, lost, .. } = self.notes.add_missing(step);
        self.add(Messages { messages, lost, ..Messages::default() });
        if progress.cursor.is_none() {
            self.stage = Stage::History(0);
            return Ok(0);
        }
        self.stage = Stage::Held(progress.cursor);
        Ok(percent_of(progress.scanned, progress.total))
    }

    /// The last period has no start, because a peer may keep a longer history.
    async fn search_history(
        &mut self,
        api: &Arc<AdminServices>,
        call: &ApiCall,
        mut selection: SelectionQuery,
        age_ms: i64,
    ) -> Result<u64, Problem> {
        let history_ms = api.timers.history_ms();
        let next_age_ms = age_ms.saturating_mul(PERIOD_GROWTH).max(FIRST_PERIOD_MS);
        let is_last = next_age_ms >= history_ms / 2;
        selection.to = (age_ms > 0).then(|| stamp(self.began_ms.saturating_sub(age_ms)));
        selection.from = (!is_last).then(|| stamp(self.began_ms.saturating_sub(next_age_ms)));
        // Replaced and expired messages are among the cancelled ones.
        for state in [StateFilter::Cancelled, StateFilter::Delivered] {
            let rest = ListQuery { state: Some(state), limit: Some(MAX_MATCHES + 1), after: None };
            let query = WithSelection { selection: selection.clone(), rest };
            let call = call.nested(Request::get(path::TIMERS).query(&query), Extent::Overview)?;
            let response = Box::pin(messages::list(State(Arc::clone(api)), call)).await?;
            let page: Merged<Messages> = read_json(response).await?;
            let page = self.notes.add_missing(page);
            self.add(page);
        }
        self.stage = if is_last { Stage::Finished } else { Stage::History(next_age_ms) };
        Ok(percent_of(next_age_ms.unsigned_abs(), history_ms.unsigned_abs()))
    }

    fn add(&mut self, page: Messages) {
        for message in page.messages {
            if !self.ids.contains(&message.id) {
                self.ids.push(message.id);
            }
        }
        let notes = &mut self.notes.body;
        notes.more |= self.ids.len() > MAX_MATCHES;
        self.ids.truncate(MAX_MATCHES);
        notes.lost.extend(page.lost);
        notes.lost.sort_unstable();
        notes.lost.dedup();
        notes.lost.truncate(MAX_PROBLEMS);
        // A topic that has a match is not mistyped.
        notes.warning = notes.warning.take().filter(|_| self.ids.is_empty());
    }

    async fn describe_matches(&mut self, api: &AdminServices, call: &ApiCall) -> Vec<Message> {
        let mut lookups = Vec::new();
        for id in &self.ids {
            lookups.push(consumption::look_up(api, call, id));
        }
        let lookups = join_all(lookups).await;
        let mut messages = Vec::new();
        for (id, lookup) in self.ids.iter().zip(lookups) {
            let lookup = lookup.unwrap_or_else(|problem| {
                let problems = vec![format!("message {id}: {problem}")];
                Merged { problems, ..Merged::complete(Messages::default()) }
            });
            let found = self.notes.add_missing(lookup);
            messages.extend(found.messages.into_iter().filter(|it| it.id == *id));
        }
        messages
    }
}

fn percent_of(part: u64, whole: u64) -> u64 {
    (part.saturating_mul(100) / whole.max(1)).min(100)
}
