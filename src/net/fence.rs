//! Discards the requests that have waited while a standby may have replaced this proxy.
//!
//! Their callers have given up and gone to the standby. An abandoned cancel would then reach a
//! later message, and an abandoned send would escape a later cancel.
//!
//! The fence is raised when one of two deadlines passes, and every connection from before that
//! moment is closed:
//!
//! - The contact deadline is extended by each response from the proxy's journal queues. It passes
//!   once in an outage of the brokers, however long that lasts.
//! - The freeze deadline is extended while the process runs, so it passes in every freeze. It is
//!   short, unless the proxy owns a queue and a standby therefore confirms nothing without it.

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
    deadlines: Arc<Deadlines>,
    raised_at: watch::Sender<Duration>,
}

#[derive(Debug, Default)]
struct Deadlines {
    contact_us: AtomicU64,
    freeze_us: AtomicU64,
    /// The longest freeze that a proxy without a queue may ignore.
    max_freeze: Duration,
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

/// Replaces a deadline that has passed, and returns whether it did.
fn replace_passed(deadline_us: &AtomicU64, now: Duration, next_us: u64) -> bool {
    let old_us = deadline_us.load(Ordering::Acquire);
    old_us != NO_DEADLINE
        && micros(now) >= old_us
        && deadline_us
            .compare_exchange(old_us, next_us, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
}

impl Fence {
    pub(crate) fn new(max_freeze: Duration) -> Self {
        let deadlines = Arc::new(Deadlines { max_freeze, ..Deadlines::default() });
        Self { deadlines, raised_at: watch::Sender::default() }
    }

    /// Reports a response from a queue.
    pub(crate) fn extend_contact(&self, deadline: Duration) {
        self.extend(&self.deadlines.contact_us, deadline);
    }

    /// Reports that no standby can replace this proxy before `deadline`.
    pub(crate) fn extend_ownership(&self, deadline: Duration) {
        self.extend_contact(deadline);
        self.extend(&self.deadlines.freeze_us, deadline);
    }

    /// Reports that the process runs. It must be repeated well within the longest freeze.
    pub(crate) fn keep_alive(&self) {
        self.extend(&self.deadlines.freeze_us, since_boot() + self.deadlines.max_freeze);
    }

    /// If a deadline has passed, raises the fence first.
    fn extend(&self, deadline_us: &AtomicU64, to: Duration) {
        self.check();
        // A response from before a freeze must not raise the fence a second time.
        if to > since_boot() {
            deadline_us.fetch_max(micros(to), Ordering::AcqRel);
        }
    }

    /// Expects no further response from the queues.
    pub(crate) fn end_contact(&self) {
        self.check();
        self.deadlines.contact_us.store(NO_DEADLINE, Ordering::Release);
    }

    /// Raises the fence if a deadline has passed. Returns when it was last raised, or zero.
    pub(crate) fn check(&self) -> Duration {
        let Deadlines { contact_us, freeze_us, .. } = &*self.deadlines;
        let all_us = [contact_us, freeze_us].map(|it| it.load(Ordering::Acquire));
        let earliest_us = all_us.into_iter().filter(|us| *us != NO_DEADLINE).min();
        if earliest_us.is_some_and(|us| micros(since_boot()) >= us) {
            self.raise();
        }
        *self.raised_at.borrow()
    }

    /// Replaces the deadlines under the lock, so a thread that sees the new ones also sees the new
    /// `raised_at`.
    fn raise(&self) {
        let Deadlines { contact_us, freeze_us, max_freeze } = &*self.deadlines;
        let is_first = self.raised_at.send_if_modified(|raised_at| {
            let now = since_boot();
            let has_lost_contact = replace_passed(contact_us, now, NO_DEADLINE);
            let was_frozen = replace_passed(freeze_us, now, micros(now + *max_freeze));
            let is_first = has_lost_contact || was_frozen;
            if is_first {
                *raised_at = now;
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

    /// Runs `work` until the fence is raised. The deadlines are checked before each step, so nothing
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

    use tokio::time::{Instant, advance};

    use super::*;
    use crate::clock::simulate_boot;

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_hours(1);

    fn pass_deadline(fence: &Fence) {
        fence.deadlines.contact_us.store(1, Ordering::Release);
    }

    #[test]
    fn a_late_response_does_not_raise_the_fence() {
        let fence = Fence::default();
        let token = fence.token();
        fence.extend_contact(since_boot());
        assert!(!token.is_fenced());
    }

    #[tokio::test]
    async fn a_passed_deadline_ends_only_the_earlier_work() {
        let fence = Fence::default();
        fence.extend_contact(since_boot() + HOUR);
        let earlier = fence.token();
        assert_eq!(earlier.guard(ready(1)).await, Some(1));

        pass_deadline(&fence);
        // The extension comes too late.
        fence.extend_contact(since_boot() + HOUR);
        assert_eq!(earlier.guard(ready(2)).await, None);
        assert_eq!(fence.token().guard(ready(3)).await, Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_brokers_raise_the_fence_once_and_every_later_freeze_raises_it_again() {
        simulate_boot(Some(Instant::now()));
        let fence = Fence::new(2 * SECOND);
        fence.extend_ownership(6 * SECOND);
        let mut token = fence.token();
        advance(5 * SECOND).await;
        assert!(!token.is_fenced(), "an owner may freeze for longer");

        let mut raised = 0;
        for _ in 0..60 {
            fence.keep_alive();
            raised += u32::from(token.is_fenced());
            token.renew();
            advance(SECOND / 2).await;
        }
        assert_eq!(raised, 1);

        for _ in 0..3 {
            advance(2 * SECOND).await;
            assert!(token.is_fenced());
            token.renew();
        }
        simulate_boot(None);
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
