//! Tracks whether a broker accepts batch sends.
//!
//! Owned by the broker's worker. It reads no clock: times are passed in.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::remoting::header::LAST_4X_VERSION;

/// Version codes of the brokers that get batches: 4.x, from 4.3.0.
const BATCH_VERSIONS: RangeInclusive<i32> = 273..=LAST_4X_VERSION;
/// How long batching is disabled after a broker rejects a batch but accepts the plain send.
const BATCH_RETRY_DELAY: Duration = Duration::from_secs(600);

/// A broker that supports batch sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BatchTarget {
    /// The version code from its response headers.
    pub(super) version: i32,
    /// The name of its cluster.
    pub(super) cluster: String,
    /// Whether it has accepted at least one batch.
    pub(super) has_accepted_batch: bool,
}

#[derive(Debug)]
pub(super) struct BatchSupport {
    /// False with `--storm-batches off`.
    enabled: bool,
    target: Option<Arc<BatchTarget>>,
    /// The broker version that rejected a batch, and the time until which it gets none.
    rejected: Option<(i32, Duration)>,
}

impl BatchSupport {
    pub(super) fn new(enabled: bool) -> Self {
        Self { enabled, target: None, rejected: None }
    }

    /// Whether batching is enabled. If so, the broker version is needed for every send.
    pub(super) fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Records the broker's current version, and returns the broker if it supports batches.
    pub(super) fn update(
        &mut self,
        version: Option<i32>,
        cluster: impl FnOnce() -> Option<String>,
        now: Duration,
    ) -> Option<Arc<BatchTarget>> {
        let version = version.filter(|version| self.enabled && BATCH_VERSIONS.contains(version))?;
        if self.target.as_ref().is_none_or(|target| target.version != version) {
            self.target = Some(Arc::new(BatchTarget {
                version,
                cluster: cluster()?,
                has_accepted_batch: false,
            }));
        }
        self.current(now)
    }

    /// Returns the broker as of the last update, if it supports batches.
    pub(super) fn current(&self, now: Duration) -> Option<Arc<BatchTarget>> {
        let is_rejected = |target: &&Arc<BatchTarget>| {
            self.rejected.is_some_and(|(version, until)| version == target.version && now < until)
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
    /// DLedger brokers up to 4.7 do this for every message.
    pub(super) fn on_batch_rejected(&mut self, target: &BatchTarget, now: Duration) {
        self.rejected = Some((target.version, now.saturating_add(BATCH_RETRY_DELAY)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn batch_version(support: &mut BatchSupport, version: i32, now: Duration) -> Option<i32> {
        let target = support.update(Some(version), || Some("c".to_owned()), now);
        target.map(|target| target.version)
    }

    #[test]
    fn batches_only_for_supported_versions() {
        let mut broker = BatchSupport::new(true);
        for (version, supported) in
            [(272, false), (273, true), (407, true), (411, true), (412, false)]
        {
            assert_eq!(batch_version(&mut broker, version, S), supported.then_some(version));
        }
        assert_eq!(broker.update(None, || Some("c".to_owned()), S), None);
        assert_eq!(BatchSupport::new(true).update(Some(407), || None, S), None);
        assert_eq!(
            batch_version(&mut BatchSupport::new(false), 407, S),
            None,
            "--storm-batches off"
        );
    }

    #[test]
    fn accepted_batch_is_remembered_until_version_changes() {
        let mut broker = BatchSupport::new(true);
        broker.on_batch_accepted();
        for version in [353, 407] {
            let has_accepted = |broker: &mut BatchSupport| {
                broker.update(Some(version), || Some("c".to_owned()), S).unwrap().has_accepted_batch
            };
            assert!(!has_accepted(&mut broker));
            broker.on_batch_accepted();
            assert!(has_accepted(&mut broker));
        }
    }

    #[test]
    fn rejected_batch_is_remembered_until_version_changes() {
        let mut broker = BatchSupport::new(true);
        let target = broker.update(Some(353), || Some("c".to_owned()), S).unwrap();
        broker.on_batch_rejected(&target, S);
        assert_eq!(batch_version(&mut broker, 353, 600 * S), None);
        assert_eq!(broker.current(600 * S), None);
        assert_eq!(batch_version(&mut broker, 407, 600 * S), Some(407));
        assert_eq!(batch_version(&mut broker, 353, 601 * S), Some(353));
    }
}
