//! The dispatcher's per-broker state: ready lanes, flow control and failures.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use tokio::sync::mpsc::UnboundedSender;

use super::admin_handle;
use super::flow_control::FlowControl;
use super::send_attempt::SendJob;
use crate::clock::Clock;
use crate::store::{LaneId, LaneKey};

/// Minimum interval between failure warnings for a flapping broker.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of closed lanes whose failure time is remembered.
const MAX_FAILING_LANES: usize = 4_096;

pub(super) struct DispatchBroker {
    pub(super) name: String,
    /// The master's address when the cluster last changed.
    pub(super) master: Option<String>,
    /// The time by which its messages are due.
    pub(super) clock: Arc<dyn Clock>,
    jobs: UnboundedSender<Vec<SendJob>>,
    /// Number of jobs owned by the broker's worker.
    pub(super) in_flight: usize,
    /// Lanes that may be able to send, in round-robin order.
    pub(super) ready: VecDeque<LaneId>,
    /// Lanes that began to back off at this broker, in that order. Some may have recovered since.
    pub(super) backing_off: LruCache<LaneId, ()>,
    pub(super) flow: FlowControl,
    /// Whether a health probe is running.
    pub(super) probing: bool,
    /// The delay before the last health probe.
    pub(super) probe_delay: Option<Duration>,
    /// Lanes that closed while failed over, with the time of their first failure at this broker.
    pub(super) failing: HashMap<Arc<LaneKey>, Duration>,
    outage: Option<Outage>,
    last_logged: Option<Duration>,
}

#[derive(Default)]
struct Outage {
    since: Duration,
    /// The last attempt's error.
    error: String,
    attempts: u64,
    /// The broker did not respond at all, as opposed to reporting that it is busy.
    unreachable: bool,
    logged: bool,
}

impl DispatchBroker {
    pub(super) fn new(
        name: String,
        clock: Arc<dyn Clock>,
        jobs: UnboundedSender<Vec<SendJob>>,
    ) -> Self {
        Self {
            name,
            master: None,
            clock,
            jobs,
            in_flight: 0,
            ready: VecDeque::new(),
            backing_off: LruCache::unbounded(),
            flow: FlowControl::default(),
            probing: false,
            probe_delay: None,
            failing: HashMap::new(),
            outage: None,
            last_logged: None,
        }
    }

    /// Submits a lane's jobs as one unit. If the worker saw only part of a wave, it would send the
    /// rest concurrently.
    pub(super) fn start(&mut self, jobs: Vec<SendJob>) {
        if jobs.is_empty() {
            return;
        }
        self.in_flight += jobs.len();
        jobs.iter().filter(|job| job.is_counted).for_each(|_| self.flow.on_start());
        // The worker only exits early on an error, which also stops the dispatcher.
        drop(self.jobs.send(jobs));
    }

    /// A lane that is already backing off keeps its position.
    pub(super) fn back_off(&mut self, lane: LaneId) {
        if !self.backing_off.contains(&lane) {
            self.backing_off.put(lane, ());
        }
    }

    /// Remembers when a closing lane began to fail, so that it need not wait for the failover delay
    /// again if it reopens.
    pub(super) fn remember_failure(&mut self, lane: &Arc<LaneKey>, since: Duration) {
        if self.failing.len() < MAX_FAILING_LANES {
            self.failing.insert(Arc::clone(lane), since);
        }
    }

    /// Records a failure that the message did not cause. Logs the first failure of an outage.
    pub(super) fn on_failure(&mut self, unreachable: bool, error: &str, now: Duration) {
        let outage = self.outage.get_or_insert(Outage { since: now, ..Outage::default() });
        outage.attempts += 1;
        error.clone_into(&mut outage.error);
        outage.unreachable |= unreachable;
        let suppressed =
            self.last_logged.is_some_and(|last| now.saturating_sub(last) < WARN_INTERVAL);
        if !outage.logged && !suppressed {
            outage.logged = true;
            self.last_logged = Some(now);
            tracing::warn!(
                broker = self.name,
                reason = error,
                "cannot deliver messages to the broker; retrying until it recovers"
            );
        }
    }

    /// Returns the ongoing failure, if any.
    pub(super) fn outage(&self, now: Duration) -> Option<admin_handle::BrokerOutage> {
        let outage = self.outage.as_ref()?;
        let duration = now.saturating_sub(outage.since);
        Some(admin_handle::BrokerOutage { duration, error: outage.error.clone() })
    }

    /// Records a response. Returns true if the broker was unreachable before, in which case its
    /// lanes can end their backoff early.
    pub(super) fn on_response(&mut self, now: Duration) -> bool {
        let Some(outage) = self.outage.take() else {
            return false;
        };
        if outage.logged {
            tracing::info!(
                broker = self.name,
                after = ?now.saturating_sub(outage.since),
                failed_attempts = outage.attempts,
                "broker recovered; deliveries resumed"
            );
        }
        outage.unreachable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    #[test]
    fn recovery_of_unreachable_broker_is_reported_once() {
        const S: Duration = Duration::from_secs(1);
        let (jobs, _) = tokio::sync::mpsc::unbounded_channel();
        let mut broker = DispatchBroker::new("a".to_owned(), Arc::new(ManualClock::new(0)), jobs);
        assert!(!broker.on_response(S));
        broker.on_failure(false, "busy", S);
        assert!(!broker.on_response(2 * S));
        broker.on_failure(false, "busy", 3 * S);
        broker.on_failure(true, "refused", 3 * S);
        broker.on_failure(false, "busy", 4 * S);
        assert!(broker.on_response(5 * S));
        assert!(!broker.on_response(5 * S));
    }

    #[test]
    fn flapping_broker_warnings_are_rate_limited() {
        let (jobs, _) = tokio::sync::mpsc::unbounded_channel();
        let mut broker = DispatchBroker::new("a".to_owned(), Arc::new(ManualClock::new(0)), jobs);
        let mut lines = Vec::new();
        for second in 0..25 {
            broker.on_failure(true, "reset", Duration::from_secs(second));
            let logged = broker.outage.as_ref().is_some_and(|outage| outage.logged);
            lines.extend(logged.then_some(second));
            broker.on_response(Duration::from_secs(second));
        }
        assert_eq!(lines, [0, 10, 20]);
        // A lasting outage is logged even if it began while warnings were suppressed.
        for second in 25..40 {
            broker.on_failure(true, "refused", Duration::from_secs(second));
        }
        assert_eq!(broker.last_logged, Some(Duration::from_secs(30)));
    }
}
