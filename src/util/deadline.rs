//! The time by which a client's request must have its response.
//!
//! A request gets one [`Deadline`] when it arrives, and each of its steps waits for the step's own
//! cap or for the remainder, whichever is less. The protocol does not carry the client's timeout,
//! so the deadline assumes the shortest default.

use std::pin::Pin;
use std::time::Duration;

use futures_util::future::poll_immediate;
use tokio::time::{Instant, timeout_at};

use super::slowdown::RequestTimeout;

/// Clients time out after 3 s. The rest is for the network. Without a deadline, this is the limit for
/// each step that has no cap of its own.
pub(crate) const REQUEST_TIME: RequestTimeout = RequestTimeout::from_millis(2_800);

/// When a request's client stops waiting. It is a plain value, and starts no timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    /// For work that no client waits for, such as a one-way send.
    pub(crate) const NONE: Self = Self(None);

    /// The deadline of a request whose first byte was read at `arrival`.
    pub(crate) fn from_arrival(arrival: Instant) -> Self {
        Self(Some(arrival + REQUEST_TIME.get()))
    }

    /// For the simulation, whose clients wait for less time.
    #[cfg(test)]
    pub(crate) fn after(time: Duration) -> Self {
        Self(Some(Instant::now() + time))
    }

    /// Gives work without a deadline that of a request that arrives now.
    pub(crate) fn or_from_now(self) -> Self {
        Self(Some(self.step_end()))
    }

    pub(crate) fn instant(self) -> Option<Instant> {
        self.0
    }

    pub(crate) fn has_passed(self) -> bool {
        self.0.is_some_and(|at| Instant::now() >= at)
    }

    pub(crate) fn remaining(self) -> Option<Duration> {
        self.0.map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// The earlier of the deadline and `limit`.
    pub(crate) fn cap(self, limit: Instant) -> Instant {
        self.0.map_or(limit, |at| at.min(limit))
    }

    /// When a step must end that starts now, and has no cap of its own.
    pub(crate) fn step_end(self) -> Instant {
        self.0.unwrap_or_else(|| Instant::now() + REQUEST_TIME.get())
    }

    /// The deadline for the steps before one that needs `reserve`.
    pub(crate) fn leaving(self, reserve: RequestTimeout) -> Self {
        Self(self.0.map(|at| at - reserve.get()))
    }

    /// Waits for a step until the deadline. A step that is ready at once gets no timer.
    pub(crate) async fn limit<F: Future>(self, mut step: Pin<&mut F>) -> Option<F::Output> {
        let Some(at) = self.0 else { return Some(step.await) };
        if let Some(output) = poll_immediate(step.as_mut()).await {
            return Some(output);
        }
        Box::pin(timeout_at(at, step)).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_steps_of_a_request_share_its_time() {
        let (start, total) = (Instant::now(), REQUEST_TIME.get());
        let (deadline, step) = (Deadline::from_arrival(start), total * 3 / 4);
        assert_eq!(deadline.limit(pin!(sleep(step))).await, Some(()));
        assert_eq!((deadline.remaining(), deadline.has_passed()), (Some(total / 4), false));
        assert_eq!(deadline.limit(pin!(sleep(step))).await, None);
        assert_eq!((start.elapsed(), deadline.has_passed()), (total, true));
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_deadline_each_step_has_the_whole_time() {
        let total = REQUEST_TIME.get();
        assert_eq!(Deadline::NONE.limit(pin!(sleep(total * 2))).await, Some(()));
        assert!(!Deadline::NONE.has_passed());
        assert_eq!(Deadline::NONE.step_end(), Instant::now() + total);
    }

    /// A timer would panic outside a runtime.
    #[test]
    fn a_ready_step_needs_no_timer() {
        let deadline = Deadline::from_arrival(Instant::now());
        assert_eq!(deadline.limit(pin!(async { 7 })).now_or_never(), Some(Some(7)));
    }
}
