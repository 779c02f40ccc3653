//! What is known of a broker by which messages are put into requests for it.
//!
//! Pure: times are arguments. Owned by the courier of that broker.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::remoting::header::LAST_4;

/// Releases whose brokers get batches: from 4.3.0 on.
const RELEASES: RangeInclusive<i32> = 273..=LAST_4;
/// How long a broker that refused a batch, and then took its message alone, gets none.
const REFUSES_FOR: Duration = Duration::from_secs(600);

/// A broker that takes batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Taker {
    /// As in the headers of its answers.
    pub(super) release: i32,
    /// The name of its cluster.
    pub(super) cluster: String,
    /// It has taken one.
    pub(super) proven: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Acquaintance {
    /// Whether anybody gets batches.
    batches: bool,
    taker: Option<Arc<Taker>>,
    /// It refuses them, being of that release, until then at least.
    refuses: Option<(i32, Duration)>,
}

impl Acquaintance {
    pub(super) fn new(batches: bool) -> Self {
        Self { batches, taker: None, refuses: None }
    }

    /// Whether it matters for every message which release the broker is.
    pub(super) fn is_wanted(&self) -> bool {
        self.batches
    }

    /// The broker as it is now, if it takes batches.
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

    /// The broker as it was when it was last looked at, if it takes batches.
    pub(super) fn last(&self, now: Duration) -> Option<Arc<Taker>> {
        let refuses = |taker: &&Arc<Taker>| {
            self.refuses.is_some_and(|(release, until)| release == taker.release && now < until)
        };
        self.taker.as_ref().filter(|taker| !refuses(taker)).cloned()
    }

    /// It has taken a batch: one that it refuses may be too large for it.
    pub(super) fn took_a_batch(&mut self) {
        if let Some(taker) = self.taker.as_mut().filter(|taker| !taker.proven) {
            Arc::make_mut(taker).proven = true;
        }
    }

    /// It refused a message in a batch and took the same one alone. DLedger brokers up to 4.7 do so with
    /// every message.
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
