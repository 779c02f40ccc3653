//! What the workers of all queues share.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::connection::Connection;
use super::keys::Keyring;
use super::owner_state::{OwnerFiles, ProcessRecord};
use crate::clock::Clock;
use crate::config::journal::JournalSettings;
use crate::dispatch::override_store::OverrideStore;
use crate::metrics::Metrics;
use crate::peers::Peers;
use crate::shutdown::Stopping;
use crate::store::Store;
use crate::timers::TimerService;
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::upstream::pool::Pool;

/// The services that the journal depends on.
pub(crate) struct JournalParts {
    pub(crate) timers: Arc<TimerService>,
    pub(crate) overrides: Arc<OverrideStore>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) cluster: Cluster,
    pub(crate) nameservers: NameServers,
    pub(crate) pool: Pool,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Metrics,
    pub(crate) stopping: Stopping,
}

pub(super) struct JournalContext {
    pub(super) parts: JournalParts,
    pub(super) settings: JournalSettings,
    pub(super) data_dir: PathBuf,
    pub(super) owner_files: OwnerFiles,
    pub(super) keys: Keyring,
    pub(super) process: ProcessRecord,
    /// Set once deliveries have ended, so that the queues can be released.
    pub(super) is_closing: AtomicBool,
}

impl JournalContext {
    pub(super) fn store(&self) -> &Store {
        &self.parts.timers.store
    }

    pub(super) fn wall_ms(&self) -> i64 {
        self.parts.clock.wall_ms()
    }

    /// Whether this process must give its queues up for good.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closing.load(Ordering::Acquire) || self.store().poisoned().is_some()
    }

    /// `other_broker` is the broker to connect to, if that is not `broker`.
    pub(super) async fn connect(
        &self,
        topic: &str,
        broker: &str,
        other_broker: Option<&str>,
    ) -> anyhow::Result<Connection> {
        let JournalParts { pool, cluster, clock, .. } = &self.parts;
        let has_account = self.keys.is_encrypting();
        Connection::open((pool, cluster, clock), (topic, broker), other_broker, has_account).await
    }

    pub(super) fn copies_dir(&self) -> PathBuf {
        self.data_dir.join("journal/copies")
    }

    pub(super) fn set_aside_dir(&self) -> PathBuf {
        self.data_dir.join("journal/set-aside")
    }
}
