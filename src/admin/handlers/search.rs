//! The search behind `find`. Its first step looks the text up as an id, a key and a name. If nothing
//! matches, further steps search the held messages and then the history for parts of keys and names.
//!
//! It calls the handlers of the other routes, so it asks the peers nothing new, and sees no more than
//! the caller could.

mod exact;
mod parts;
mod ranking;

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use serde::de::DeserializeOwned;

use self::parts::PartSearch;
use super::consumption::ask_brokers;
use super::extract::ApiCall;
use super::{Api, Reply};
use crate::api::Merged;
use crate::api::problem::Problem;
use crate::api::search::{FindQuery, FindResult};
use crate::config::units::Millis;

pub(crate) async fn step(State(api): Api, call: ApiCall) -> Reply<FindResult> {
    let query: FindQuery = call.query()?;
    let mut result = match &query.cursor {
        Some(cursor) => Box::pin(PartSearch::decode(cursor)?.step(&api, &call, &query)).await?,
        None => {
            let mut result = Box::pin(exact::look_up(&api, &call, &query)).await?;
            if !result.body.conclusion.exact && parts::is_possible(&call, &query) {
                result.body.progress = Some(PartSearch::begin(&api, &result).progress(0));
            }
            result
        }
    };
    let body = &mut result.body;
    if body.progress.is_none() {
        match Box::pin(ask_brokers(&api, &call, &mut body.found.messages)).await {
            Ok(consumption) => body.consumption = consumption,
            Err(problem) => body.consumption_error = Some(problem.detail),
        }
    }
    body.conclusion.worst = ranking::worst(&body.found.messages);
    body.conclusion.history = Millis(api.timers.history_ms().into()).to_string();
    Ok(Json(result))
}

/// Reads the successful response of another handler.
async fn read_json<T: DeserializeOwned>(response: Response) -> Result<Merged<T>, Problem> {
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.map_err(Problem::internal)?;
    crate::api::client::Response(hyper::Response::from_parts(head, body)).json()
}
