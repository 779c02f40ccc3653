//! Handlers that show the caller's permission and the audit log.

use axum::extract::State;
use axum::{Extension, Json};

use super::extract::{ApiCall, bounded};
use super::{Api, Reply};
use crate::admin::audit_log::AuditKind;
use crate::admin::tokens::Permission;
use crate::api::access::{Access, AuditLog, AuditQuery};
use crate::api::problem::Problem;

pub(crate) async fn access(
    Extension(permission): Extension<Permission>,
    call: ApiCall,
) -> Result<Json<Access>, Problem> {
    let topics = match &permission {
        Permission::Application(topics) => topics.to_vec(),
        Permission::Read | Permission::Full => Vec::new(),
    };
    Ok(Json(Access {
        who: call.principal.to_string(),
        read_only: permission == Permission::Read,
        topics,
    }))
}

pub(crate) async fn audit_log(State(api): Api, mut call: ApiCall) -> Reply<AuditLog> {
    let query: AuditQuery = call.query()?;
    let kind = if query.applications == Some(true) {
        AuditKind::Applications
    } else {
        AuditKind::Operators
    };
    let limit = bounded("limit", query.limit.unwrap_or(50), 1..=1_000)?;
    let failed = |err| Problem::internal(format!("cannot read {}: {err}", kind.file_name()));
    call.run_on_all(async {
        Ok(AuditLog { changes: api.auth.audit.recent(kind, limit).await.map_err(failed)? })
    })
    .await
}
