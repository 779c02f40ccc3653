//! Handlers for export, import, evacuation and migration. Each concerns this proxy's messages only.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};

use super::extract::{ApiCall, bounded, invalid_cursor, outdated_caller, parse_after, parse_body};
use super::overrides::unknown_topic;
use super::selection_parser::parse_selection;
use super::{AdminServices, Api};
use crate::api::header;
use crate::api::problem::Problem;
use crate::api::selection::SelectionQuery;
use crate::api::transfer::{
    EvacuateQuery, Evacuated, ExportQuery, HandoffResolved, HandoffStatus, ImportCheck,
    ImportChecked, ImportQuery, MigrationReport, MigrationRequest, MigrationReserved, ResolveQuery,
};
use crate::config::is_address;
use crate::config::times::{parse_time, stamp};
use crate::config::topic_scope::TopicScope;
use crate::remoting::message_id;
use crate::shutdown::Stage;
use crate::store::TimerId;
use crate::timers::MAX_MESSAGES;
use crate::transfer::{
    self, EvacuationTarget, ExportCursor, ImportSource, PeerCheck, SendReport, TransferError,
};
use crate::util::line_reader::NON_ASCII_UTF16;
use crate::util::text_file;

pub(crate) const JSON_LINES: &str = "application/x-ndjson";
const DEFAULT_PAGE_SIZE: usize = 5_000;
/// The history records the address of a migration's target.
const MAX_ADDRESS_BYTES: usize = 200;

pub(super) fn page_size(limit: Option<usize>) -> Result<usize, Problem> {
    bounded("limit", limit.unwrap_or(DEFAULT_PAGE_SIZE), 1..=MAX_MESSAGES)
}

/// A page of an export.
#[derive(Default)]
pub(super) struct Page {
    pub(super) lines: Bytes,
    pub(super) next: Option<String>,
    pub(super) is_partial: bool,
}

