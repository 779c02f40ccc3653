//! Lets an append wait for the senders that the previous one has confirmed.
//!
//! Otherwise synchronous senders split into two groups, and each request waits for two appends.

use std::ops::Range;
use std::time::Duration;

/// An append can take seconds while a slave is slow.
const MAX_LINGER: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(super) struct Linger {
    missing_requests: usize,
    deadline: Duration,
}

impl Linger {
    /// Waits for as many requests as the append had, for at most its duration.
    pub(super) fn after(requests: usize, append: Range<Duration>) -> Self {
        let wait = append.end.saturating_sub(append.start).min(MAX_LINGER);
        Self { missing_requests: requests, deadline: append.end + wait }
    }

    pub(super) fn on_queued(&mut self, requests: usize) {
        self.missing_requests = self.missing_requests.saturating_sub(requests);
    }

    /// `None` once all expected requests are queued.
    pub(super) fn deadline(&self) -> Option<Duration> {
        (self.missing_requests > 0).then_some(self.deadline)
    }
}
