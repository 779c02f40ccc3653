//! The route cache file. Bodies are stored as strings, because their unquoted ids are invalid JSON.

use std::collections::HashMap;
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
    /// The other topics with this body.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<String>,
}

impl RoutesFile {
    /// Skips bodies that are not valid UTF-8.
    pub(super) fn new(routes: &[(String, Bytes)], quotes: Option<bool>) -> Self {
        let mut saved = Vec::<SavedRoute>::new();
        // By the address of the body, which is cheaper to hash. Equal bodies are shared.
        let mut positions = HashMap::<_, usize>::new();
        for (topic, body) in routes {
            if let Some(at) = positions.get(&body.as_ptr()) {
                saved[*at].others.push(topic.clone());
            } else if let Ok(text) = String::from_utf8(body.to_vec()) {
                positions.insert(body.as_ptr(), saved.len());
                saved.push(SavedRoute { topic: topic.clone(), body: text, others: Vec::new() });
            }
        }
        Self { quotes, routes: saved }
    }
}

/// `file` is only for the log.
pub(super) fn into_table(saved: RoutesFile, file: &Path) -> RouteTable {
    let mut table = RouteTable::default();
    table.quotes = saved.quotes;
    for SavedRoute { topic, body, others } in saved.routes {
        match broker_addresses(body.as_bytes()) {
            Ok(_) => {
                let body = Bytes::from(body);
                for topic in [&topic].into_iter().chain(&others) {
                    table.put(topic, body.clone());
                }
            }
            Err(err) => {
                tracing::error!(file = %file.display(), topic, %err, "skipping a corrupt cached route");
            }
        }
    }
    table
}