impl Page {
    /// The header that reports an unknown topic, if this is the last page and it is empty.
    pub(super) async fn warning(
        &self,
        api: &AdminServices,
        call: &ApiCall,
        topic: Option<&str>,
    ) -> Option<[(&'static str, String); 1]> {
        let topic = topic.filter(|_| self.lines.is_empty() && self.next.is_none())?;
        let mut value = String::new();
        for character in unknown_topic(api, call, topic).await?.chars() {
            match character {
                ' '..='~' => value.push(character),
                _ => value.extend(character.escape_unicode()),
            }
        }
        Some([(header::WARNING, value)])
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        let next = self.next.map(|cursor| [(header::NEXT, cursor)]);
        let partial = self.is_partial.then_some([(header::PARTIAL, "true")]);
        ([(CONTENT_TYPE, JSON_LINES)], next, partial, self.lines).into_response()
    }
}

pub(crate) async fn export(State(api): Api, call: ApiCall) -> Result<Response, Problem> {
    let (given, query) = call.selection_and::<ExportQuery>()?;
    let topic = given.topic.clone();
    let page = read_page(&api, &call.scope, given, query).await?;
    let warning = page.warning(&api, &call, topic.as_deref()).await;
    let ownership = [(header::OWNERSHIP, api.ownership_mark())];
    let has_others = api.peers.may_have_others().await;
    let excludes = has_others.then(|| [(header::EXCLUDES, api.peers.names().join(", "))]);
    Ok((ownership, excludes, warning, page).into_response())
}

pub(super) async fn read_page(
    api: &AdminServices,
    scope: &TopicScope,
    mut given: SelectionQuery,
    ExportQuery { after, limit }: ExportQuery,
) -> Result<Page, Problem> {
    let parse = |text: String| ExportCursor::parse(&text).ok_or_else(invalid_cursor);
    let cursor = after.map(parse).transpose()?;
    if cursor.is_some_and(|cursor| cursor.has_range()) {
        (given.from, given.to) = (None, None);
    }
    // The cursor fixes only the due times.
    for (name, time) in [("sentFrom", &given.sent_from), ("sentTo", &given.sent_to)] {
        if time.as_ref().is_some_and(|it| parse_time(it, 0).ok() != parse_time(it, 1).ok()) {
            let cause = "would change from page to page; give a date or epoch milliseconds";
            return Err(Problem::of(name, cause));
        }
    }
    let selection = parse_selection(&given, scope, api.timers.now_ms())?;
    let limit = page_size(limit)?;
    let is_recovering = api.peers.journal_scope().is_some_and(|it| it.unrecovered().is_some());
    let page = transfer::export(&api.timers, &api.status.metrics, selection, cursor, limit).await?;
    Ok(Page {
        lines: page.lines.into(),
        next: page.next.map(|cursor| cursor.to_string()),
        is_partial: page.is_partial || is_recovering,
    })
}

pub(crate) async fn import(
    State(api): Api,
    call: ApiCall,
    headers: HeaderMap,
    body: Bytes,
) -> Result<String, Problem> {
    let query: ImportQuery = call.query()?;
    let again = query.again == Some(true);
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    if text(header::STORE).is_some() {
        call.check_is_operator("hand over the messages of a proxy")?;
    }
    if text(header::STORE) == Some(&api.peers.store) {
        return Err(TransferError::Conflict(
            "the target is the source itself, or a copy of its data directory",
        )
        .into());
    } else if text(header::TARGET).is_some_and(|store| store != api.peers.store) {
        return Err(TransferError::Conflict("this handoff is for another data directory").into());
    } else if text(header::STORE).is_some() && text(header::CANCELS).is_none() {
        return Err(outdated_caller());
    }
    let source = match (text(header::STORE), text(header::HANDOFF)) {
        (Some(store), Some(sequence)) => ImportSource::Handoff {
            store: u64::from_str_radix(store, 16).map_err(|err| Problem::of(header::STORE, err))?,
            sequence: sequence.parse().map_err(|err| Problem::of(header::HANDOFF, err))?,
        },
        _ => ImportSource::File { again },
    };
    let (body, ignores_peers) = (as_utf8(body)?, query.ignore_peers == Some(true));
    let peers = call.fan_out_for_peer_routes(&api);
    let results = if query.restore_replaced == Some(true) {
        let peers = PeerCheck { peers, ignores_missing: ignores_peers };
        Box::pin(api.restorer.import_with_replaced(body, again, &peers, &call.scope)).await?
    } else {
        let peers = PeerCheck { peers, ignores_missing: again || ignores_peers };
        Arc::clone(&api.importer).import(body, source, peers, call.scope).await?
    };
    Ok(results.iter().map(ToString::to_string).collect())
}

/// Decodes an export that a shell or an editor has saved. Invalid lines get their own errors.
pub(super) fn as_utf8(body: Bytes) -> Result<Bytes, Problem> {
    if !text_file::is_utf16(&body) {
        return Ok(body.slice_ref(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body)));
    }
    let text = text_file::decode_lines(&body).map_err(|err| Problem::of("the body", err))?;
    match text.lines().position(|line| !line.is_ascii()) {
        Some(index) => Err(Problem::of(&format!("line {}", index + 1), NON_ASCII_UTF16)),
        None => Ok(text.into()),
    }
}

