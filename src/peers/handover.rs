//! Tracks whether a queue may be changing owners, so that the coordinator repeats a request.
//!
//! A planned stop or a handback briefly leaves a queue without an owner. A fault looks the same at
//! first, but lasts. So all requests share one wait, which begins when an owner goes missing.

use std::time::Duration;

use parking_lot::Mutex;

use super::{Extent, Missing, Peers};
use crate::clock::since_boot;
use crate::util::deadline::Deadline;

/// The wait for a silent peer or an unread journal. After a planned stop, a standby reports the
/// journal as changing owners well within this time.
const FAULT_WAIT: Duration = Duration::from_millis(1_500);
/// The wait once a responding proxy reports that a journal changes owners. It outlasts a request's
/// deadline, and is the time within which the usual latency must return after a takeover.
const CHANGE_WAIT: Duration = Duration::from_secs(3);
/// The time to leave for an attempt in which every peer responds.
const ATTEMPT_TIME: Duration = Duration::from_millis(100);

/// The latest period during which an owner was missing.
#[derive(Default)]
pub(super) struct Handover(Mutex<Option<Observed>>);

/// Times are on the [`since_boot`] clock.
struct Observed {
    missing: Vec<Missing>,
    wait_end: Duration,
    last: Duration,
}

impl Handover {
    /// `missing` has the silent peers and the journals that are changing owners, as found by an
    /// exchange that has taken from `started` to `now`. Without `is_changing`, its journals are only
    /// unread, which is a fault.
    pub(super) fn observe(
        &self,
        missing: Vec<Missing>,
        is_changing: bool,
        started: Duration,
        now: Duration,
    ) {
        let wait = if is_changing { CHANGE_WAIT } else { FAULT_WAIT };
        match &mut *self.0.lock() {
            None if missing.is_empty() => {}
            // The period has ended. After a quick restart, the handback looks like the takeover, and
            // needs its own wait. `wait_end` stays for the requests that are about to repeat.
            Some(it) if missing.is_empty() => it.missing.clear(),
            Some(it) if it.missing == missing && started < it.last + wait => it.last = now,
            state => *state = Some(Observed { missing, wait_end: now + wait, last: now }),
        }
    }

    fn may_be_running(&self, now: Duration) -> bool {
        self.0.lock().as_ref().is_some_and(|it| now < it.wait_end)
    }

    fn has_silent_peer(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|it| !it.missing.iter().all(is_journal))
    }
}

fn is_journal(missing: &Missing) -> bool {
    matches!(missing, Missing::Journal(_))
}

impl Peers {
    /// Whether a handover may be running, and an attempt after `pause` would end before the deadline.
    pub(super) fn may_repeat(
        &self,
        extent: Option<Extent>,
        pause: Duration,
        deadline: Deadline,
    ) -> bool {
        let handover = self.handover_of(extent);
        let attempt_time = match handover.has_silent_peer() {
            true => ATTEMPT_TIME.max(self.transport.time_to_detect_silence()),
            false => ATTEMPT_TIME,
        };
        handover.may_be_running(since_boot())
            && deadline.remaining().is_none_or(|remaining| remaining > pause + attempt_time)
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
            let missing = missing.iter().map(|it| Missing::Owner((*it).to_owned())).collect();
            handover.observe(missing, false, now, now);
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
        let observe = |missing, millis| handover.observe(missing, true, at(millis), at(millis));
        observe(changing(), 0);
        observe(changing(), 200);
        observe(Vec::new(), 201);
        assert!(handover.may_be_running(at(202)));
        assert!(!handover.may_be_running(at(3_100)));
        observe(changing(), 3_100);
        assert!(handover.may_be_running(at(3_100)));
    }

    #[test]
    fn a_slow_exchange_does_not_restart_the_wait() {
        let (handover, at) = (Handover::default(), Duration::from_secs);
        let silent = || vec![Missing::Owner("a".to_owned())];
        handover.observe(silent(), false, at(0), at(5));
        assert!(handover.may_be_running(at(5)));
        handover.observe(silent(), false, at(5), at(10));
        assert!(!handover.may_be_running(at(10)));
    }
}
