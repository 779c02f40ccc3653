//! Handlers that show the caller's permission and the audit log.

use axum::extract::State;
use axum::{Extension, Json};

use super::extract::{ApiCall, bounded};
use super::{Api, Reply};
use crate::admin::audit_log::AuditKind;
use crate::admin::tokens::Permission;
use crate::api::access::{Access, AuditEntry, AuditLog, AuditQuery};
use crate::api::problem::Problem;
use crate::config::topic_scope::TopicScope;

pub(crate) async fn access(
    Extension(permission): Extension<Permission>,
    call: ApiCall,
) -> Result<Json<Access>, Problem> {
    let topics = match &permission {
        Permission::Application(topics) | Permission::Team(topics) => {
            topics.iter().map(ToString::to_string).collect()
        }
        Permission::Read | Permission::Full => Vec::new(),
    };
    Ok(Json(Access {
        who: call.principal.to_string(),
        read_only: permission == Permission::Read,
        topics,
        team: matches!(permission, Permission::Team(_)),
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
    let (scope, principal) = (call.scope.clone(), call.principal.clone());
    let is_wanted = move |entry: &AuditEntry| is_visible(entry, &scope, &principal);
    let recent = api.auth.audit.recent(kind, limit, is_wanted);
    call.run_on_all(async { Ok(AuditLog { changes: recent.await.map_err(failed)? }) }).await
}

/// A team sees the requests for its topics, and its own requests that name no topic.
fn is_visible(entry: &AuditEntry, scope: &TopicScope, principal: &str) -> bool {
    if !scope.is_limited() {
        return true;
    }
    let query = entry.request.split_once('?').map_or("", |(_, query)| query);
    let topics = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "topic");
    let topics = Vec::from_iter(topics.map(|(_, topic)| topic));
    if topics.is_empty() {
        return entry.who == principal;
    }
    topics.iter().all(|topic| scope.contains(topic.as_bytes()))
}
