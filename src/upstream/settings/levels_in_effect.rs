//! [`LevelsInEffect`]: the level tables that brokers still use although they report others.
//!
//! A broker whose `messageDelayLevel` was changed at run time no longer reveals the table that it
//! uses, so the table is saved for the proxy's next run.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use super::broker_config::{BrokerConfig, DelayLevels};
use crate::config::{format_levels, parse_delay_levels};
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::remoting::route::BrokerId;

const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The contents of `broker-levels.json`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct LevelsFile {
    /// By cluster and name.
    brokers: BTreeMap<String, SavedTable>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SavedTable {
    levels: String,
    /// The table applies while the broker reports this version, which a restart resets.
    data_version: String,
}

/// Clones share the tables.
#[derive(Clone)]
pub(in crate::upstream) struct LevelsInEffect {
    tables: watch::Sender<LevelsFile>,
    file: StateFile<LevelsFile>,
}

impl LevelsInEffect {
    /// Fails if the file is unreadable: using a broker's reported table could deliver messages
    /// early.
    pub(in crate::upstream) fn load(disk: &Disk, data_dir: &Path) -> Result<Self, LoadError> {
        let path = data_dir.join("broker-levels.json");
        let file = StateFile::new(disk.clone(), path, Policy::Required);
        let tables = watch::Sender::new(file.load()?.unwrap_or_default());
        Ok(Self { tables, file })
    }

    /// A configuration with the saved table and its data version, or an empty one.
    pub(in crate::upstream) fn saved_config(&self, broker: &BrokerId) -> BrokerConfig {
        let tables = self.tables.borrow();
        let restore = |saved: &SavedTable| {
            let table = parse_delay_levels(&saved.levels).ok().filter(|it| !it.is_empty())?;
            Some(BrokerConfig {
                levels: DelayLevels::Table(table),
                data_version: Some(Bytes::from(saved.data_version.clone())),
                ..BrokerConfig::default()
            })
        };
        tables.brokers.get(&key_of(broker)).and_then(restore).unwrap_or_default()
    }

    /// Records the table that the broker uses. `config` must have the values in effect.
    pub(in crate::upstream) fn record(&self, broker: &BrokerId, config: &BrokerConfig) {
        let DelayLevels::Table(table) = &config.levels else { return };
        let version = config.data_version.as_ref().filter(|_| config.has_pending_levels);
        let latest = version.map(|version| SavedTable {
            levels: format_levels(table),
            data_version: String::from_utf8_lossy(version).into_owned(),
        });
        self.tables.send_if_modified(|tables| {
            let previous = match &latest {
                Some(saved) => tables.brokers.insert(key_of(broker), saved.clone()),
                None => tables.brokers.remove(&key_of(broker)),
            };
            previous != latest
        });
    }

    /// Saves every change after this call, for as long as the future is polled. Retries failures.
    pub(in crate::upstream) fn keep_saved(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.tables.subscribe();
        let file = self.file.clone();
        async move {
            while changes.changed().await.is_ok() {
                let tables = changes.borrow_and_update().clone();
                if let Err(err) = file.save(tables).await {
                    let file = file.path().display();
                    tracing::error!(%file, %err, "cannot save the delay levels that brokers use");
                    sleep(SAVE_RETRY_INTERVAL).await;
                    changes.mark_changed();
                }
            }
        }
    }
}

fn key_of(broker: &BrokerId) -> String {
    format!("{}/{}", broker.cluster, broker.name)
}
