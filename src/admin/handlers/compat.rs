//! The routes that only peers of release bbe34d13 use.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bytes::Bytes;

use super::Api;
use super::extract::{ApiCall, parse_body};
use crate::api::problem::Problem;
use crate::api::transfer::{FileCheck, KeptFiles, PeerFileQuery};
use crate::transfer::TransferError;

pub(crate) async fn put_peer_file(call: ApiCall, _body: Bytes) -> Result<String, Problem> {
    call.query::<PeerFileQuery>()?;
    let detail = "this release keeps no copies; a graceful stop moves the saved files to a peer";
    Err(Problem::new(StatusCode::CONFLICT, detail))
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
