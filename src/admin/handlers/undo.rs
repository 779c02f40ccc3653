//! Lists and undoes the bulk cancels that have backups at this proxy and its peers.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;

use super::extract::{ApiCall, bounded, parse_body};
use super::{Api, Reply};
use crate::api::Merge;
use crate::api::problem::Problem;
use crate::api::undo::{
    BackupId, EndingsRequest, EndingsResponse, MAX_ENDINGS, SavedCancels, UndoQuery, Undone,
};
use crate::peers::{Extent, FanOut};
use crate::transfer::{PeerCheck, explain_old_peers};

/// Shorter than the time for which the caller of a step waits.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn list(State(api): Api, mut call: ApiCall) -> Reply<SavedCancels> {
    let scope = call.scope.clone();
    let local = async { api.restorer.list(scope).await.map_err(Problem::from) };
    run_everywhere(&mut call, local).await
}

pub(crate) async fn undo(State(api): Api, mut call: ApiCall) -> Reply<Undone> {
    let query: UndoQuery = call.query()?;
    let id = BackupId::parse(&query.id)
        .ok_or_else(|| Problem::of("id", "must be the 16 digits that the cancel printed"))?;
    // The peers of a forwarded call are only this proxy.
    let peers = FanOut::new(&api.peers, call.token_for_peer_routes(&api), PEER_TIMEOUT);
    let scope = call.scope.clone();
    let peers = PeerCheck {
        peers: peers.for_messages(Extent::AllMessages),
        ignores_missing: query.ignore_peers == Some(true),
    };
    let (step, again) = (query.step.unwrap_or(0), query.again == Some(true));
    let local =
        async { api.restorer.undo(id, step, again, &peers, &scope).await.map_err(Problem::from) };
    run_everywhere(&mut call, Box::pin(local)).await
}

pub(crate) async fn endings(
    State(api): Api,
    body: Bytes,
) -> Result<Json<EndingsResponse>, Problem> {
    let EndingsRequest { messages } = parse_body(&body, r#"{"messages": []}"#)?;
    bounded("the number of messages", messages.len(), 0..=MAX_ENDINGS)?;
    Ok(Json(api.restorer.find_endings(&messages).await?))
}

/// Like [`ApiCall::run_on_all`], but reports a peer whose release lacks the route. No standby has a
/// silent peer's files, so each peer counts.
async fn run_everywhere<T: Merge>(
    call: &mut ApiCall,
    local: impl Future<Output = Result<T, Problem>>,
) -> Reply<T> {
    let mut responses = call.peers.gather(&call.request, local).await;
    explain_old_peers(&mut responses.errors);
    responses.merge().map(Json)
}
