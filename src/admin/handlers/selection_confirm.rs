//! Cancels or reschedules a previewed selection. Each request is one step, and a cursor has the
//! progress of every proxy.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use futures_util::future::BoxFuture;
use hyper::Method;

use super::confirm_step::{self, Combined, Previewed, Protocol};
use super::extract::{ApiCall, bounded, parse_body};
use super::selection_cursor::{Cursor, Subject, Token, combine, own_progress};
use super::selection_parser::{for_change, parse_offset, parse_subject};
use super::{AdminServices, Api, Reply};
use crate::api::changes::{BulkResults, Changed, MessageResult, Outcome, Results};
use crate::api::client::Request;
use crate::api::copies::ChangeCopies;
use crate::api::path;
use crate::api::problem::Problem;
use crate::api::selection::{
    CancelSelectionQuery, RescheduleSelectionQuery, SelectionChanged, WithSelection,
};
use crate::api::undo::backup_id;
use crate::coordinator::ChangeResponse;
use crate::peers::{Extent, Responses};
use crate::timers::{Action, Confirm, MAX_MESSAGES, Shift, TimerError};

/// The token and the cursor in a request.
struct SelectionRequest {
    /// This proxy's store id.
    store: String,
    subject: Subject,
    token: Token,
    cursor: Cursor,
}

impl SelectionRequest {
    fn parse(
        api: &AdminServices,
        subject: &Subject,
        token: &str,
        cursor: Option<&str>,
    ) -> Result<Self, Problem> {
        let (token, subject) = Token::parse("confirm", token, subject)?;
        let cursor = match cursor {
            Some(text) => Cursor::parse(text, &subject)?,
            None => Cursor::new(token.now_ms),
        };
        Ok(Self { store: api.peers.store.clone(), subject, token, cursor })
    }

    /// `None` if the token has no part for this proxy.
    fn previewed(&self, call: &ApiCall) -> Result<Option<Previewed>, Problem> {
        let mut selection = parse_subject(&self.subject, &call.scope, self.token.now_ms)?;
        if self.subject.is_resumed
            && let Some(last_ms) = self.token.sent_until_ms()
        {
            selection.criteria.exclude_sent_after(last_ms);
        }
        let pin = self.token.parts.get(&self.store).copied();
        Ok(pin.map(|pin| Previewed { selection, pin, extent: Extent::AllMessages }))
    }
}

struct ShiftRequest {
    request: SelectionRequest,
    previewed: Previewed,
    action: Action,
    /// Moves the copies at a peer.
    for_copies: Request,
}

impl ShiftRequest {
    fn parse(api: &AdminServices, call: &ApiCall) -> Result<Self, Problem> {
        let (selection, rest) = call.selection_and::<RescheduleSelectionQuery>()?;
        let by = Some(rest.by.clone());
        let subject = Subject { by, ..Subject::of(for_change(selection.clone())?) };
        let request =
            SelectionRequest::parse(api, &subject, &rest.confirm, rest.cursor.as_deref())?;
        let previewed = request.previewed(call)?.ok_or(TimerError::OutdatedShift)?;
        let action = Action::Shift(Shift {
            by_ms: parse_offset(&rest.by)?,
            before: previewed.pin.log_end(),
            previewed_ms: request.token.now_ms,
            is_resumed: request.subject.is_resumed,
        });
        let rest = RescheduleSelectionQuery { cursor: None, ..rest };
        let for_copies =
            Request::new(Method::PATCH, path::COPIES).query(&WithSelection { selection, rest });
        Ok(Self { request, previewed, action, for_copies })
    }
}

pub(crate) async fn cancel(State(api): Api, call: ApiCall) -> Reply<SelectionChanged> {
    let (selection, query) = call.selection_and::<CancelSelectionQuery>()?;
    let no_backup = query.no_backup == Some(true);
    let subject = Subject { no_backup, ..Subject::of(for_change(selection)?) };
    let request = SelectionRequest::parse(&api, &subject, &query.confirm, query.cursor.as_deref())?;
    let previewed = request.previewed(&call)?;
    let backup_id = backup_id(&query.confirm, query.no_backup);
    confirm_step::cancel(&api, &call, &request, previewed.as_ref(), backup_id).await
}

