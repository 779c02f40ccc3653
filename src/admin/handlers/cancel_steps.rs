//! Handles the cancels of a peer's round.

use axum::body::Bytes;
use axum::extract::State;
use axum::{Extension, Json};

use super::Api;
use super::extract::{ApiCall, bounded, parse_body};
use crate::admin::audit_log::AuditKind;
use crate::admin::auth::{AUDITED_BYTES, AuditedSteps};
use crate::api::access::AuditEntry;
use crate::api::cancel_steps::{CancelStep, CancelSteps, MAX_CANCEL_STEPS, StepResults};
use crate::api::changes::Results;
use crate::api::path;
use crate::api::problem::Problem;

pub(crate) async fn run_steps(
    State(api): Api,
    call: ApiCall,
    body: Bytes,
) -> Result<(Extension<AuditedSteps>, Json<StepResults>), Problem> {
    call.check_is_from_peer()?;
    let CancelSteps { mut steps } = parse_body(&body, r#"{"steps": []}"#)?;
    bounded("steps", steps.len(), 0..=MAX_CANCEL_STEPS)?;
    steps.iter().try_for_each(|it| match &it.step {
        CancelStep::Recall(_) => call.check_is_operator("forward a recall"),
        CancelStep::Key { topic, .. } => call.check_topic(topic),
    })?;
    for step in &mut steps {
        call.verify_actor(&mut step.actor);
    }
    let results = api.timers.run_steps(&steps).await;
    // A step without results is logged when it is repeated.
    let all = steps.iter().zip(&results.0);
    let entries = all.filter_map(|(it, results)| Some(audit_entry(&it.step, results.as_ref()?)));
    Ok((Extension(AuditedSteps(entries.collect())), Json(results)))
}

/// The entry that the step would have as a request of its own.
fn audit_entry(step: &CancelStep, results: &Results) -> (AuditKind, AuditEntry) {
    match step {
        CancelStep::Recall(recall) => {
            let request = format!("POST {}", path::RECALL);
            let body = start_of(&serde_json::to_string(recall).unwrap_or_default());
            (AuditKind::Applications, AuditEntry { request, body, status: 200, ..<_>::default() })
        }
        CancelStep::Key { topic, key } => {
            let query = serde_urlencoded::to_string([("topic", topic), ("key", key)]);
            let request =
                format!("DELETE {}?{}", path::TIMERS, start_of(&query.unwrap_or_default()));
            let status = if results.is_empty() { 404 } else { 200 };
            (AuditKind::Operators, AuditEntry { request, status, ..<_>::default() })
        }
    }
}

fn start_of(text: &str) -> String {
    text[..text.floor_char_boundary(AUDITED_BYTES)].to_owned()
}
