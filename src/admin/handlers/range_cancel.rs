//! Cancels a topic's messages by due time: a selection that each proxy previews, and then confirms,
//! in one request. The token is a list with one entry for each proxy that has a match.

use axum::Json;
use axum::extract::State;
use futures_util::future::BoxFuture;

use super::changes::change_by_key;
use super::confirm_step::{self, Combined, Previewed, Protocol};
use super::extract::ApiCall;
use super::overrides::unknown_topic;
use super::selection_cursor::{GroupCursor, Subject};
use super::selection_parser::parse_subject;
use super::{AdminServices, Api, Reply};
use crate::api::changes::{CancelRangeQuery, Changed};
use crate::api::problem::{Preview, Problem};
use crate::api::selection::SelectionQuery;
use crate::api::undo::backup_id;
use crate::clock::EpochMs;
use crate::coordinator::Coordinator;
use crate::peers::Responses;
use crate::store::{Lsn, Place, RequestId};
use crate::timers::{Confirm, Operation, PreviewPin, RangePreview, TimerError};

/// Added to a preview's token if a peer did not respond. It matches no proxy's own token.
const MISSING_TOKEN: &str = "0000000000000000";

/// One proxy's pin, and the place at which its messages end if it has more.
type RangeToken = GroupCursor<(PreviewPin, Option<(EpochMs, u64)>)>;

struct RangeRequest<'a> {
    api: &'a AdminServices,
    call: &'a ApiCall,
    id: RequestId,
    query: CancelRangeQuery,
    subject: Subject,
    /// `None` if the token has no entry for this proxy.
    own: Option<OwnEntry>,
}

/// This proxy's entry in a token.
struct OwnEntry {
    text: String,
    previewed: Previewed,
    end: Option<Place>,
}

/// A cancel by key or name has the same route.
pub(crate) async fn cancel(State(api): Api, mut call: ApiCall) -> Reply<Changed> {
    if !call.has_key_or_name() && (call.has_param("from") || call.has_param("to")) {
        call.check_is_not_application("cancel by due time")?;
        let id = call.identify();
        return Box::pin(cancel_range(&api, &call, id)).await;
    }
    let actor = call.actor.clone();
    change_by_key(&api, Operation::Cancel(&actor), call).await
}

async fn cancel_range(api: &AdminServices, call: &ApiCall, id: RequestId) -> Reply<Changed> {
    let query: CancelRangeQuery = call.query()?;
    let CancelRangeQuery { topic, from, to, no_backup, .. } = query.clone();
    let selection = SelectionQuery::of_range(Some(topic), from, to);
    let subject = Subject { no_backup: no_backup == Some(true), ..Subject::of(selection) };
    // Report a mistake once, and not for each proxy.
    parse_subject(&subject, &call.scope, api.timers.now_ms())?;
    let own = own_entry(api, call, &query, &subject)?;
    let range = RangeRequest { api, call, id, query, subject, own };
    if range.query.confirm.is_some() || call.is_forwarded() {
        let previewed = range.own.as_ref().map(|it| &it.previewed);
        let token = range.query.confirm.as_deref();
        let backup_id = token.and_then(|token| backup_id(token, no_backup));
        return confirm_step::cancel(api, call, &range, previewed, backup_id).await;
    }
    let mut peers = call.peers.clone();
    let all = Coordinator::new(&mut peers).read(&call.request, || range.preview_here()).await;
    let mut empty = or_preview(all)?.merge()?;
    empty.body.warning = unknown_topic(api, call, &range.query.topic).await;
    empty.body.complete = !empty.is_partial() && empty.body.is_decided();
    Ok(Json(empty))
}

fn own_entry(
    api: &AdminServices,
    call: &ApiCall,
    query: &CancelRangeQuery,
    subject: &Subject,
) -> Result<Option<OwnEntry>, Problem> {
    let own = query.tokens().find_map(|text| {
        let token = RangeToken::decode(text, subject)?;
        Some((text, token.now_ms, *token.parts.get(&api.peers.store)?))
    });
    let Some((text, now_ms, (pin, end))) = own else { return Ok(None) };
    let selection = parse_subject(subject, &call.scope, now_ms)?;
    Ok(Some(OwnEntry {
        text: text.to_owned(),
        previewed: Previewed { selection, pin, extent: call.extent() },
        end: end.map(|(due_ms, lsn)| (due_ms, Lsn(lsn))),
    }))
}

/// Fails with the combined preview, if any proxy has one.
fn or_preview(mut all: Responses<Changed>) -> Result<Responses<Changed>, Problem> {
    if !all.errors.iter().any(|(_, it)| it.is_preview()) {
        return Ok(all);
    }
    if !all.unanswered.is_empty() {
        let missing = Preview { confirm: MISSING_TOKEN.to_owned(), ..Preview::default() };
        all.errors.push((String::new(), missing.into()));
    }
    Err(all.into_problem())
}

impl RangeRequest<'_> {
    /// Fails with the preview, unless nothing matches.
    async fn preview_here(&self) -> Result<Changed, Problem> {
        let Self { api, subject, .. } = self;
        let now_ms = api.timers.now_ms();
        let selection = parse_subject(subject, &self.call.scope, now_ms)?;
        let handover_mark = api.handover_mark(self.call.extent());
        match api.timers.preview_range(self.id, &selection, handover_mark).await? {
            RangePreview::Empty(changed) => Ok(changed),
            RangePreview::Matches { preview, pin, end } => {
                let end = end.map(|(due_ms, lsn)| (due_ms, lsn.0));
                let parts = [(api.peers.store.clone(), (pin, end))].into();
                let confirm = RangeToken { now_ms, parts }.encode(subject);
                Err(Preview { confirm, ..preview }.into())
            }
        }
    }
}

impl Protocol for RangeRequest<'_> {
    type Response = Changed;

    /// Without an entry in the token, this proxy previews its messages.
    fn run<'a>(
        &'a self,
        confirm: Option<&'a Confirm<'a>>,
    ) -> BoxFuture<'a, Result<Changed, Problem>> {
        Box::pin(async move {
            let (Some(confirm), Some(own)) = (confirm, &self.own) else {
                return self.preview_here().await;
            };
            let changed = confirm.run_until(own.end).await?;
            Ok(Changed {
                more: Some(own.end.is_some()),
                confirmed: vec![own.text.clone()],
                ..changed
            })
        })
    }

    fn combine(&self, mut all: Responses<Changed>) -> Result<Combined<Changed>, Problem> {
        if all.bodies.iter().all(|(_, it)| it.confirmed.is_empty()) {
            let mut problem = match or_preview(all) {
                Ok(all) if all.errors.is_empty() => TimerError::OutdatedPreview.into(),
                Ok(all) => all.into_problem(),
                Err(problem) => problem,
            };
            if problem.is_preview() {
                problem.detail.insert_str(0, "the token has expired or is for another request; ");
            }
            return Err(problem);
        }
        // Ignore messages that have entered the range at other proxies since the preview.
        all.errors.retain(|(_, problem)| !problem.is_preview());
        let mut merged = all.merge()?;
        let is_used = |token: &str| merged.body.confirmed.iter().any(|used| used == token);
        let has_unused_part = !self.query.tokens().all(is_used);
        merged.body.more.take_if(|more| !*more);
        Ok(Combined { merged, has_unused_part })
    }

    fn changed(response: &mut Changed) -> &mut Changed {
        response
    }

    fn has_more(response: &Changed) -> bool {
        response.more.is_some()
    }
}
