//! The routes that only peers of release 0.2.0 (format 4) use.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use bytes::Bytes;

use super::Api;
use super::extract::{ApiCall, parse_body};
use crate::api::compat::{
    CancelledKeys, CancelledKeysQuery, FileCheck, KeptFiles, MAX_KEY_HASHES, MissedRequest,
    PeerFileQuery, PresenceAccepted, PresenceQuery,
};
use crate::api::names::NameSteps;
use crate::api::problem::Problem;
use crate::store::KeyRequest;
use crate::transfer::TransferError;

pub(crate) async fn put_peer_file(call: ApiCall, _body: Bytes) -> Result<String, Problem> {
    call.query::<PeerFileQuery>()?;
    let detail = "this release keeps no copies; a graceful stop moves the saved files to a peer";
    Err(Problem::conflict(detail))
}

pub(crate) async fn list_peer_files(
    State(api): Api,
    body: Bytes,
) -> Result<Json<KeptFiles>, Problem> {
    let list = parse_body(&body, r#"{"store": "1f", "keep": [], "delete": []}"#)?;
    let files = Arc::clone(&api.saved_files).delete_copies(list).await;
    Ok(Json(KeptFiles { files: files.map_err(TransferError::FileNotSaved)? }))
}

pub(crate) async fn check_peer_files(State(api): Api) -> Json<FileCheck> {
    Json(Arc::clone(&api.saved_files).check().await)
}

/// Rejects every announcement, so that the caller delivers no unjournaled message before the
/// handback.
pub(crate) async fn refuse_presence(call: ApiCall) -> Result<Json<PresenceAccepted>, Problem> {
    call.query::<PresenceQuery>()?;
    Ok(Json(PresenceAccepted { valid_ms: 0 }))
}

/// Changes made during a takeover are only in the journal, so they are reported as matching any
/// key.
pub(crate) async fn cancelled_keys(
    State(api): Api,
    call: ApiCall,
) -> Result<Json<CancelledKeys>, Problem> {
    let query: CancelledKeysQuery = call.query()?;
    let hashes = query.hashes().ok_or_else(|| {
        Problem::of("keyHashes", format!("must be 1 to {MAX_KEY_HASHES} hexadecimal numbers"))
    })?;
    let mut found = api.timers.cancelled_keys(&hashes, query.since_ms).await?;
    for (journal, made_ms) in api.status.journal.iter().flat_map(|it| it.last_recorded_changes()) {
        let selector_hash = KeyRequest::any().missed_by(&journal).selector_hash;
        found.missed_requests.push(MissedRequest { selector_hash, made_ms });
    }
    Ok(Json(found))
}

/// A starting peer asks for the withdrawals that are being retried.
pub(crate) async fn open_steps(call: ApiCall) -> Result<Json<NameSteps>, Problem> {
    call.check_is_from_peer()?;
    Ok(Json(NameSteps::default()))
}
