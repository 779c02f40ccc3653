//! The routes on disk: bodies stand there as strings, since those of a name
//! server are not JSON (ids without quotes).

use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::lru_cache::RouteTable;
use crate::disk;
use crate::remoting::route::broker_addresses;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Saved {
    quotes: Option<bool>,
    routes: Vec<SavedRoute>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedRoute {
    topic: String,
    body: String,
}

impl Saved {
    /// A body that is no text is left out: nobody could read it.
    pub(super) fn of(routes: &[(String, Bytes)], quotes: Option<bool>) -> Self {
        let routes = routes.iter().filter_map(|(topic, body)| {
            let body = String::from_utf8(body.to_vec()).ok()?;
            Some(SavedRoute { topic: topic.clone(), body })
        });
        Self { quotes, routes: routes.collect() }
    }
}

/// An empty table where there is none that can be read.
pub(super) fn read(file: &Path) -> RouteTable {
    disk::json_file::read(file).map(|saved| of(saved, file)).unwrap_or_default()
}

fn of(saved: Saved, file: &Path) -> RouteTable {
    let mut table = RouteTable::default();
    table.quotes = saved.quotes;
    for SavedRoute { topic, body } in saved.routes {
        match broker_addresses(body.as_bytes()) {
            Ok(_) => {
                table.put(&topic, body.into());
            }
            Err(err) => {
                tracing::error!(file = %file.display(), topic, %err, "a kept route is damaged");
            }
        }
    }
    table
}
