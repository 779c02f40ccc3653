//! The set of ordered topics, polled from the name servers (code 219 every 30 s) and persisted
//! across restarts.
//!
//! [`crate::session`] reads it from a watch channel, so sends never wait for a poll.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::nameservers::NameServers;
use crate::disk::json_file;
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
pub fn watch(
    nameservers: NameServers,
    settings: OrderSettings,
) -> (watch::Receiver<Arc<OrderTopics>>, impl Future<Output = ()> + Send) {
    let saved = load_topics(&settings.file);
    let (topics, receiver) = watch::channel(Arc::new(saved.clone()));
    let poller =
        OrderTopicsPoller { topics, nameservers, settings, saved: Some(saved), is_failing: false };
    (receiver, poller.run())
}

struct OrderTopicsPoller {
    topics: watch::Sender<Arc<OrderTopics>>,
    nameservers: NameServers,
    settings: OrderSettings,
    /// The current contents of the file.
    saved: Option<OrderTopics>,
    is_failing: bool,
}

impl OrderTopicsPoller {
    async fn run(mut self) {
        let mut tick = interval(self.settings.every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut list = self.nameservers.watch();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Ok(()) = list.changed() => {}
            }
            match self.fetch().await {
                Ok(topics) => {
                    self.is_failing = false;
                    self.topics.send_if_modified(|now| {
                        let changed = **now != topics;
                        if changed {
                            tracing::info!(
                                topics = topics.len(),
                                "the set of ordered topics changed"
                            );
                            *now = Arc::new(topics);
                        }
                        changed
                    });
                    self.save().await;
                }
                Err(why) if !std::mem::replace(&mut self.is_failing, true) => {
                    tracing::warn!(why, "cannot fetch ordered topics; using the last known set");
                }
                Err(_) => {}
            }
        }
    }

    async fn fetch(&self) -> Result<OrderTopics, String> {
        let request =
            Command::request(GET_KVLIST_BY_NAMESPACE, &[("namespace", NAMESPACE)], Bytes::new());
        let response = self.nameservers.request(request).await.map_err(|err| err.to_string())?;
        match response.header.code {
            // The namespace does not exist if no topic is ordered.
            QUERY_NOT_FOUND => Ok(OrderTopics::new()),
            SUCCESS => kv_keys(&response.body).map_err(|err| err.to_string()),
            code => Err(format!("the name server returned code {code}")),
        }
    }

    /// Persists the topics if they have changed.
    async fn save(&mut self) {
        let topics = Arc::clone(&self.topics.borrow());
        if self.saved.as_ref() == Some(&*topics) {
            return;
        }
        match json_file::write(&self.settings.file, OrderTopicsFile::from_topics(&topics)).await {
            Ok(()) => self.saved = Some(OrderTopics::clone(&topics)),
            Err(err) => {
                // Retried after the next poll. Until then, a restart loads an outdated set.
                let file = self.settings.file.display();
                tracing::error!(%file, %err, "cannot save the ordered topics");
            }
        }
    }
}

// === File format ===

#[derive(Debug, Serialize, Deserialize)]
struct OrderTopicsFile {
    topics: Vec<String>,
}

impl OrderTopicsFile {
    fn from_topics(topics: &OrderTopics) -> Self {
        let text = |topic: &Bytes| String::from_utf8_lossy(topic).into_owned();
        let mut topics: Vec<_> = topics.iter().map(text).collect();
        topics.sort_unstable();
        Self { topics }
    }
}

fn load_topics(file: &Path) -> OrderTopics {
    let saved = json_file::read::<OrderTopicsFile>(file);
    saved.into_iter().flat_map(|saved| saved.topics).map(Bytes::from).collect()
}