pub(crate) async fn reschedule(State(api): Api, call: ApiCall) -> Reply<SelectionChanged> {
    let ShiftRequest { request, previewed, action, for_copies } = ShiftRequest::parse(&api, &call)?;
    let confirm = previewed.confirm(&api, &call, action);
    confirm_step::shift(&call, &request, &confirm, &for_copies).await
}

/// Moves the copies for a step that another proxy coordinates.
pub(crate) async fn reschedule_copies(
    State(api): Api,
    call: ApiCall,
    body: Bytes,
) -> Result<Json<BulkResults>, Problem> {
    call.check_is_from_peer()?;
    let ShiftRequest { previewed, action, .. } = ShiftRequest::parse(&api, &call)?;
    let ChangeCopies { of, .. } = parse_body(&body, r#"{"of": []}"#)?;
    bounded("of", of.len(), 0..=MAX_MESSAGES)?;
    of.iter().try_for_each(|send| call.check_topic(&send.topic))?;
    let confirm = previewed.confirm(&api, &call, action);
    let results = confirm.change_copies(&of).await?;
    Ok(Json(results))
}

impl ChangeResponse for SelectionChanged {
    fn results(&mut self) -> impl Iterator<Item = &mut Results> {
        std::iter::once(&mut self.changed.results)
    }
}

impl Protocol for SelectionRequest {
    type Response = SelectionChanged;

    fn run<'a>(
        &'a self,
        confirm: Option<&'a Confirm<'a>>,
    ) -> BoxFuture<'a, Result<SelectionChanged, Problem>> {
        Box::pin(async move {
            let Self { store, subject, cursor, .. } = self;
            let confirm = confirm.ok_or(TimerError::OutdatedPreview)?;
            let mut progress = match cursor.parts.get(store) {
                Some(progress) => confirm.resume(*progress).ok_or_else(|| {
                    Problem::of("cursor", "is not from an earlier step with this token")
                })?,
                None => confirm.start(),
            };
            let changed = confirm.step(&mut progress).await?;
            Ok(SelectionChanged {
                changed,
                progress: own_progress(store, cursor, progress, subject),
            })
        })
    }

    fn combine(
        &self,
        all: Responses<SelectionChanged>,
    ) -> Result<Combined<SelectionChanged>, Problem> {
        let Self { subject, token, cursor: earlier, .. } = self;
        let (mut merged, cursor, progress) =
            combine(all, earlier.clone(), subject, |it| &it.progress)?;
        let mut has_unused_part = false;
        if progress.cursor.is_none() {
            has_unused_part = token.parts.keys().any(|store| !cursor.parts.contains_key(store));
            merged.body.changed.results.messages.extend(unreported(token, &cursor));
        }
        merged.body.progress = progress;
        Ok(Combined { merged, has_unused_part })
    }

    fn changed(response: &mut SelectionChanged) -> &mut Changed {
        &mut response.changed
    }
}

/// A proxy of 0.6.0 does not report the messages that have completed since the preview. It also
/// drops the count from its pin.
fn unreported(token: &Token, cursor: &Cursor) -> Option<MessageResult> {
    let mut count = 0_u64;
    for (store, part) in &cursor.parts {
        if part.is_finished() && part.pin.is_some_and(|it| it.matched == 0) {
            let previewed = token.parts.get(store).map_or(0, |it| it.matched);
            count = count.saturating_add(previewed.saturating_sub(part.matched));
        }
    }
    let why = format!("previewed messages that were delivered or cancelled since: {count}");
    let result = MessageResult::undecided(why);
    (count > 0).then_some(MessageResult { outcome: Outcome::MaybeDelivered, ..result })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn counts_the_messages_that_a_part_has_left_unreported() {
        let (counted, uncounted) =
            (json!({"l": 1, "e": 2, "o": 3, "n": 9}), json!({"l": 1, "e": 2, "o": 3}));
        let pins = serde_json::from_value(json!({"a": counted})).unwrap();
        let token = Token { now_ms: 0, parts: pins };
        let why = |pin: &Value, matched: u64| {
            let part = json!({"stage": "Finished", "pin": pin, "is_cancel": true,
                "matched": matched, "series": 0, "scanned": 0, "total": 0});
            let parts = serde_json::from_value(json!({"a": part})).unwrap();
            unreported(&token, &Cursor { now_ms: 0, parts })?.why
        };
        assert!(why(&uncounted, 5).unwrap().ends_with(": 4"));
        assert_eq!((why(&uncounted, 9), why(&counted, 5)), (None, None));
    }
}
