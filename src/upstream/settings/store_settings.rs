//! The settings of a broker that decide how it replicates and keeps messages, and when it shows them.

use std::time::Duration;

use crate::api::journal::Replication;

pub(in crate::upstream) const DEFAULT_RETENTION_HOURS: u32 = 72;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoreSettings {
    pub(crate) replication: Replication,
    pub(crate) is_slave: bool,
    /// `fileReservedTime`.
    pub(crate) retention: Duration,
    /// `autoCreateTopicEnable`.
    pub(crate) creates_topics: bool,
    /// `transientStorePoolEnable`: a message cannot be read until some time after its response.
    pub(crate) has_write_buffer: bool,
    /// `enableLmq` or `enableMultiDispatch`: a message can name further queues to appear in.
    pub(crate) has_light_queues: bool,
    /// `longPollingEnable`: a waiting pull gets a new message at once.
    pub(crate) has_long_polls: bool,
    /// `messageIndexEnable`: a query by key can find messages.
    pub(crate) has_key_index: bool,
}

/// The body of a response to GET_BROKER_CONFIG: `name=value` lines.
#[derive(Clone, Copy)]
pub(in crate::upstream) struct ConfigText<'a>(pub(in crate::upstream) &'a [u8]);

impl<'a> ConfigText<'a> {
    pub(in crate::upstream) fn value(self, name: &str) -> Option<&'a [u8]> {
        let mut lines = self.0.split(|byte| *byte == b'\n');
        let value = lines.find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
        value.map(<[u8]>::trim_ascii)
    }

    pub(in crate::upstream) fn is_true(self, name: &str) -> bool {
        self.value(name).is_some_and(|value| value.eq_ignore_ascii_case(b"true"))
    }

    pub(in crate::upstream) fn number<T: std::str::FromStr>(self, name: &str) -> Option<T> {
        std::str::from_utf8(self.value(name)?).ok()?.parse().ok()
    }
}

impl StoreSettings {
    pub(in crate::upstream) fn parse(config: ConfigText<'_>) -> Self {
        let hours = config.number("fileReservedTime").unwrap_or(DEFAULT_RETENTION_HOURS);
        Self {
            replication: replication(config),
            is_slave: config.value("brokerRole") == Some(b"SLAVE"),
            retention: Duration::from_hours(hours.max(1).into()),
            creates_topics: config.is_true("autoCreateTopicEnable"),
            has_write_buffer: config.is_true("transientStorePoolEnable"),
            has_light_queues: config.is_true("enableLmq") || config.is_true("enableMultiDispatch"),
            has_long_polls: config.value("longPollingEnable") != Some(b"false"),
            has_key_index: config.value("messageIndexEnable") != Some(b"false"),
        }
    }
}

impl Default for StoreSettings {
    fn default() -> Self {
        Self::parse(ConfigText(&[]))
    }
}

fn replication(config: ConfigText<'_>) -> Replication {
    if config.is_true("enableDLegerCommitLog") {
        let members =
            |list: &[u8]| list.split(|it| *it == b';').filter(|it| !it.is_empty()).count();
        let is_alone = config.value("dLegerPeers").map(members) == Some(1);
        return if is_alone { Replication::None } else { Replication::Dledger };
    }
    let is_sync_master = config.value("brokerRole") == Some(b"SYNC_MASTER");
    if is_sync_master && required_replicas(config) >= 2 {
        Replication::Sync
    } else {
        Replication::None
    }
}

/// How many brokers have a message, at least, when a `SYNC_MASTER` responds with code 0. This
/// follows `CommitLog.asyncPutMessage`.
fn required_replicas(config: ConfigText<'_>) -> u32 {
    // 4.x lacks this setting, and always waits for one slave.
    let Some(replicas) = config.number("inSyncReplicas") else { return 2 };
    let follows_live_replicas = if config.is_true("enableControllerMode") {
        config.is_true("allAckInSyncStateSet")
    } else {
        config.is_true("enableSlaveActingMaster") && config.is_true("enableAutoInSyncReplicas")
    };
    if config.is_true("duplicationEnable") {
        1
    } else if follows_live_replicas {
        config.number("minInSyncReplicas").unwrap_or(1)
    } else {
        replicas
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_replicates_only_if_code_0_needs_a_second_broker() {
        use Replication::{Dledger, None, Sync};
        const CONTROLLER: &str = "enableControllerMode=true allAckInSyncStateSet=true";
        const ADAPTIVE: &str = "enableSlaveActingMaster=true enableAutoInSyncReplicas=true";
        for (settings, expected) in [
            (String::new(), Sync),
            ("brokerRole=ASYNC_MASTER inSyncReplicas=2".into(), None),
            ("inSyncReplicas=1".into(), None),
            ("inSyncReplicas=2".into(), Sync),
            ("inSyncReplicas=2 duplicationEnable=true".into(), None),
            ("inSyncReplicas=1 enableControllerMode=true".into(), None),
            ("inSyncReplicas=2 enableControllerMode=true".into(), Sync),
            (format!("inSyncReplicas=2 minInSyncReplicas=1 {CONTROLLER}"), None),
            (format!("inSyncReplicas=1 minInSyncReplicas=2 {CONTROLLER}"), Sync),
            ("inSyncReplicas=2 enableAutoInSyncReplicas=true".into(), Sync),
            (format!("inSyncReplicas=2 minInSyncReplicas=1 {ADAPTIVE}"), None),
            (format!("inSyncReplicas=3 minInSyncReplicas=2 {ADAPTIVE}"), Sync),
            ("enableDLegerCommitLog=true dLegerPeers=n0-a:1;".into(), None),
            ("enableDLegerCommitLog=true dLegerPeers=n0-a:1;n1-b:1;n2-c:1".into(), Dledger),
        ] {
            let text = format!("{settings} brokerRole=SYNC_MASTER").replace(' ', "\n");
            assert_eq!(replication(ConfigText(text.as_bytes())), expected, "{settings}");
        }
    }
}
