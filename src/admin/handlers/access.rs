//! Handlers that show the caller's permission and the audit log.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};

use super::extract::{ApiCall, bounded};
use super::{Api, Reply};
use crate::admin::auth::Principal;
use crate::admin::tokens::Permission;
use crate::api::NoQuery;
use crate::api::access::{Access, AuditLog, AuditQuery};
use crate::api::problem::Problem;

pub(crate) async fn access(
    Principal(who): Principal,
    Extension(permission): Extension<Permission>,
    call: ApiCall,
) -> Result<Json<Access>, Problem> {
    call.query::<NoQuery>()?;
    Ok(Json(Access { who: who.to_string(), read_only: permission == Permission::Read }))
}

pub(crate) async fn audit_log(State(api): Api, mut call: ApiCall) -> Reply<AuditLog> {
    let limit = bounded("limit", call.query::<AuditQuery>()?.limit.unwrap_or(50), 1..=1_000)?;
    let failed = |err| {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, format!("cannot read audit.jsonl: {err}"))
    };
    call.run_on_all(async {
        Ok(AuditLog { changes: api.audit.recent(limit).await.map_err(failed)? })
    })
    .await
}
