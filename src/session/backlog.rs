//! Finds the sends that a producer may have written while a standby responded in place of this proxy.
//!
//! Two independent signs show that a send is new: its connection has no backlog from the absence,
//! and its born time is current. A send with both is not checked, and one with neither is rejected
//! unless the check succeeds. The latter holds for as long as its connection lasts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::clock::EpochMs;
use crate::journal::LastAbsence;
use crate::sync::Mutex;
use crate::timers::IfUnknown;

/// A connection may have waited in the listen queue when the absence ended.
const ACCEPT_DELAY: Duration = Duration::from_secs(1);
/// The total wait for data after which a backlog has drained. TCP delivers it without a pause once
/// its first bytes have arrived.
const DRAINED_AFTER: Duration = Duration::from_secs(2);
/// A producer whose clock is further ahead may have sent the message at any time.
const MAX_CLOCK_LEAD_MS: i64 = 1_000;

/// The times of one send.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timestamps {
    /// By the producer's clock.
    pub(super) born_ms: Option<EpochMs>,
    /// Corrected for the offset of the producer's clock, as far as its connection has shown that.
    pub(super) sent_ms: EpochMs,
    pub(super) arrival_ms: EpochMs,
}

/// The state of one client connection.
pub(super) struct ConnectionBacklog {
    /// On the [`crate::clock::since_boot`] clock.
    accepted_at: Duration,
    /// Spares the read loop the clock and the lock.
    is_draining: AtomicBool,
    /// When the absence ended, and the total wait for data since the first send after that.
    progress: Mutex<(Duration, Duration)>,
}

impl ConnectionBacklog {
    pub(super) fn new(accepted_at: Duration) -> Self {
        Self { accepted_at, is_draining: AtomicBool::new(false), progress: Mutex::default() }
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Call it after each wait for data that began while the connection was draining.
    pub(super) fn record_wait(&self, wait: Duration) {
        let (_, waited) = &mut *self.progress.lock();
        *waited += wait;
        self.is_draining.store(*waited < DRAINED_AFTER, Ordering::Relaxed);
    }

    /// Like [`Self::is_draining`], but the first send after an absence starts the count.
    fn is_draining_since(&self, absence_end: Duration) -> bool {
        let mut progress = self.progress.lock();
        if progress.0 != absence_end {
            *progress = (absence_end, Duration::ZERO);
            self.is_draining.store(true, Ordering::Relaxed);
        }
        self.is_draining()
    }

    /// `None` if the current send needs no check.
    pub(super) fn check_for(&self, absence: LastAbsence, send: Timestamps) -> Option<IfUnknown> {
        let has_backlog = self.accepted_at <= absence.ended_at + ACCEPT_DELAY
            && self.is_draining_since(absence.ended_at);
        let is_old = send.sent_ms < absence.ended_ms;
        if !absence.is_recent {
            // Each of the two times can be wrong alone.
            let looks_old = has_backlog && send.born_ms.is_some_and(|ms| ms < absence.ended_ms);
            return match (is_old, looks_old) {
                (true, true) => Some(IfUnknown::Reject),
                (true, false) | (false, true) => Some(IfUnknown::Accept),
                (false, false) => None,
            };
        }
        let current = absence.ended_ms..=send.arrival_ms.saturating_add(MAX_CLOCK_LEAD_MS);
        let is_current = !is_old && send.born_ms.is_some_and(|ms| current.contains(&ms));
        match (has_backlog, is_current) {
            (false, true) => None,
            (true, false) => Some(IfUnknown::Reject),
            (true, true) | (false, false) => Some(IfUnknown::Accept),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::IfUnknown::{Accept, Reject};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    const NOW_MS: EpochMs = 30_000;
    const WITH_BACKLOG: [Option<IfUnknown>; 4] =
        [Some(Reject), Some(Accept), Some(Reject), Some(Reject)];
    const WITHOUT_BACKLOG: [Option<IfUnknown>; 4] =
        [Some(Accept), None, Some(Accept), Some(Accept)];

    fn ended_at(second: u32) -> LastAbsence {
        LastAbsence {
            since_ms: 0,
            ended_ms: 1_000 * i64::from(second),
            ended_at: second * SECOND,
            is_recent: true,
        }
    }

    /// For an old, a current and a future born time, and for none.
    fn checks(backlog: &ConnectionBacklog, absence: LastAbsence) -> [Option<IfUnknown>; 4] {
        [Some(absence.ended_ms - 1), Some(NOW_MS), Some(NOW_MS + 1_001), None]
            .map(|born_ms| backlog.check_for(absence, send(born_ms, NOW_MS)))
    }

    fn send(born_ms: Option<EpochMs>, sent_ms: EpochMs) -> Timestamps {
        Timestamps { born_ms, sent_ms, arrival_ms: NOW_MS }
    }

    #[test]
    fn a_clock_that_is_ahead_does_not_hide_an_old_send() {
        let old = send(Some(NOW_MS), 9_000);
        assert_eq!(ConnectionBacklog::new(SECOND).check_for(ended_at(10), old), Some(Reject));
    }

    #[test]
    fn an_old_send_on_an_old_connection_is_checked_however_late_it_is() {
        let absence = LastAbsence { is_recent: false, ..ended_at(10) };
        let old = send(Some(9_000), 9_000);
        let backlog = ConnectionBacklog::new(SECOND);
        assert_eq!(backlog.check_for(absence, old), Some(Reject));
        assert_eq!(backlog.check_for(absence, send(Some(9_000), NOW_MS)), Some(Accept));
        assert_eq!(backlog.check_for(absence, send(Some(NOW_MS), 9_000)), Some(Accept));
        assert_eq!(backlog.check_for(absence, send(Some(NOW_MS), NOW_MS)), None);
        let later = ConnectionBacklog::new(12 * SECOND);
        assert_eq!(later.check_for(absence, old), Some(Accept));
        assert_eq!(later.check_for(absence, send(Some(0), NOW_MS)), None);
    }

    #[test]
    fn only_a_wait_after_the_first_send_ends_the_backlog() {
        let backlog = ConnectionBacklog::new(SECOND);
        assert!(!backlog.is_draining());
        assert_eq!(checks(&backlog, ended_at(10)), WITH_BACKLOG);
        backlog.record_wait(SECOND);
        assert_eq!(checks(&backlog, ended_at(10)), WITH_BACKLOG);
        backlog.record_wait(SECOND);
        assert_eq!(checks(&backlog, ended_at(10)), WITHOUT_BACKLOG);
        assert_eq!(checks(&backlog, ended_at(20)), WITH_BACKLOG, "each absence leaves its own");
    }

    #[test]
    fn a_later_connection_has_no_backlog() {
        assert_eq!(checks(&ConnectionBacklog::new(11 * SECOND), ended_at(10)), WITH_BACKLOG);
        assert_eq!(checks(&ConnectionBacklog::new(12 * SECOND), ended_at(10)), WITHOUT_BACKLOG);
    }
}
