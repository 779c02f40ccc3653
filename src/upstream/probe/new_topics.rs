//! The topics that a delivery may create.
//!
//! A topic is normally created when its first message is accepted ([`super::topic`]), and a
//! delivery never creates one, so a deleted topic stays deleted. This set has the exceptions:
//! topics whose messages were accepted without proof that they exist. A topic leaves it once a
//! route lists it or a broker stores one of its messages.
//!
//! A message is acknowledged only after its entry is saved. If an entry is lost, its messages are
//! parked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::remoting::route::queues;
use crate::upstream::nameservers::NameServers;

/// At this limit, each new entry evicts another.
const MAX_TOPICS: usize = 10_000;
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(3);
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
const MAX_LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// The names of a broker and a topic.
type BrokerTopic = (String, String);

/// Clones share the set.
#[derive(Debug, Clone)]
pub(crate) struct NewTopics {
    topics: watch::Sender<BTreeSet<BrokerTopic>>,
    /// Counts the inserts. `saved_inserts` counts those that are on disk.
    inserts: Arc<AtomicU64>,
    saved_inserts: watch::Sender<u64>,
    /// The current name of each renamed broker, by its former name.
    renamed: Arc<ArcSwap<BTreeMap<String, String>>>,
    file: StateFile<NewTopicsFile>,
}

#[derive(Default, Serialize, Deserialize)]
struct NewTopicsFile {
    topics: BTreeSet<BrokerTopic>,
}

fn key(broker: &str, topic: &[u8]) -> BrokerTopic {
    (broker.to_owned(), String::from_utf8_lossy(topic).into_owned())
}

impl NewTopics {
    pub(crate) fn load(disk: &Disk, data_dir: &Path) -> Result<Self, LoadError> {
        let file = StateFile::new(disk.clone(), data_dir.join("new-topics.json"), Policy::Cache);
        let saved: NewTopicsFile = file.load()?.unwrap_or_default();
        Ok(Self {
            topics: watch::Sender::new(saved.topics),
            inserts: Arc::default(),
            saved_inserts: watch::Sender::new(0),
            renamed: Arc::default(),
            file,
        })
    }

    /// Whether a delivery to `broker` may create the topic. `home` is the broker that the producer
    /// chose. The target of a redirect may never have had the topic, unless it has the same store.
    pub(crate) fn may_create(
        &self,
        topic: &[u8],
        home: &str,
        broker: &str,
        is_redirected: bool,
    ) -> bool {
        let is_renamed = || self.renamed.load().get(home).is_some_and(|name| name == broker);
        self.contains(broker, topic)
            || is_redirected && (!is_renamed() || self.contains(home, topic))
    }

    pub(crate) fn set_renamed(&self, renamed: BTreeMap<String, String>) {
        self.renamed.store(Arc::new(renamed));
    }

    pub(crate) fn contains(&self, broker: &str, topic: &[u8]) -> bool {
        let topics = self.topics.borrow();
        !topics.is_empty() && topics.contains(&key(broker, topic))
    }

    pub(crate) fn insert(&self, broker: &str, topic: &[u8]) {
        if self.contains(broker, topic) {
            return;
        }
        self.topics.send_modify(|topics| {
            if topics.len() >= MAX_TOPICS {
                topics.pop_first();
            }
            topics.insert(key(broker, topic));
            self.inserts.fetch_add(1, Ordering::AcqRel);
        });
    }

    /// Waits until the entries that have been added are on disk. Returns false after a timeout.
    pub(crate) async fn wait_saved(&self) -> bool {
        let inserts = self.inserts.load(Ordering::Acquire);
        let mut saved = self.saved_inserts.subscribe();
        timeout(SAVE_TIMEOUT, saved.wait_for(|saved| *saved >= inserts)).await.is_ok()
    }

    /// Records that the broker has the topic.
    pub(crate) fn remove(&self, broker: &str, topic: &[u8]) {
        if self.contains(broker, topic) {
            self.topics.send_if_modified(|topics| topics.remove(&key(broker, topic)));
        }
    }

    /// Saves every change and removes the topics that routes list. Never returns.
    pub(crate) async fn maintain(self, nameservers: NameServers) {
        tokio::join!(self.save_changes(), self.remove_listed(&nameservers));
    }

    async fn save_changes(&self) {
        let mut changes = self.topics.subscribe();
        if self.inserts.load(Ordering::Acquire) > 0 {
            changes.mark_changed();
        }
        while changes.changed().await.is_ok() {
            let (saved, inserts) = {
                let topics = changes.borrow_and_update();
                (NewTopicsFile { topics: topics.clone() }, self.inserts.load(Ordering::Acquire))
            };
            if let Err(err) = self.file.save(saved).await {
                let file = self.file.path().display();
                tracing::error!(%file, %err, "cannot save the new topics");
                sleep(SAVE_RETRY_INTERVAL).await;
                changes.mark_changed();
            } else {
                self.saved_inserts.send_replace(inserts);
            }
        }
    }

    async fn remove_listed(&self, nameservers: &NameServers) {
        let mut changes = self.topics.subscribe();
        let mut looked_up = BTreeSet::new();
        let mut full_pass = tokio::time::interval(MAX_LOOKUP_INTERVAL);
        full_pass.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = full_pass.tick() => looked_up.clear(),
                _ = changes.changed() => {}
            }
            let topics = changes.borrow_and_update().clone();
            let mut by_topic = BTreeMap::<_, Vec<_>>::new();
            for (broker, topic) in topics.difference(&looked_up) {
                by_topic.entry(topic).or_default().push(broker);
            }
            for (topic, brokers) in by_topic {
                let Ok(route) = nameservers.route(topic.as_bytes()).await else { continue };
                let listed = queues(&route.body).unwrap_or_default();
                for broker in brokers {
                    if listed.iter().any(|it| it.broker == *broker) {
                        self.remove(broker, topic.as_bytes());
                    }
                }
            }
            looked_up = topics;
            sleep(MIN_LOOKUP_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_entry_is_in_the_file_once_it_is_reported_as_saved() {
        let dir = tempfile::tempdir().unwrap();
        let topics = NewTopics::load(&Disk::default(), dir.path()).unwrap();
        topics.insert("a", b"New");
        tokio::select! {
            biased;
            is_saved = topics.wait_saved() => assert!(is_saved),
            () = topics.save_changes() => unreachable!(),
        }
        assert!(NewTopics::load(&Disk::default(), dir.path()).unwrap().contains("a", b"New"));
    }

    #[test]
    fn redirect_creates_a_topic_unless_it_leads_to_the_same_store() {
        let dir = tempfile::tempdir().unwrap();
        let topics = NewTopics::load(&Disk::default(), dir.path()).unwrap();
        topics.set_renamed(BTreeMap::from([("a".to_owned(), "renamed".to_owned())]));
        topics.insert("a", b"New");
        for (topic, broker, is_redirected, expected) in [
            ("Old", "a", false, false),
            ("New", "a", false, true),
            ("New", "failover", false, false),
            ("Old", "other", true, true),
            ("Old", "renamed", true, false),
            ("New", "renamed", true, true),
        ] {
            let may_create = topics.may_create(topic.as_bytes(), "a", broker, is_redirected);
            assert_eq!(may_create, expected, "{topic} on {broker}");
        }
    }
}
