//! The cancels in an outbox. If a tombstone is delayed, the store records its cancel without
//! waiting for the journal. Otherwise a restart would deliver the message.

use std::collections::VecDeque;
use std::time::Duration;

use crate::store::CancelFallback;
use crate::util::slowdown::RequestTimeout;

/// Shorter than the time after which a request reports a cancel as undecided.
const MAX_WAIT: RequestTimeout = RequestTimeout::from_millis(500);

struct WaitingCancel {
    /// The number of the cancel's change in the outbox.
    number: u64,
    since: Duration,
    on_delay: Option<Box<dyn FnOnce() + Send>>,
    names: Option<Vec<u64>>,
}

#[derive(Default)]
pub(crate) struct WaitingCancels {
    /// Oldest first. The delayed ones precede the others.
    all: VecDeque<WaitingCancel>,
    /// When a cancel was last confirmed.
    progress: Duration,
}

impl WaitingCancels {
    pub(crate) fn push(&mut self, number: u64, fallback: CancelFallback, now: Duration) {
        let CancelFallback { on_delay, names } = fallback;
        self.all.push_back(WaitingCancel { number, since: now, on_delay: Some(on_delay), names });
    }

    /// The ids and key hashes of their messages. `None` unless all are known.
    pub(crate) fn names(&self) -> Option<Vec<u64>> {
        let all: Option<Vec<_>> = self.all.iter().map(|cancel| cancel.names.as_deref()).collect();
        Some(all?.concat())
    }

    pub(crate) fn mark_all_delayed(&mut self) {
        self.mark_delayed_until(Duration::MAX);
    }

    /// Marks overdue cancels as delayed, unless the queue has confirmed a cancel recently.
    pub(crate) fn mark_overdue_delayed(&mut self, now: Duration) {
        if now >= self.progress + MAX_WAIT.get() {
            self.mark_delayed_until(now.saturating_sub(MAX_WAIT.get()));
        }
    }

    fn mark_delayed_until(&mut self, latest: Duration) {
        let first = self.all.partition_point(|cancel| cancel.on_delay.is_none());
        let overdue = self.all.range_mut(first..).take_while(|cancel| cancel.since <= latest);
        overdue.filter_map(|cancel| cancel.on_delay.take()).for_each(|on_delay| on_delay());
    }

    pub(crate) fn confirm(&mut self, last_number: u64, now: Duration) {
        while self.all.pop_front_if(|cancel| cancel.number <= last_number).is_some() {
            self.progress = now;
        }
    }

    pub(crate) fn has_any_before(&self, time: Duration) -> bool {
        self.all.front().is_some_and(|cancel| cancel.since < time)
    }
}
