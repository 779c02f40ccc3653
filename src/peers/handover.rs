//! Tracks whether a queue may be changing owners, so that the coordinator repeats a request.
//!
//! A planned stop or a handback leaves a queue without an owner for a fraction of a second. A crash
//! looks the same at first, so requests wait only shortly after an owner goes missing.

use std::time::Duration;

use parking_lot::Mutex;

use super::{Extent, Missing, Peers};

/// Leaves time for another attempt within the 3 s for which clients wait.
pub(super) const MAX_WAIT: Duration = Duration::from_millis(1_500);

/// The latest period during which an owner was missing.
#[derive(Default)]
pub(super) struct Handover(Mutex<Option<Observed>>);

/// Times are on the [`crate::clock::since_boot`] clock.
struct Observed {
    missing: Vec<Missing>,
    first: Duration,
    last: Duration,
}

impl Handover {
    /// `missing` has the silent peers and the journals that are changing owners.
    pub(super) fn observe(&self, missing: Vec<Missing>, now: Duration) {
        match &mut *self.0.lock() {
            None if missing.is_empty() => {}
            // The period has ended. After a quick restart, the handback looks like the takeover, and
            // needs its own wait. `first` stays for the requests that are about to repeat.
            Some(it) if missing.is_empty() => it.missing.clear(),
            Some(it) if it.missing == missing && now < it.last + MAX_WAIT => it.last = now,
            state => *state = Some(Observed { missing, first: now, last: now }),
        }
    }

    pub(super) fn may_be_running(&self, now: Duration) -> bool {
        self.0.lock().as_ref().is_some_and(|it| now < it.first + MAX_WAIT)
    }
}

impl Peers {
    /// For how long a request is repeated across a handover.
    pub(crate) fn handover_limit(&self) -> Duration {
        self.transport.handover_limit()
    }

    pub(super) fn handover_of(&self, extent: Option<Extent>) -> &Handover {
        match extent {
            Some(Extent::Overview) => &self.list_handover,
            Some(Extent::AllMessages) => &self.import_handover,
            Some(Extent::Names | Extent::Cancels) | None => &self.handover,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_state_makes_requests_wait() {
        let handover = Handover::default();
        let observe = |missing: &[&str], seconds| {
            let now = Duration::from_secs(seconds);
            handover
                .observe(missing.iter().map(|it| Missing::Owner((*it).to_owned())).collect(), now);
            handover.may_be_running(now)
        };
        assert!(!observe(&[], 10));
        assert_eq!([10, 11, 12, 13].map(|at| observe(&["a"], at)), [true, true, false, false]);
        assert!(observe(&["b"], 13));
        assert!(observe(&["b"], 100));
    }

    #[test]
    fn a_handback_soon_after_a_takeover_has_its_own_wait() {
        let (handover, at) = (Handover::default(), Duration::from_millis);
        let changing = || vec![Missing::Journal("a".to_owned())];
        handover.observe(changing(), at(0));
        handover.observe(changing(), at(200));
        handover.observe(Vec::new(), at(201));
        assert!(handover.may_be_running(at(202)));
        assert!(!handover.may_be_running(at(1_600)));
        handover.observe(changing(), at(1_600));
        assert!(handover.may_be_running(at(1_600)));
    }
}
