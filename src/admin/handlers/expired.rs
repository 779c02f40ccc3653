//! Lists, delivers and discards the expired messages that this proxy and its peers have saved.
//!
//! No standby has a silent peer's files, so each peer counts.

use std::io;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;

use super::extract::ApiCall;
use super::overrides::{MAX_NAME_BYTES, check_length, nothing_to_do, unknown_topic};
use super::{AdminServices, Api, Reply};
use crate::api::Merged;
use crate::api::expired::{DiscardQuery, ExpiredHandled, ExpiredQuery, ExpiredTopics};
use crate::api::problem::Problem;
use crate::shutdown::Stage;
use crate::task::spawn_boxed;

const MAX_TOKEN_BYTES: usize = 4_096;

pub(crate) async fn list(State(api): Api, mut call: ApiCall) -> Reply<ExpiredTopics> {
    let topic = checked_topic(call.query::<ExpiredQuery>()?.topic)?;
    let (topics, is_limited) = (call.scope.narrow(topic), call.scope.is_limited());
    let local = async {
        let all = api.expired.list(&topics).await.map_err(read_error)?;
        Ok(ExpiredTopics { unreadable: if is_limited { 0 } else { all.unreadable }, ..all })
    };
    let Json(mut all) = call.run_on_all(local).await?;
    if all.body.topics.is_empty()
        && let Some(topic) = call.query::<ExpiredQuery>()?.topic
    {
        all.body.warning = unknown_topic(&api, &call, &topic).await;
    }
    Ok(Json(all))
}

pub(crate) async fn deliver(State(api): Api, mut call: ApiCall) -> Reply<ExpiredHandled> {
    let topic = checked_topic(call.query::<ExpiredQuery>()?.topic)?;
    let expired = Arc::clone(&api.expired);
    let caller = call.scope.clone();
    let topics = caller.narrow(topic.as_ref());
    let work = async move { expired.deliver(&topics, &caller).await };
    change(&api, &mut call, topic.as_deref(), work).await.map(Json)
}

pub(crate) async fn discard(State(api): Api, mut call: ApiCall) -> Reply<ExpiredHandled> {
    let DiscardQuery { topic, confirm } = call.query()?;
    let topic = checked_topic(topic)?;
    let tokens = check_length("confirm", confirm.unwrap_or_default(), MAX_TOKEN_BYTES)?;
    let expired = Arc::clone(&api.expired);
    let topics = call.scope.narrow(topic.as_ref());
    let work = async move { expired.discard(&topics, &tokens).await };
    let all = change(&api, &mut call, topic.as_deref(), work).await?;
    let is_preview =
        all.body.discarded == 0 && all.body.reasons.is_empty() && !all.body.confirm.is_empty();
    if is_preview && !call.is_forwarded() {
        return Err(preview(all));
    }
    Ok(Json(all))
}

fn checked_topic(topic: Option<String>) -> Result<Option<String>, Problem> {
    topic.map(|it| check_length("topic", it, MAX_NAME_BYTES)).transpose()
}

fn read_error(err: io::Error) -> Problem {
    Problem::internal(format!("cannot read expired/ in the data directory: {err}"))
}

/// The local `work` completes even if the caller gives up.
async fn change(
    api: &AdminServices,
    call: &mut ApiCall,
    topic: Option<&str>,
    work: impl Future<Output = io::Result<ExpiredHandled>> + Send + 'static,
) -> Result<Merged<ExpiredHandled>, Problem> {
    let is_stopping = api.status.stopping.stage() > Stage::Running;
    let local = async move {
        if is_stopping {
            return Err(Problem::unavailable("this proxy is stopping; retry when it has stopped"));
        }
        spawn_boxed(work).await.map_err(Problem::internal)?.map_err(read_error)
    };
    let Json(mut all) = call.run_on_all(local).await?;
    if all.body.has_found_nothing()
        && let Some(topic) = topic
    {
        let cause = "no saved expired message of the topic was found";
        all.body.warning = nothing_to_do(api, call, topic, cause).await;
    }
    Ok(all)
}

fn preview(all: Merged<ExpiredHandled>) -> Problem {
    let Merged { body: ExpiredHandled { remaining, confirm, .. }, unanswered, problems, .. } = all;
    let missing = [unanswered.clone(), problems].concat().join(", ");
    let without = match missing.as_str() {
        "" => String::new(),
        proxies => format!(", without those of {proxies}"),
    };
    let mut problem = Problem::conflict(format!(
        "expired messages: {remaining}{without}. A discard cannot be undone. Nothing was discarded \
         yet: repeat it with confirm={confirm}"
    ));
    problem.unanswered = unanswered;
    problem.preview.count = usize::try_from(remaining).unwrap_or(usize::MAX);
    problem.preview.confirm = confirm;
    problem
}
