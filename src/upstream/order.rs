//! The set of ordered topics, polled from the name servers (code 219 every 30 s) and persisted
//! across restarts.
//!
//! [`crate::session`] reads it from a watch channel, so sends never wait for a poll.

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::nameservers::NameServers;
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::remoting::code::request::GET_KVLIST_BY_NAMESPACE;
use crate::remoting::code::response::{QUERY_NOT_FOUND, SUCCESS};
use crate::remoting::command::Command;
use crate::remoting::route::kv_keys;

/// The name server's key-value namespace for ordered topics.
const NAMESPACE: &str = "ORDER_TOPIC_CONFIG";

/// Topics with an order configuration.
pub type OrderTopics = HashSet<Bytes>;

/// Settings for polling and persisting the ordered topics.
#[derive(Debug, Clone)]
pub struct OrderSettings {
    /// The polling interval.
    pub every: Duration,
    /// The file that persists the topics.
    pub file: PathBuf,
}

impl OrderSettings {
    /// Returns the default settings, with the file in `data_dir`.
    pub fn in_dir(data_dir: &Path) -> Self {
        Self { every: Duration::from_secs(30), file: data_dir.join("order-topics.json") }
    }
}

/// Returns a receiver that starts with the saved topics, and the future that keeps it updated.
/// Fails if the file cannot be read.
pub fn watch(
    disk: Disk,
    nameservers: NameServers,
    settings: OrderSettings,
) -> Result<(watch::Receiver<Arc<OrderTopics>>, impl Future<Output = ()> + Send), LoadError> {
    let OrderSettings { every, file } = settings;
    let file = StateFile::<OrderTopicsFile>::new(disk, file, Policy::Cache);
    let saved = file.load()?;
    // No file is created while no topic is ordered.
    let mut has_file = file.path().exists();
    let saved = saved.into_iter().flat_map(|saved| saved.topics).map(Bytes::from).collect();
    let (sender, receiver) = watch::channel(Arc::new(saved));
    let poll = async move {
        let mut tick = interval(every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut list = nameservers.watch();
        let mut is_failing = false;
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Ok(()) = list.changed() => {}
            }
            let fetched = fetch(&nameservers).await;
            if !is_failing && let Err(why) = &fetched {
                tracing::warn!(why, "cannot fetch ordered topics; using the last known set");
            }
            is_failing = fetched.is_err();
            let Ok(topics) = fetched.map(Arc::new) else { continue };
            if *sender.borrow() != topics {
                tracing::info!(topics = topics.len(), "the set of ordered topics changed");
                sender.send_replace(Arc::clone(&topics));
            }
            has_file |= !topics.is_empty();
            let topics = topics.iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect();
            if has_file && let Err(err) = file.save(OrderTopicsFile { topics }).await {
                // Retried after the next poll. Until then, a restart loads an outdated set.
                let file = file.path().display();
                tracing::error!(%file, %err, "cannot save the ordered topics");
            }
        }
    };
    Ok((receiver, poll))
}

async fn fetch(nameservers: &NameServers) -> Result<OrderTopics, String> {
    let request =
        Command::request(GET_KVLIST_BY_NAMESPACE, &[("namespace", NAMESPACE)], Bytes::new());
    let response = nameservers.request(request).await.map_err(|err| err.to_string())?;
    match response.header.code {
        // The namespace does not exist if no topic is ordered.
        QUERY_NOT_FOUND => Ok(OrderTopics::new()),
        SUCCESS => kv_keys(&response.body).map_err(|err| err.to_string()),
        code => Err(format!("the name server returned code {code}")),
    }
}

// === File format ===

#[derive(Debug, Serialize, Deserialize)]
struct OrderTopicsFile {
    topics: BTreeSet<String>,
}
