//! Topics that have an order configuration at the name servers (code 219 every 30 s); the last
//! answer survives a restart.
//!
//! Asked apart from any send: sessions look at a watch value. Read by [`crate::session`].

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

/// Where order configurations stand.
const NAMESPACE: &str = "ORDER_TOPIC_CONFIG";

/// Topics with an order configuration.
pub type OrderTopics = HashSet<Bytes>;

/// How order configurations are watched.
#[derive(Debug, Clone)]
pub struct OrderSettings {
    /// Pause between two questions.
    pub every: Duration,
    /// Where the last answer is kept.
    pub file: PathBuf,
}

impl OrderSettings {
    /// The ordinary ones, with the topics kept in this directory.
    pub fn in_dir(data_dir: &Path) -> Self {
        Self { every: Duration::from_secs(30), file: data_dir.join("order-topics.json") }
    }
}

/// The topics last known, from a file or from none, and the task that keeps them true.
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
    /// What the file holds.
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
                                "topics with an order have changed"
                            );
                            *now = Arc::new(topics);
                        }
                        changed
                    });
                    self.keep().await;
                }
                Err(why) if !std::mem::replace(&mut self.unanswered, true) => {
                    tracing::warn!(why, "which topics have an order is unknown: as last known");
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
            // A name server without any has nothing under this name.
            QUERY_NOT_FOUND => Ok(OrderTopics::new()),
            SUCCESS => kv_keys(&answer.body).map_err(|err| err.to_string()),
            code => Err(format!("the name server answers code {code}")),
        }
    }

    /// Writes the file when the topics have changed.
    async fn keep(&mut self) {
        let topics = Arc::clone(&self.topics.borrow());
        if self.kept.as_ref() == Some(&*topics) {
            return;
        }
        match json_file::write(&self.settings.file, Kept::of(&topics)).await {
            Ok(()) => self.kept = Some(OrderTopics::clone(&topics)),
            Err(err) => {
                // Tried again with the next answer; until then a restart starts with less.
                let file = self.settings.file.display();
                tracing::error!(%file, %err, "cannot keep the topics with an order");
            }
        }
    }
}

// === The file ===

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
