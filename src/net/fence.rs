//! Discards the requests that have waited while a standby may have replaced this proxy.
//!
//! Their callers have given up and gone to the standby. An abandoned cancel would then reach a
//! later message, and an abandoned send would escape a later cancel.
//!
//! The journal extends a deadline while it is in contact with its queues. When the deadline passes,
//! the fence is raised once, and every connection from before that moment is closed.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::watch;

use crate::clock::since_boot;

const NO_DEADLINE: u64 = 0;

/// Clones share the state. Times are on the [`since_boot`] clock.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fence {
    deadline_us: Arc<AtomicU64>,
    raised_at: watch::Sender<Duration>,
}

/// Identifies work begun since the fence was last raised. Raising it again invalidates the token.
#[derive(Clone)]
pub(crate) struct FenceToken {
    fence: Fence,
    raised_at: Duration,
}

fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

impl Fence {
    /// Extends the deadline. If the old one has passed, raises the fence first.
    pub(crate) fn extend(&self, deadline: Duration) {
        self.check();
        // A response from before a freeze must not raise the fence a second time.
        if deadline > since_boot() {
            self.deadline_us.fetch_max(micros(deadline), Ordering::AcqRel);
        }
    }

    pub(crate) fn clear_deadline(&self) {
        self.check();
        self.deadline_us.store(NO_DEADLINE, Ordering::Release);
    }

    /// Raises the fence if its deadline has passed. Returns when it was last raised, or zero.
    pub(crate) fn check(&self) -> Duration {
        let deadline_us = self.deadline_us.load(Ordering::Acquire);
        if deadline_us != NO_DEADLINE && micros(since_boot()) >= deadline_us {
            self.raise(deadline_us);
        }
        *self.raised_at.borrow()
    }

    /// Clears the deadline under the lock, so a thread that sees it cleared also sees the new
    /// `raised_at`.
    fn raise(&self, deadline_us: u64) {
        let is_first = self.raised_at.send_if_modified(|raised_at| {
            let is_first = self
                .deadline_us
                .compare_exchange(deadline_us, NO_DEADLINE, Ordering::AcqRel, Ordering::Acquire)
                .is_ok();
            if is_first {
                *raised_at = since_boot();
            }
            is_first
        });
        if is_first {
            tracing::warn!("a standby may have taken over; closing the connections of all clients");
        }
    }

    pub(crate) fn token(&self) -> FenceToken {
        FenceToken { fence: self.clone(), raised_at: self.check() }
    }
}

impl FenceToken {
    pub(crate) fn is_fenced(&self) -> bool {
        self.fence.check() != self.raised_at
    }

    pub(crate) fn renew(&mut self) {
        self.raised_at = self.fence.check();
    }

    /// Runs `work` until the fence is raised. The deadline is checked before each step, so nothing
    /// runs after a freeze.
    pub(crate) async fn guard<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut changes = self.fence.raised_at.subscribe();
        let mut raised = pin!(changes.wait_for(|at| *at != self.raised_at));
        let mut work = pin!(work);
        poll_fn(|context| {
            if self.is_fenced() || raised.as_mut().poll(context).is_ready() {
                return Poll::Ready(None);
            }
            work.as_mut().poll(context).map(Some)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn pass_deadline(fence: &Fence) {
        fence.deadline_us.store(1, Ordering::Release);
    }

    #[test]
    fn a_late_response_does_not_raise_the_fence() {
        let fence = Fence::default();
        let token = fence.token();
        fence.extend(since_boot());
        assert!(!token.is_fenced());
    }

    #[tokio::test]
    async fn a_passed_deadline_ends_only_the_earlier_work() {
        let fence = Fence::default();
        fence.extend(since_boot() + HOUR);
        let earlier = fence.token();
        assert_eq!(earlier.guard(ready(1)).await, Some(1));

        pass_deadline(&fence);
        // The extension comes too late.
        fence.extend(since_boot() + HOUR);
        assert_eq!(earlier.guard(ready(2)).await, None);
        assert_eq!(fence.token().guard(ready(3)).await, Some(3));
    }

    #[tokio::test]
    async fn waiting_work_is_woken() {
        let fence = Fence::default();
        let token = fence.token();
        let raise = async {
            pass_deadline(&fence);
            fence.check();
        };
        let (result, ()) = tokio::join!(biased; token.guard(pending::<()>()), raise);
        assert_eq!(result, None);
    }
}
