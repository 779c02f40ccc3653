//! Exports the messages of all proxies. Each page joins one page of every proxy's own export.
//!
//! A message that changes owners could be in no proxy's part. So the export first notes what each
//! proxy owns, and ends if that changes before the proxy's part does.

mod cursor;
mod part;

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use tokio::time::sleep;

use self::cursor::{Cursor, Part};
use self::part::{PartRequest, PartResponse};
use super::extract::{ApiCall, invalid_cursor};
use super::selection_cursor::{Subject, decode_for, encode_for};
use super::selection_parser::{parse_selection, with_absolute_times};
use super::transfer::{Page, page_size};
use super::{AdminServices, Api};
use crate::api::header;
use crate::api::journal::LoadState;
use crate::api::problem::Problem;
use crate::api::selection::SelectionQuery;
use crate::api::transfer::ExportQuery;
use crate::config::topic_scope::TopicScope;
use crate::peers::{FanOut, LOCAL, Missing, Responses};
use crate::util::deadline::Deadline;

const WAIT_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn export(State(api): Api, call: ApiCall) -> Result<Response, Problem> {
    let (given, ExportQuery { after, limit }) = call.selection_and::<ExportQuery>()?;
    let subject = Subject::of(given);
    let mut cursor = match after {
        Some(text) => decode_for(&text, &subject).ok_or_else(invalid_cursor)?,
        None => Cursor::new(api.timers.now_ms()),
    };
    let selection = parse_selection(&subject.selection, &call.scope, cursor.now_ms)?;
    let selection = with_absolute_times(&subject.selection, &selection);
    let (peers, topics) = (call.peers.clone(), call.scope.clone());
    let mut export = GroupExport { api: &api, peers, topics, selection, limit: page_size(limit)? };
    let page = if cursor.has_begun() {
        export.read_page(&mut cursor).await?
    } else if let Some(page) = export.try_begin(&mut cursor).await? {
        page
    } else {
        sleep(WAIT_INTERVAL).await;
        let page = Page { next: Some(encode_for(&cursor, &subject)), ..Page::default() };
        return Ok(([(header::WAITING, "true")], page).into_response());
    };
    let next = (!cursor.is_complete()).then(|| encode_for(&cursor, &subject));
    let page = Page { next, ..page };
    let warning = page.warning(&api, &call, subject.selection.topic.as_deref()).await;
    Ok((warning, page).into_response())
}

struct GroupExport<'a> {
    api: &'a AdminServices,
    peers: FanOut,
    topics: TopicScope,
    /// With absolute times.
    selection: SelectionQuery,
    limit: usize,
}

