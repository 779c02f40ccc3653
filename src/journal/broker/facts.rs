//! Extracts what the journal needs from a broker's configuration and runtime information.

use std::time::Duration;

use anyhow::{bail, ensure};

use crate::acl::is_denial;
use crate::api::journal::Replication;
use crate::journal::format::entry::OVERHEAD_BYTES;
use crate::remoting::code::response;
use crate::remoting::command::Command;
use crate::upstream::settings::broker_config::{BrokerAclMode, BrokerConfig};

const MAX_ENTRY_BYTES: usize = 1 << 20;
const NEEDS_ACCOUNT: &str = "the broker has ACL enabled, so the journal needs an account to sign \
    and encrypt its entries: set --access-key and --secret-key-file";

/// The settings of a master that matter to a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BrokerFacts {
    pub(crate) replication: Replication,
    pub(crate) retention: Duration,
    pub(in crate::journal) has_long_polls: bool,
    /// The most bytes of records in one entry.
    pub(in crate::journal) part_bytes: usize,
}

/// The broker's ACL does not permit the journal. The text has the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(in crate::journal) struct Denied(pub(in crate::journal) String);

/// Reads the response to GET_BROKER_CONFIG. Fails if the broker cannot have a journal.
pub(crate) fn master_config(response: &Command, has_account: bool) -> anyhow::Result<BrokerConfig> {
    let config = BrokerConfig::from_response(response);
    ensure!(
        has_account || config.as_ref().is_none_or(|it| it.acl == BrokerAclMode::Disabled),
        Denied(NEEDS_ACCOUNT.to_owned())
    );
    let (Some(config), response::SUCCESS) = (config, response.header.code) else {
        let remark = response.remark();
        let cause = format!("cannot read the broker's configuration: {}", first_line(&remark));
        ensure!(!is_denial(response.header.code, &remark), Denied(cause));
        bail!(cause);
    };
    ensure!(!config.store.is_some_and(|it| it.is_slave), "the broker is not a master");
    Ok(config)
}

impl BrokerFacts {
    pub(crate) fn of(config: &BrokerConfig) -> Self {
        let store = config.store.unwrap_or_default();
        let max_bytes = config.max_message_size.unwrap_or(MAX_ENTRY_BYTES);
        Self {
            replication: store.replication,
            retention: store.retention,
            has_long_polls: store.has_long_polls,
            part_bytes: max_bytes.min(MAX_ENTRY_BYTES).saturating_sub(OVERHEAD_BYTES).max(256),
        }
    }

    /// Whether a failover can lose an entry that has confirmed a request.
    pub(crate) fn may_lose_entries(&self) -> bool {
        self.replication != Replication::Dledger
    }

    /// How often every pending message is written again.
    pub(crate) fn compaction_period(&self) -> Duration {
        self.retention / 3
    }
}

/// In some modes, a 5.x master without its slave rejects a send that would wait for it.
pub(crate) fn lacks_replicas(response: &Command) -> bool {
    response.header.code == response::SYSTEM_ERROR
        && response.remark().contains("in-sync replicas not enough")
}

/// Brokers append a link to their FAQ or a stack trace.
pub(in crate::journal) fn first_line(remark: &str) -> String {
    remark.lines().next().unwrap_or_default().chars().take(200).collect()
}
