//! The route cache file. Bodies are stored as strings, because their unquoted ids are invalid JSON.

use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::lru_cache::RouteTable;
use crate::remoting::route::broker_addresses;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RoutesFile {
    quotes: Option<bool>,
    routes: Vec<SavedRoute>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedRoute {
    topic: String,
    body: String,
}

impl RoutesFile {
    /// Skips bodies that are not valid UTF-8.
    pub(super) fn new(routes: &[(String, Bytes)], quotes: Option<bool>) -> Self {
        let routes = routes.iter().filter_map(|(topic, body)| {
            let body = String::from_utf8(body.to_vec()).ok()?;
            Some(SavedRoute { topic: topic.clone(), body })
        });
        Self { quotes, routes: routes.collect() }
    }
}

/// `file` is only for the log.
pub(super) fn into_table(saved: RoutesFile, file: &Path) -> RouteTable {
    let mut table = RouteTable::default();
    table.quotes = saved.quotes;
    for SavedRoute { topic, body } in saved.routes {
        match broker_addresses(body.as_bytes()) {
            Ok(_) => {
                table.put(&topic, body.into());
            }
            Err(err) => {
                tracing::error!(file = %file.display(), topic, %err, "skipping a corrupt cached route");
            }
        }
    }
    table
}
