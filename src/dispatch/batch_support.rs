//! Tracks whether a broker accepts batch sends.
//!
//! Owned by the broker's worker. It reads no clock: times are passed in.

use std::sync::Arc;
use std::time::Duration;

use crate::upstream::capabilities::{BrokerKind, Capability};
use crate::upstream::settings::broker_config::BrokerConfig;

/// A broker loses a batch that exceeds a commit log file. This is well above the largest batch.
const MIN_COMMIT_LOG_FILE_BYTES: usize = 4 << 20;
/// How long batching is disabled after a broker rejects a batch but accepts the plain send.
const BATCH_RETRY_DELAY: Duration = Duration::from_secs(600);

/// A broker that supports batch sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BatchTarget {
    pub(super) kind: BrokerKind,
    /// The name of its cluster.
    pub(super) cluster: String,
    /// With one thread, it stores concurrent requests in order.
    pub(super) send_threads: Option<usize>,
    /// Whether it has accepted at least one batch.
    pub(super) has_accepted_batch: bool,
}

impl BatchTarget {
    /// Whether this still describes the broker, which may have restarted.
    pub(super) fn applies_to(&self, config: &BrokerConfig) -> bool {
        self.kind == config.kind
            && self.send_threads == config.send_threads
            && supports_batches(config)
    }
}

fn supports_batches(config: &BrokerConfig) -> bool {
    config.kind.has(Capability::Batches)
        && config.commit_log_file_size.is_none_or(|size| size >= MIN_COMMIT_LOG_FILE_BYTES)
}

#[derive(Debug)]
pub(super) struct BatchSupport {
    /// False with `--storm-batches off`.
    enabled: bool,
    target: Option<Arc<BatchTarget>>,
    /// The kind of broker that rejected a batch, and the time when batching may resume.
    rejected: Option<(BrokerKind, Duration)>,
}

impl BatchSupport {
    pub(super) fn new(enabled: bool) -> Self {
        Self { enabled, target: None, rejected: None }
    }

    /// Records the connected broker's configuration, and returns the broker if it supports batches.
    pub(super) fn update(
        &mut self,
        config: &BrokerConfig,
        cluster: impl FnOnce() -> Option<String>,
        now: Duration,
    ) -> Option<Arc<BatchTarget>> {
        self.target.take_if(|target| !target.applies_to(config));
        if self.target.is_none() && self.enabled && supports_batches(config) {
            self.target = Some(Arc::new(BatchTarget {
                kind: config.kind,
                cluster: cluster()?,
                send_threads: config.send_threads,
                has_accepted_batch: false,
            }));
        }
        self.current(now)
    }

    /// Returns the broker as of the last update, if it supports batches.
    pub(super) fn current(&self, now: Duration) -> Option<Arc<BatchTarget>> {
        let is_rejected = |target: &&Arc<BatchTarget>| {
            self.rejected.is_some_and(|(kind, until)| kind == target.kind && now < until)
        };
        self.target.as_ref().filter(|target| !is_rejected(target)).cloned()
    }

    /// Records an accepted batch. A later rejection may then only mean that a batch was too large.
    pub(super) fn on_batch_accepted(&mut self) {
        if let Some(target) = self.target.as_mut().filter(|target| !target.has_accepted_batch) {
            Arc::make_mut(target).has_accepted_batch = true;
        }
    }

    /// Records that the broker rejected a message in a batch but accepted it in a plain send.
    pub(super) fn on_batch_rejected(&mut self, target: &BatchTarget, now: Duration) {
        self.rejected = Some((target.kind, now.saturating_add(BATCH_RETRY_DELAY)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::capabilities::CommitLog;

    const S: Duration = Duration::from_secs(1);

    fn config(version: i32) -> BrokerConfig {
        let kind = BrokerKind { version, commit_log: CommitLog::Standard };
        BrokerConfig { kind, ..BrokerConfig::default() }
    }

    fn update(support: &mut BatchSupport, version: i32, now: Duration) -> Option<Arc<BatchTarget>> {
        support.update(&config(version), || Some("c".to_owned()), now)
    }

    fn batch_version(support: &mut BatchSupport, version: i32, now: Duration) -> Option<i32> {
        update(support, version, now).map(|target| target.kind.version)
    }

    #[test]
    fn batches_only_for_supported_versions() {
        let mut broker = BatchSupport::new(true);
        for (version, supported) in [(252, false), (273, true), (409, true), (413, false)] {
            assert_eq!(batch_version(&mut broker, version, S), supported.then_some(version));
            assert_eq!(broker.current(S).is_some(), supported);
        }
        assert_eq!(BatchSupport::new(true).update(&config(407), || None, S), None);
        assert_eq!(update(&mut BatchSupport::new(false), 407, S), None, "--storm-batches off");
    }

    #[test]
    fn batches_end_when_the_broker_restarts_with_settings_that_lose_them() {
        let kind = BrokerKind { version: 373, commit_log: CommitLog::DLedger };
        let dledger = BrokerConfig { kind, ..config(373) };
        let small_files = BrokerConfig { commit_log_file_size: Some(1 << 20), ..config(373) };
        for restarted in [dledger, small_files] {
            let mut broker = BatchSupport::new(true);
            let before = update(&mut broker, 373, S).unwrap();
            assert!(!before.applies_to(&restarted));
            assert_eq!(broker.update(&restarted, || Some("c".to_owned()), S), None);
        }
    }

    #[test]
    fn accepted_batch_is_remembered_until_version_changes() {
        let mut broker = BatchSupport::new(true);
        broker.on_batch_accepted();
        for version in [353, 407] {
            let has_accepted =
                |broker: &mut BatchSupport| update(broker, version, S).unwrap().has_accepted_batch;
            assert!(!has_accepted(&mut broker));
            broker.on_batch_accepted();
            assert!(has_accepted(&mut broker));
        }
    }

    #[test]
    fn rejected_batch_is_remembered_until_version_changes() {
        let mut broker = BatchSupport::new(true);
        let target = update(&mut broker, 353, S).unwrap();
        broker.on_batch_rejected(&target, S);
        assert_eq!(batch_version(&mut broker, 353, 600 * S), None);
        assert_eq!(broker.current(600 * S), None);
        assert_eq!(batch_version(&mut broker, 407, 600 * S), Some(407));
        assert_eq!(batch_version(&mut broker, 353, 601 * S), Some(353));
    }
}
