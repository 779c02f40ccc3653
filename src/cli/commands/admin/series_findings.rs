//! Gives each series of a list the finding that `find` would show for it.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::connection::AdminOptions;
use crate::api::client::Request;
use crate::api::messages::{Finding, FindingKind, Message};
use crate::api::search::{FindQuery, FindResult};
use crate::api::{Merged, path};

/// Together with one lookup at a time, these bound the cost for the brokers.
const MAX_LOOKUPS: usize = 100;
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// `page` is a page of series. One that has run and was not looked up gets the finding `unknown`.
pub(super) async fn add(proxy: &AdminOptions, page: &mut Value) {
    let Some(messages) = page.get_mut("messages").and_then(Value::as_array_mut) else { return };
    let deadline = Instant::now() + TIME_LIMIT;
    let mut unchecked = 0_usize;
    let with_runs = messages.iter_mut().filter(|it| it["series"]["runs"][0].is_object());
    for (index, series) in with_runs.enumerate() {
        let mut found = None;
        if index < MAX_LOOKUPS && Instant::now() < deadline {
            let id = series["id"].as_str().unwrap_or_default();
            found = timeout_at(deadline, look_up(proxy, id)).await.ok().flatten();
        }
        let finding = if let Some(message) = found {
            message.finding
        } else {
            unchecked += 1;
            Some(Box::new(Finding { kind: FindingKind::Unknown, groups: Vec::new() }))
        };
        if let Some(finding) = finding {
            series["finding"] = json!(finding);
        }
    }
    if unchecked > 0 {
        note!("the consumers of {unchecked} series were not looked up; use `find` for one of them");
    }
}

/// `None` unless the proxy has asked the brokers.
async fn look_up(proxy: &AdminOptions, id: &str) -> Option<Message> {
    let query = FindQuery { text: id.to_owned(), exact: Some(true), ..FindQuery::default() };
    let response = proxy.send(Request::get(path::SEARCH).query(&query)).await.ok()?;
    let result = response.json::<Merged<FindResult>>().ok()?.body;
    if result.consumption_error.is_some() {
        return None;
    }
    result.found.messages.into_iter().find(|it| it.id == id)
}
