//! Infers the unfinished work of releases up to 0.5.0, which do not list it.

use serde_json::{Value, json};

use super::AdminServer;

/// Returns entries in the form of the list `unfinished`.
pub(super) fn infer_unfinished(proxy: &AdminServer, status: &Value) -> Result<Vec<Value>, String> {
    let mut all = Vec::new();
    let disk_fault = &status["refuses"];
    if proxy.get("/api/v1/topics")?.status != 200 {
        all.push(json!({"work": "count", "blockedBy": disk_fault}));
    }
    if proxy.get("/metrics")?.body.contains("store_keys_ready 0") {
        all.push(json!({"work": "key-index", "blockedBy": disk_fault}));
    }
    let mut first_problem = &Value::Null;
    for queue in status["journals"].as_array().into_iter().flatten() {
        let problem = &queue["problems"][0];
        let is_done = match queue["role"].as_str() {
            Some("owner" | "retired") => true,
            Some("standby") => queue["name"] != queue["journal"] && queue["lagMs"].is_u64(),
            _ => false,
        };
        if !is_done {
            all.push(json!({"work": "claim", "subject": queue, "blockedBy": problem}));
        }
        if first_problem.is_null() {
            first_problem = problem;
        }
    }
    if status["missing"].to_string().contains("journal") {
        all.push(json!({"work": "read", "blockedBy": first_problem}));
    }
    Ok(all)
}

/// For rows of which one has no offset.
pub(super) fn has_caught_up(standby: &Value, owner: &Value) -> bool {
    let is_backfill_paused = owner["problems"].to_string().contains("backfill are paused");
    standby["lagMs"].is_u64() && (standby["backfilling"] != true || is_backfill_paused)
}
