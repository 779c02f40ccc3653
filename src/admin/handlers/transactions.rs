//! Tells a peer whether this proxy has held the message of a transaction.

use axum::Json;
use axum::extract::State;

use super::Api;
use super::extract::ApiCall;
use crate::api::problem::Problem;
use crate::api::transactions::{TransactionFound, TransactionQuery};
use crate::timers::{TransactionLookup, TransactionSearch};

const MAX_MARKS: usize = 8;

pub(crate) async fn find(
    State(api): Api,
    call: ApiCall,
) -> Result<Json<TransactionFound>, Problem> {
    let TransactionQuery { topic, marks, key_hash, born_ms } = call.query()?;
    let marks: Vec<_> = marks.split(' ').take(MAX_MARKS + 1).map(str::to_owned).collect();
    if marks.len() > MAX_MARKS {
        return Err(Problem::of("marks", format!("has more than {MAX_MARKS} entries")));
    }
    let timers = &api.timers;
    // Do this before the search. A local commit that starts later then asks the peer, which
    // responds with "undecided".
    timers.commits.record_check_back(key_hash);
    if timers.commits.is_being_held(&marks) {
        return Err(undecided("it is holding the message at the moment"));
    }
    if let Some(cause) = timers.store.poisoned() {
        return Err(undecided(&cause));
    }
    let lookup = TransactionLookup { service: timers, topic: topic.as_bytes(), marks: &marks };
    let held = match lookup.find().await? {
        TransactionSearch::Held(record) => {
            if let Some((journal, record)) = api.status.journal.as_ref().zip(record) {
                // The peer will roll back the half message, possibly the only replicated copy.
                journal
                    .confirm_pending(&record)
                    .await
                    .map_err(|err| undecided(&err.to_string()))?;
            }
            true
        }
        // A gap in the history can only cause a duplicate.
        TransactionSearch::NotFound(_) => lookup.is_withdrawn(born_ms).await?,
    };
    Ok(Json(TransactionFound { held }))
}

fn undecided(cause: &str) -> Problem {
    Problem::unavailable(format!("undecided: {cause}"))
}
