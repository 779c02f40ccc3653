//! Tests of the commit queue.

use super::*;
use crate::clock::ManualClock;
use crate::metrics::Metrics;
use crate::store::hold_outcome::HoldCallback;
use crate::store::tests::hold;

/// While the writer encodes holds, they are neither queued nor in flight.
#[test]
fn idle_watchdog_wakes_when_holds_go_in_flight() {
    let (clock, stall) = (ManualClock::new(0), Duration::from_millis(30));
    let counts = Arc::new(PendingCounts::new(1, &Metrics::new()));
    let queue = Arc::new(CommitQueue::new(Arc::new(clock.clone()), stall, counts));
    queue.open();
    let (sender, outcome) = std::sync::mpsc::channel();
    let callback: HoldCallback = Box::new(move |outcome| sender.send(outcome).unwrap());
    queue.push(std::iter::once((hold(0, b""), 8, callback)));
    let taken = queue.take_holds(1, 8).unwrap();
    let watchdog = Arc::clone(&queue);
    let watchdog = std::thread::spawn(move || watchdog.run_watchdog());
    while !queue.state.lock().watchdog_idle {
        std::thread::yield_now();
    }
    queue.mark_in_flight(taken.into_iter().map(|queued| (TimerId(7), queued.waiter)));
    clock.advance(stall);
    let stalled = Outcome::Unconfirmed { id: TimerId(7), why: HoldError::Stalled(30) };
    assert_eq!(outcome.recv_timeout(Duration::from_secs(20)), Ok(stalled));
    queue.close();
    watchdog.join().unwrap();
}

#[test]
fn a_stuck_disk_rejects_holds_at_once_and_explains_timeouts() {
    let stall = HOLD_TIMEOUT.get();
    let counts = Arc::new(PendingCounts::new(9, &Metrics::new()));
    let queue = CommitQueue::new(Arc::new(ManualClock::new(0)), stall, counts);
    queue.open();
    for (elapsed, is_stuck) in [(Duration::ZERO, false), (stall, true)] {
        queue.state.lock().pace.begin(since_boot() - elapsed, true);
        let (sender, outcome) = std::sync::mpsc::channel();
        let callback: HoldCallback = Box::new(move |outcome| sender.send(outcome).unwrap());
        queue.push(std::iter::once((hold(0, b""), 8, callback)));
        let rejected = is_stuck.then(|| Outcome::Refused(HoldError::stalled(stall)));
        assert_eq!(outcome.try_recv().ok(), rejected);
        queue.record_change_timeout(stall);
        assert_eq!(queue.change_timed_out_at().is_some(), is_stuck);
    }
}
