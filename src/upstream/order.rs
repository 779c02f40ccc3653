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
    let kept = read_kept(&settings.file);
    let (topics, seen) = watch::channel(Arc::new(kept.clone()));
    let poller = Poller { topics, nameservers, settings, kept: Some(kept), unanswered: false };
    (seen, poller.run())
}

struct Poller {
    topics: watch::Sender<Arc<OrderTopics>>,
    nameservers: NameServers,
    settings: OrderSettings,
    /// The current contents of the file.
    kept: Option<OrderTopics>,
    unanswered: bool,
}

impl Poller {
    async fn run(mut self) {
        let mut tick = interval(self.settings.every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            match self.ask().await {
                Ok(topics) => {
                    self.unanswered = false;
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
                    self.keep().await;
                }
                Err(why) if !std::mem::replace(&mut self.unanswered, true) => {
                    tracing::warn!(why, "cannot fetch ordered topics; using the last known set");
                }
                Err(_) => {}
            }
        }
    }

    async fn ask(&self) -> Result<OrderTopics, String> {
        let ask =
            Command::request(GET_KVLIST_BY_NAMESPACE, &[("namespace", NAMESPACE)], Bytes::new());
        let answer = self.nameservers.request(ask).await.map_err(|err| err.to_string())?;
        match answer.header.code {
            // The namespace does not exist if no topic is ordered.
            QUERY_NOT_FOUND => Ok(OrderTopics::new()),
            SUCCESS => kv_keys(&answer.body).map_err(|err| err.to_string()),
            code => Err(format!("the name server returned code {code}")),
        }
    }

    /// Persists the topics if they have changed.
    async fn keep(&mut self) {
        let topics = Arc::clone(&self.topics.borrow());
        if self.kept.as_ref() == Some(&*topics) {
            return;
        }
        match json_file::write(&self.settings.file, Kept::of(&topics)).await {
            Ok(()) => self.kept = Some(OrderTopics::clone(&topics)),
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
struct Kept {
    topics: Vec<String>,
}

impl Kept {
    fn of(topics: &OrderTopics) -> Self {
        let text = |topic: &Bytes| String::from_utf8_lossy(topic).into_owned();
        let mut topics: Vec<_> = topics.iter().map(text).collect();
        topics.sort_unstable();
        Self { topics }
    }
}

fn read_kept(file: &Path) -> OrderTopics {
    let kept = json_file::read::<Kept>(file);
    kept.into_iter().flat_map(|kept| kept.topics).map(Bytes::from).collect()
}
