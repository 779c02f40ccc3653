//! Tracks whether a broker accepts batch sends.
//!
//! Owned by the broker's worker. It reads no clock: times are passed in.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::remoting::header::LAST_4;

/// Version codes of the brokers that get batches: 4.x, from 4.3.0.
const RELEASES: RangeInclusive<i32> = 273..=LAST_4;
/// How long batching is disabled after a broker rejects a batch but accepts the plain send.
const REFUSES_FOR: Duration = Duration::from_secs(600);

/// A broker that supports batch sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Taker {
    /// The version code from its response headers.
    pub(super) release: i32,
    /// The name of its cluster.
    pub(super) cluster: String,
    /// Whether it has accepted at least one batch.
    pub(super) proven: bool,
}

#[derive(Debug)]
pub(super) struct Acquaintance {
    /// False with `--storm-batches off`.
    batches: bool,
    taker: Option<Arc<Taker>>,
    /// The broker version that rejected a batch, and the time until which it gets none.
    refuses: Option<(i32, Duration)>,
}

impl Acquaintance {
    pub(super) fn new(batches: bool) -> Self {
        Self { batches, taker: None, refuses: None }
    }

    /// Whether batching is enabled. If so, the broker version is needed for every send.
    pub(super) fn is_wanted(&self) -> bool {
        self.batches
    }

    /// Records the broker's current version, and returns the broker if it supports batches.
    pub(super) fn taker(
        &mut self,
        release: Option<i32>,
        cluster: impl FnOnce() -> Option<String>,
        now: Duration,
    ) -> Option<Arc<Taker>> {
        let release = release.filter(|release| self.batches && RELEASES.contains(release))?;
        if self.taker.as_ref().is_none_or(|taker| taker.release != release) {
            self.taker = Some(Arc::new(Taker { release, cluster: cluster()?, proven: false }));
        }
        self.last(now)
    }

    /// Returns the broker as of the last update, if it supports batches.
    pub(super) fn last(&self, now: Duration) -> Option<Arc<Taker>> {
        let refuses = |taker: &&Arc<Taker>| {
            self.refuses.is_some_and(|(release, until)| release == taker.release && now < until)
        };
        self.taker.as_ref().filter(|taker| !refuses(taker)).cloned()
    }

    /// Records an accepted batch. A later rejection may then only mean that a batch was too large.
    pub(super) fn took_a_batch(&mut self) {
        if let Some(taker) = self.taker.as_mut().filter(|taker| !taker.proven) {
            Arc::make_mut(taker).proven = true;
        }
    }

    /// Records that the broker rejected a message in a batch but accepted it in a plain send.
    /// DLedger brokers up to 4.7 do this for every message.
    pub(super) fn refused_a_batch(&mut self, taker: &Taker, now: Duration) {
        self.refuses = Some((taker.release, now.saturating_add(REFUSES_FOR)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn known(acquaintance: &mut Acquaintance, release: i32, now: Duration) -> Option<i32> {
        let taker = acquaintance.taker(Some(release), || Some("c".to_owned()), now);
        taker.map(|taker| taker.release)
    }

    #[test]
    fn batches_go_to_releases_that_are_known_to_take_them() {
        let mut broker = Acquaintance::new(true);
        for (release, takes) in [(272, false), (273, true), (407, true), (411, true), (412, false)]
        {
            assert_eq!(known(&mut broker, release, S), takes.then_some(release));
        }
        assert_eq!(broker.taker(None, || Some("c".to_owned()), S), None);
        assert_eq!(Acquaintance::new(true).taker(Some(407), || None, S), None);
        assert_eq!(known(&mut Acquaintance::new(false), 407, S), None, "--storm-batches off");
    }

    #[test]
    fn one_that_has_taken_a_batch_is_proven_until_it_is_another_release() {
        let mut broker = Acquaintance::new(true);
        broker.took_a_batch();
        for release in [353, 407] {
            let proven = |broker: &mut Acquaintance| {
                broker.taker(Some(release), || Some("c".to_owned()), S).unwrap().proven
            };
            assert!(!proven(&mut broker));
            broker.took_a_batch();
            assert!(proven(&mut broker));
        }
    }

    #[test]
    fn one_that_refuses_them_is_remembered_until_it_is_another_release() {
        let mut broker = Acquaintance::new(true);
        let taker = broker.taker(Some(353), || Some("c".to_owned()), S).unwrap();
        broker.refused_a_batch(&taker, S);
        assert_eq!(known(&mut broker, 353, 600 * S), None);
        assert_eq!(broker.last(600 * S), None);
        assert_eq!(known(&mut broker, 407, 600 * S), Some(407));
        assert_eq!(known(&mut broker, 353, 601 * S), Some(353));
    }
}