impl GroupExport<'_> {
    /// Finds the proxies, and returns the first page. `None` if the export must wait for messages
    /// that are changing owners.
    async fn try_begin(&mut self, cursor: &mut Cursor) -> Result<Option<Page>, Problem> {
        let all = self.ask(&BTreeMap::new()).await;
        let load = all.bodies.iter().filter_map(|(_, it)| it.scope.as_ref()?.load).max();
        let mut begun = begin(cursor, all)?;
        let may_settle = load.is_some()
            || (begun.has_losses() && self.peers.may_repeat(WAIT_INTERVAL, Deadline::NONE));
        if may_settle && cursor.count_wait(load == Some(LoadState::Running)) {
            return Ok(None);
        }
        match self.read_page(&mut begun).await {
            Err(problem) if problem.status() == StatusCode::GONE && cursor.count_wait(false) => {
                Ok(None)
            }
            page => {
                *cursor = begun;
                page.map(Some)
            }
        }
    }

    /// Reads a page of each unfinished part, and advances the cursor. Does not set [`Page::next`].
    async fn read_page(&mut self, cursor: &mut Cursor) -> Result<Page, Problem> {
        if cursor.parts.is_empty() {
            return Err(Problem::internal(cursor.describe_losses()));
        }
        let limit = Some(self.limit.div_ceil(cursor.parts.len()));
        let (mut requests, mut asked) = (BTreeMap::new(), Vec::new());
        for (store, part) in std::mem::take(&mut cursor.parts) {
            let proxy = self.name_of(&store).ok_or_else(ownership_changed)?;
            let rest = ExportQuery { after: part.after, limit };
            requests.insert(proxy.clone(), PartRequest::page(self.selection.clone(), rest));
            asked.push((store, proxy, part.ownership));
        }
        let mut responses = BTreeMap::from_iter(self.ask(&requests).await.bodies);
        let (mut lines, mut is_partial) = (Vec::new(), false);
        for (store, proxy, ownership) in asked {
            let response = responses.remove(&proxy).ok_or_else(|| {
                Problem::unavailable(format!(
                    "no response from {proxy}; if it has stopped, export again"
                ))
            })?;
            cursor.add_losses(response.unrecovered());
            let page = match response.page {
                Ok(page) if response.store == store && response.ownership == ownership => page,
                Ok(_) => return Err(ownership_changed()),
                // The end of a part that has left something out.
                Err(problem) if problem.status() == StatusCode::INTERNAL_SERVER_ERROR => {
                    cursor.add_losses([from_proxy(&proxy, problem).detail]);
                    continue;
                }
                Err(problem) => return Err(from_proxy(&proxy, problem)),
            };
            lines.extend_from_slice(&page.lines);
            is_partial |= page.is_partial;
            if page.next.is_some() {
                cursor.parts.insert(store, Part { after: page.next, ownership });
            }
        }
        let is_partial = is_partial || cursor.has_losses();
        Ok(Page { lines: lines.into(), next: None, is_partial })
    }

    /// How [`Responses`] names the proxy with this store id. `None` if it has left the group.
    fn name_of(&self, store: &str) -> Option<String> {
        if store == self.api.peers.store {
            return Some(LOCAL.to_owned());
        }
        self.api.peers.address_of(store).map(|address| address.to_string())
    }

    /// `requests` is by the name of the proxy. Any other proxy only says what it owns.
    async fn ask(&mut self, requests: &BTreeMap<String, PartRequest>) -> Responses<PartResponse> {
        let request_for =
            |proxy: &str| requests.get(proxy).cloned().unwrap_or_else(PartRequest::empty);
        let (api, topics, scope) = (self.api, &self.topics, self.peers.own_scope());
        let local = async { Ok(request_for(LOCAL).run_here(api, topics, scope).await) };
        let forwarded = |address: &str| request_for(address).to_request();
        self.peers.gather_parsed(forwarded, local, |it| Ok(PartResponse::of_peer(it))).await
    }
}

/// The cursor with a part for each proxy that can export, and with the reasons for the others.
/// Fails if there is no such proxy.
fn begin(waiting: &Cursor, all: Responses<PartResponse>) -> Result<Cursor, Problem> {
    let mut cursor = Cursor::new(waiting.now_ms);
    let mut problems = all.errors;
    let scopes = Vec::from_iter(all.bodies.iter().filter_map(|(_, it)| it.scope.clone()));
    for (proxy, response) in all.bodies {
        if response.is_replaced(&scopes) {
            continue;
        }
        cursor.add_losses(response.unrecovered());
        match response.page {
            Ok(_) => {
                let part = Part { after: None, ownership: response.ownership };
                cursor.parts.insert(response.store, part);
            }
            Err(problem) => problems.push((proxy, problem)),
        }
    }
    let mut problems = problems.into_iter().map(|(proxy, problem)| from_proxy(&proxy, problem));
    if cursor.parts.is_empty() {
        return Err(problems.next().unwrap_or_else(ownership_changed));
    }
    cursor.add_losses(problems.map(|it| it.detail));
    if !all.unanswered.is_empty() {
        cursor.add_losses([format!(
            "no response from {}, whose messages are missing; export again when `status` has no \
             unanswered proxy",
            Missing::labels(&all.unanswered).join(", ")
        )]);
    }
    Ok(cursor)
}

fn from_proxy(proxy: &str, mut problem: Problem) -> Problem {
    if proxy != LOCAL {
        problem.detail = format!("{proxy}: {problem}");
    }
    problem
}

fn ownership_changed() -> Problem {
    let detail = "the export cannot continue, because a proxy has restarted or messages have moved \
                  between proxies; start it again";
    Problem::new(StatusCode::GONE, detail)
}
