//! What has happened after a delivery. The proxies only look the message up,
//! and the proxy that has received the request asks the brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;

use super::extract::ApiCall;
use super::messages::{by_id, find};
use super::{AdminServices, Api, Reply};
use crate::admin::consumption::delivery::{Delivery, latest_deliveries};
use crate::admin::consumption::{findings, report};
use crate::api::client::Request;
use crate::api::consumption::{Consumption, ConsumptionQuery};
use crate::api::messages::{Message, Messages};
use crate::api::problem::Problem;
use crate::api::{Merged, path};
use crate::domain::runs::MAX_RUNS;
use crate::peers::{Extent, SHORT_TIMEOUT};
use crate::remoting::send::is_retry_topic;
use crate::upstream::consumer_queries::ConsumerQueries;

const MAX_ID_BYTES: usize = 1_024;
pub(super) const BUSY: &str =
    "this proxy is asking the brokers about other messages; retry in a few seconds";

pub(crate) async fn show(State(api): Api, call: ApiCall) -> Reply<Consumption> {
    let ConsumptionQuery { id } = call.query()?;
    if id.len() > MAX_ID_BYTES {
        return Err(Problem::of("id", format!("is longer than {MAX_ID_BYTES} bytes")));
    }
    let Merged { body: mut found, unanswered, problems, restart } =
        look_up(&api, &call, &id).await?;
    let mut body = ask_brokers(&api, &call, &mut found.messages).await?.unwrap_or_default();
    body.more |= found.more;
    Ok(Json(Merged { body, unanswered, problems, restart }))
}

/// Also gives each message its finding. `None` if no message has a delivery.
pub(super) async fn ask_brokers(
    api: &AdminServices,
    call: &ApiCall,
    messages: &mut [Message],
) -> Result<Option<Consumption>, Problem> {
    let mut deliveries = latest_deliveries(messages, MAX_RUNS + 1);
    // What is known without the brokers.
    findings::add(messages, &[], &[]);
    if deliveries.is_empty() {
        return Ok(None);
    }
    let Ok(_permit) = api.consumer_lookups.try_acquire() else {
        return Err(Problem::unavailable(BUSY));
    };
    let more = deliveries.len() > MAX_RUNS;
    deliveries.truncate(MAX_RUNS);
    if api.status.settings.retry_delays.is_enabled() {
        // Otherwise each run would wait for a silent peer again.
        let mut call = call.clone();
        call.peers.skip_suspects();
        for delivery in &mut deliveries {
            delivery.waiting_retries = waiting_retries(api, &call, delivery).await;
        }
    }
    let queries =
        ConsumerQueries::new(Arc::clone(&api.status.broker_registry), api.timers.now_ms());
    let mut reports = Vec::new();
    for delivery in &deliveries {
        reports.push(report(&queries, delivery));
    }
    let reports = join_all(reports).await;
    findings::add(messages, &deliveries, &reports);
    Ok(Some(Consumption { deliveries: reports, more }))
}

/// Like `GET /timers/{id}`, so the token's topics limit it.
pub(super) async fn look_up(
    api: &AdminServices,
    call: &ApiCall,
    id: &str,
) -> Result<Merged<Messages>, Problem> {
    let mut call = call.nested(Request::get(&path::of_message(id)), Extent::Names)?;
    call.peers = call.peers.with_timeout(SHORT_TIMEOUT.get());
    let selector = by_id(api, id, &call)?;
    let Json(found) = Box::pin(find(api, &selector, None, call)).await?;
    Ok(found)
}

/// Only a retry that is found is reported, so a failed lookup changes no verdict.
async fn waiting_retries(
    api: &AdminServices,
    call: &ApiCall,
    delivery: &Delivery,
) -> BTreeMap<String, i64> {
    let mut waiting = BTreeMap::new();
    let Some(key) = delivery.unique_keys.first() else { return waiting };
    let Ok(found) = look_up(api, call, key).await else { return waiting };
    for message in found.body.messages {
        let is_waiting = message.state.is_held() && is_retry(&message);
        if is_waiting && let (Some(topic), Some(due_ms)) = (message.topic, message.due_ms) {
            waiting.insert(topic, due_ms);
        }
    }
    waiting
}

fn is_retry(message: &Message) -> bool {
    message.topic.as_ref().is_some_and(|it| is_retry_topic(it.as_bytes()))
}
