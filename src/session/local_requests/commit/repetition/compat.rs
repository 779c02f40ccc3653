//! Searches for a transaction at peers of releases 0.1.0 and 0.2.0 (format 3), which have no route
//! for it.

use std::future::ready;
use std::time::Duration;

use super::check_complete;
use crate::api::client::Request;
use crate::api::messages::{KeyQuery, Messages};
use crate::api::path;
use crate::api::status::Config;
use crate::api::transactions::TransactionQuery;
use crate::config::units::parse_duration;
use crate::peers::FanOut;

/// They find a mark like any key, in their records and their history.
pub(super) async fn ask_older_peers(
    peers: &mut FanOut,
    query: &TransactionQuery,
) -> Result<bool, String> {
    for mark in query.marks.split(' ') {
        let topic = Some(query.topic.clone());
        let query = KeyQuery { topic, key: mark.to_owned(), ..KeyQuery::default() };
        let request = Request::get(path::TIMERS).query(&query);
        let responses = peers.gather(&request, ready(Ok(Messages::default()))).await;
        let merged = responses.merge().map_err(|problem| problem.detail)?;
        if !merged.body.messages.is_empty() {
            return Ok(true);
        }
        check_complete(&merged.unanswered, &merged.problems)?;
    }
    Ok(false)
}

/// Fails unless the history of each `older` peer covers a transaction of this age.
pub(super) async fn check_histories(
    peers: &mut FanOut,
    older: &[String],
    age_ms: i64,
) -> Result<(), String> {
    let age = Duration::from_millis(age_ms.try_into().unwrap_or(0));
    let responses = peers.send(|_| Request::get(path::CONFIG)).await;
    for peer in older {
        let history = || {
            let (_, response) = responses.iter().find(|(address, _)| address == peer)?;
            parse_duration(response.json::<Config>().ok()?.config.get("history")?).ok()
        };
        if history().is_none_or(|history| history <= age) {
            return Err(format!(
                "{peer} runs an earlier release and may have cancelled the message, but the \
                 transaction is not known to be within its --history"
            ));
        }
    }
    Ok(())
}
