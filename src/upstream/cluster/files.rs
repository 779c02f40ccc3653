//! The files of the broker table and of the cluster binding.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Addresses;
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::remoting::route::BrokerId;
use crate::upstream::identity::cluster_binding::{ClusterBinding, ClusterIdentity};
use crate::upstream::identity::fingerprint::Fingerprint;

pub(super) struct ClusterFiles {
    table: StateFile<BrokerTableFile>,
    binding: StateFile<ClusterIdentity>,
}

impl ClusterFiles {
    pub(super) fn new(disk: &Disk, table: PathBuf, binding: PathBuf) -> Self {
        Self {
            table: StateFile::new(disk.clone(), table, Policy::Cache),
            binding: StateFile::new(disk.clone(), binding, Policy::Required),
        }
    }

    pub(super) fn load_table(&self) -> Result<(Addresses, Fingerprints), LoadError> {
        let BrokerTableFile { brokers, fingerprints } = self.table.load()?.unwrap_or_default();
        Ok((brokers.into_iter().map(|it| (it.broker, it.address)).collect(), fingerprints))
    }

    /// A directory that has never saved a cluster belongs to the brokers in its `table`. Without
    /// any, it counts as new only if its store is empty. It then saves an empty binding before it
    /// can accept a message.
    pub(super) async fn load_or_create_binding(
        &self,
        table: &Addresses,
        is_store_empty: impl Future<Output = bool>,
    ) -> Result<ClusterBinding, LoadError> {
        if let Some(binding) = self.recorded_binding(table)? {
            return Ok(binding);
        }
        if !is_store_empty.await {
            return Ok(ClusterBinding::lost());
        }
        save(&self.binding, ClusterIdentity::default()).await;
        Ok(ClusterBinding::default())
    }

    fn recorded_binding(&self, table: &Addresses) -> Result<Option<ClusterBinding>, LoadError> {
        match self.binding.load() {
            Ok(Some(saved)) if !saved.clusters.is_empty() => {
                Ok(Some(ClusterBinding::from_identity(saved)))
            }
            Ok(None) if table.is_empty() => Ok(None),
            Ok(_) => Ok(Some(ClusterBinding::from_identity(ClusterIdentity {
                clusters: table.keys().map(|broker| broker.cluster.clone()).collect(),
                addresses: table.values().cloned().collect(),
            }))),
            Err(err @ LoadError::Damaged { .. }) => {
                tracing::error!(%err, "the cluster of the data directory is unknown");
                Ok(Some(ClusterBinding::lost()))
            }
            Err(err) => Err(err),
        }
    }

    /// Saves what has changed. A failed write is retried after the next poll.
    pub(super) async fn save(&self, table: BrokerTableFile, binding: ClusterBinding) {
        let is_binding_saved = match binding.to_saved() {
            Some(identity) => save(&self.binding, identity).await,
            None => false,
        };
        // A missing binding is derived from the table, so the table must not list another cluster.
        if is_binding_saved || !binding.is_foreign() {
            save(&self.table, table).await;
        }
    }
}

/// Returns whether the write succeeded.
async fn save<T>(file: &StateFile<T>, value: T) -> bool
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    let saved = file.save(value).await;
    if let Err(err) = &saved {
        tracing::error!(file = %file.path().display(), %err, "cannot save the cluster metadata");
    }
    saved.is_ok()
}

/// By address.
pub(super) type Fingerprints = BTreeMap<String, Fingerprint>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct BrokerTableFile {
    brokers: Vec<SavedBroker>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    fingerprints: Fingerprints,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedBroker {
    #[serde(flatten)]
    broker: BrokerId,
    address: String,
}

impl BrokerTableFile {
    pub(super) fn new(table: Addresses, fingerprints: Fingerprints) -> Self {
        let brokers = table.into_iter().map(|(broker, address)| SavedBroker { broker, address });
        Self { brokers: brokers.collect(), fingerprints }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table_of(cluster: &str, address: &str) -> Addresses {
        let broker = BrokerId { cluster: cluster.to_owned(), name: "broker-a".to_owned(), id: 0 };
        Addresses::from([(broker, address.to_owned())])
    }

    /// As after a crash between the first message and the first save of its cluster.
    #[tokio::test]
    async fn messages_of_a_directory_that_was_never_bound_need_no_adoption() {
        let dir = tempfile::tempdir().unwrap();
        let start = async |is_empty| {
            let path = dir.path().join("cluster.json");
            let files = ClusterFiles::new(&Disk::default(), dir.path().join("brokers.json"), path);
            files.load_or_create_binding(&Addresses::new(), async { is_empty }).await.unwrap()
        };
        assert_eq!(start(false).await, ClusterBinding::lost());
        assert_eq!(start(true).await, ClusterBinding::default());
        assert_eq!(start(false).await, ClusterBinding::default());
    }

    #[tokio::test]
    async fn a_binding_is_lost_only_if_one_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        let files =
            ClusterFiles::new(&Disk::default(), dir.path().join("brokers.json"), path.clone());
        let load = || files.recorded_binding(&Addresses::new()).unwrap();
        assert_eq!(load(), None);
        // As in a directory whose first binding could not be saved.
        let table = table_of("a", "10.0.0.1:10911");
        let derived = files.recorded_binding(&table).unwrap().unwrap();
        assert!(derived.refusal("a").is_none() && derived.refusal("b").is_some());
        // Without addresses, as in earlier releases.
        std::fs::write(&path, r#"{"format":1,"clusters":["a"]}"#).unwrap();
        assert_eq!(load(), Some(ClusterBinding::to(["a".to_owned()])));

        files.save(BrokerTableFile::default(), derived.clone()).await;
        assert_eq!(load(), Some(derived));
        for text in ["", "{", r#"{"format":2,"clusters":["a"]}"#] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(load(), Some(ClusterBinding::lost()), "{text}");
        }
        std::fs::remove_file(&path).unwrap();
        files.save(BrokerTableFile::default(), ClusterBinding::lost()).await;
        assert_eq!(load(), Some(ClusterBinding::lost()));
    }
}