pub(crate) async fn check(State(api): Api, body: Bytes) -> Result<Json<ImportChecked>, Problem> {
    let request: ImportCheck = parse_body(&body, r#"{"again": false, "messages": []}"#)?;
    if !request.again {
        api.importer.await_recovery().await?;
        if let Some(journal) = &api.status.journal {
            // The response's scope tells the peer whether an unfinished recovery matters.
            drop(journal.await_recovery().await);
        }
    }
    Ok(Json(api.importer.check(&request).await?))
}

pub(crate) async fn cancels(State(api): Api, body: Bytes) -> Result<String, Problem> {
    api.importer.import_cancels(&body).await?;
    Ok(String::new())
}

pub(crate) async fn saved_file(
    State(api): Api,
    call: ApiCall,
    body: Bytes,
) -> Result<String, Problem> {
    Arc::clone(&api.saved_files).receive(call.query()?, body).await?;
    Ok(String::new())
}

pub(crate) async fn evacuate(State(api): Api, call: ApiCall) -> Result<Json<Evacuated>, Problem> {
    let EvacuateQuery { to, after, limit } = call.query()?;
    if !is_address(&to) {
        return Err(Problem::of("to", "must be the target's admin address, such as 10.0.0.8:9878"));
    }
    let (to, is_stopping) = (
        EvacuationTarget { name: to, token: call.token },
        api.status.stopping.stage() > Stage::Running,
    );
    let page = (parse_after(after.as_deref())?, page_size(limit)?);
    Ok(Json(api.evacuation.page(to, page, is_stopping).await?))
}

fn parse_id(text: &str) -> Result<TimerId, Problem> {
    let invalid = || Problem::of("id", "must be the id of a line of this proxy's export");
    message_id::decode(text).map(TimerId).ok_or_else(invalid)
}

pub(crate) async fn reserve_migration(
    State(api): Api,
    _no_query: ApiCall,
    body: Bytes,
) -> Result<Json<MigrationReserved>, Problem> {
    let example = r#"{"to": "10.0.0.9:9876", "messages": []}"#;
    let MigrationRequest { to, messages } = parse_body(&body, example)?;
    bounded("the length of to", to.len(), 1..=MAX_ADDRESS_BYTES)?;
    bounded("the number of messages", messages.len(), 0..=MAX_MESSAGES)?;
    let mut wanted = Vec::with_capacity(messages.len());
    for message in messages {
        wanted.push((parse_id(&message.id)?, message.due_ms));
    }
    Ok(Json(api.evacuation.reserve(to, wanted).await?))
}

pub(crate) async fn complete_migration(
    State(api): Api,
    call: ApiCall,
    body: Bytes,
) -> Result<Json<HandoffStatus>, Problem> {
    let example = r#"{"reservation": 1, "moved": [], "kept": []}"#;
    let MigrationReport { reservation, moved, kept } = parse_body(&body, example)?;
    bounded("the number of messages", moved.len() + kept.len(), 0..=MAX_MESSAGES)?;
    let moved = moved.iter().map(|id| parse_id(id)).collect::<Result<_, _>>()?;
    let kept = kept.iter().map(|id| parse_id(id)).collect::<Result<_, _>>()?;
    api.evacuation.complete(SendReport { reservation, moved, kept }).await?;
    handoff(State(api), call).await
}

pub(crate) async fn handoff(
    State(api): Api,
    _no_query: ApiCall,
) -> Result<Json<HandoffStatus>, Problem> {
    Ok(Json(api.timers.in_doubt.load().as_ref().map_or_else(HandoffStatus::default, |doubt| {
        HandoffStatus {
            in_doubt: doubt.ids.len(),
            to: Some(doubt.target.clone()),
            since: Some(stamp(doubt.since_ms)),
            why: Some(doubt.cause.clone()),
        }
    })))
}

pub(crate) async fn resolve(
    State(api): Api,
    call: ApiCall,
) -> Result<Json<HandoffResolved>, Problem> {
    Ok(Json(api.evacuation.resolve(call.query::<ResolveQuery>()?.owner).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_decoded_only_if_it_is_ascii() {
        let utf16 = |text: &str| Bytes::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(as_utf8(utf16("\u{feff}{order}")).unwrap(), "{order}");
        let refusal = as_utf8(utf16("\u{feff}{order}\n{订单}")).unwrap_err();
        assert_eq!(refusal.detail, format!("line 2: {NON_ASCII_UTF16}"));
        assert_eq!(as_utf8("\u{feff}{订单}".into()).unwrap(), "{订单}");
    }
}
