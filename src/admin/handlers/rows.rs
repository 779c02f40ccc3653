//! The handler for the import of rows.

use axum::body::Bytes;
use axum::extract::State;
use axum::{Extension, Json};

use super::Api;
use super::extract::{ApiCall, bounded};
use super::transfer::as_utf8;
use crate::admin::client_address::ClientAddress;
use crate::api::problem::Problem;
use crate::api::rows::{MAX_ROWS, RowsQuery};
use crate::api::transfer::ImportedLines;
use crate::rows::RowPage;
use crate::transfer::{PeerCheck, TransferError};

pub(crate) async fn import(
    State(api): Api,
    call: ApiCall,
    Extension(ClientAddress(caller)): Extension<ClientAddress>,
    body: Bytes,
) -> Result<Json<ImportedLines>, Problem> {
    let query: RowsQuery = call.query()?;
    let [is_dry_run, again, ignores_peers] =
        [query.dry_run, query.again, query.ignore_peers].map(|it| it == Some(true));
    let lines = split_lines(&as_utf8(body)?)?;
    let peers = PeerCheck {
        peers: call.fan_out_for_peer_routes(&api),
        ignores_missing: again || ignores_peers,
    };
    match api
        .rows
        .import(RowPage { lines, caller, is_dry_run, again, peers, scope: call.scope })
        .await
    {
        Ok(results) => Ok(Json(results)),
        // A repeat chooses other brokers.
        Err(TransferError::JournalUnavailable(cause)) => Err(Problem::unavailable(cause)),
        Err(err) => Err(err.into()),
    }
}

/// The lines that are not blank.
fn split_lines(body: &Bytes) -> Result<Vec<Bytes>, Problem> {
    let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
    let lines = Vec::from_iter(lines.take(MAX_ROWS + 1).map(|line| body.slice_ref(line)));
    bounded("the number of rows", lines.len(), 0..=MAX_ROWS)?;
    Ok(lines)
}
