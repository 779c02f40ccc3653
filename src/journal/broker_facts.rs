//! What a broker's configuration and runtime information say about its use for a journal.

use std::time::Duration;

use anyhow::ensure;

use super::entry::OVERHEAD_BYTES;
use crate::acl::is_denial;
use crate::api::journal::Replication;
use crate::remoting::code::response;
use crate::remoting::command::Command;
use crate::upstream::broker_config::property;

const MAX_ENTRY_BYTES: usize = 1 << 20;
const DEFAULT_RETENTION_HOURS: u64 = 72;

/// The settings of a master that matter to a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BrokerFacts {
    pub(crate) replication: Replication,
    pub(crate) retention: Duration,
    pub(crate) has_acl: bool,
    pub(crate) creates_topics: bool,
    /// The most bytes of records in one entry.
    pub(super) part_bytes: usize,
}

impl BrokerFacts {
    /// Reads the response to GET_BROKER_CONFIG. Fails if the broker cannot have a journal.
    pub(crate) fn from_response(config: &Command, has_account: bool) -> anyhow::Result<Self> {
        let facts = Self::parse(&config.body);
        let remark = config.remark();
        ensure!(
            has_account || !(facts.has_acl || is_denial(config.header.code, &remark)),
            "the broker has ACL enabled, so the journal needs an account to sign and encrypt its \
             entries: set --access-key and --secret-key-file"
        );
        ensure!(
            config.header.code == response::SUCCESS,
            "cannot read the broker's configuration: {}",
            first_line(&remark)
        );
        ensure!(
            property(&config.body, "brokerRole") != Some(b"SLAVE"),
            "the broker is not a master"
        );
        Ok(facts)
    }

    pub(super) fn parse(config: &[u8]) -> Self {
        let is = |name, value: &str| property(config, name) == Some(value.as_bytes());
        let number = |name| std::str::from_utf8(property(config, name)?).ok()?.parse::<u32>().ok();
        let replication = if is("enableDLegerCommitLog", "true") {
            Replication::Dledger
        } else if is("brokerRole", "SYNC_MASTER") {
            Replication::Sync
        } else {
            Replication::None
        };
        let hours = number("fileReservedTime").map_or(DEFAULT_RETENTION_HOURS, u64::from);
        let max_bytes = number("maxMessageSize").map_or(MAX_ENTRY_BYTES, |it| it as usize);
        Self {
            replication,
            retention: Duration::from_hours(hours.max(1)),
            has_acl: is("aclEnable", "true"),
            creates_topics: is("autoCreateTopicEnable", "true"),
            part_bytes: max_bytes.min(MAX_ENTRY_BYTES).saturating_sub(OVERHEAD_BYTES).max(256),
        }
    }

    /// How often every pending message is written again.
    pub(crate) fn compaction_period(&self) -> Duration {
        self.retention / 3
    }
}

/// The used fraction of a broker's disk, from the response to GET_BROKER_RUNTIME_INFO.
pub(crate) fn disk_usage(runtime_info: &[u8]) -> Option<f64> {
    let info: serde_json::Value = serde_json::from_slice(runtime_info).ok()?;
    let ratio = |name| info["table"][name].as_str()?.parse::<f64>().ok().filter(|it| *it >= 0.0);
    // DLedger brokers report -1 for the commit log if its directory has another name.
    ["commitLogDiskRatio", "consumeQueueDiskRatio"].into_iter().filter_map(ratio).reduce(f64::max)
}

/// Brokers append a link to their FAQ or a stack trace.
pub(super) fn first_line(remark: &str) -> String {
    remark.lines().next().unwrap_or_default().chars().take(200).collect()
}
