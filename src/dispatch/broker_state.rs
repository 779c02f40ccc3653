//! The dispatcher's per-broker state: ready lanes, flow control and failures.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;

use super::admin_handle;
use super::flow_control::Flow;
use super::send_attempt::Job;
use crate::store::{LaneId, LaneKey};

/// Minimum interval between failure warnings for a flapping broker.
const QUIET: Duration = Duration::from_secs(10);

/// Maximum number of closed lanes whose failure time is remembered.
const REMEMBERED: usize = 4_096;

pub(super) struct Broker {
    pub(super) name: String,
    /// The master's address when the cluster last changed.
    pub(super) master: Option<String>,
    jobs: UnboundedSender<Vec<Job>>,
    /// Number of jobs owned by the broker's worker.
    pub(super) under_way: usize,
    /// Lanes that may be able to send, in round-robin order.
    pub(super) ready: VecDeque<LaneId>,
    /// Lanes that are backing off after a failure at this broker.
    pub(super) pausing: Pausing,
    pub(super) flow: Flow,
    /// Whether a health probe is running.
    pub(super) probing: bool,
    /// The delay before the last health probe.
    pub(super) probe_wait: Option<Duration>,
    /// Lanes that closed while failed over, with the time of their first failure at this broker.
    pub(super) failing: HashMap<Arc<LaneKey>, Duration>,
    trouble: Option<Trouble>,
    logged: Option<Duration>,
}

/// Lanes in order of failure, without duplicates. Some may have recovered since.
#[derive(Debug, Default)]
pub(super) struct Pausing {
    order: VecDeque<LaneId>,
    known: HashSet<LaneId>,
}

impl Pausing {
    pub(super) fn push(&mut self, lane: LaneId) {
        if self.known.insert(lane) {
            self.order.push_back(lane);
        }
    }

    pub(super) fn pop(&mut self) -> Option<LaneId> {
        let lane = self.order.pop_front()?;
        self.known.remove(&lane);
        Some(lane)
    }
}

struct Trouble {
    since: Duration,
    /// The last attempt's error.
    words: String,
    tries: u64,
    /// The broker did not respond at all, as opposed to reporting that it is busy.
    gone: bool,
    logged: bool,
}

impl Broker {
    pub(super) fn new(name: String, jobs: UnboundedSender<Vec<Job>>) -> Self {
        Self {
            name,
            master: None,
            jobs,
            under_way: 0,
            ready: VecDeque::new(),
            pausing: Pausing::default(),
            flow: Flow::default(),
            probing: false,
            probe_wait: None,
            failing: HashMap::new(),
            trouble: None,
            logged: None,
        }
    }

    /// Submits a lane's jobs as one unit. If the worker saw only part of a round, it would send the
    /// rest concurrently.
    pub(super) fn start(&mut self, jobs: Vec<Job>) {
        if jobs.is_empty() {
            return;
        }
        self.under_way += jobs.len();
        jobs.iter().filter(|job| job.is_counted).for_each(|_| self.flow.started());
        // The worker only exits early on an error, which also stops the dispatcher.
        drop(self.jobs.send(jobs));
    }

    /// Remembers when a closing lane began to fail, so that it need not wait for the failover delay
    /// again if it reopens.
    pub(super) fn remember(&mut self, lane: &Arc<LaneKey>, since: Duration) {
        if self.failing.len() < REMEMBERED {
            self.failing.insert(Arc::clone(lane), since);
        }
    }

    /// Records a failure that the message did not cause. Logs the first failure of an outage.
    pub(super) fn failed(&mut self, gone: bool, words: &str, now: Duration) {
        let trouble = self.trouble.get_or_insert(Trouble {
            since: now,
            words: String::new(),
            tries: 0,
            gone: false,
            logged: false,
        });
        trouble.tries += 1;
        words.clone_into(&mut trouble.words);
        trouble.gone |= gone;
        let quiet = self.logged.is_some_and(|last| now.saturating_sub(last) < QUIET);
        if !trouble.logged && !quiet {
            trouble.logged = true;
            self.logged = Some(now);
            tracing::warn!(
                broker = self.name,
                reason = words,
                "cannot deliver messages to the broker; retrying until it recovers"
            );
        }
    }

    /// Returns the ongoing failure, if any.
    pub(super) fn trouble(&self, now: Duration) -> Option<admin_handle::Trouble> {
        let trouble = self.trouble.as_ref()?;
        let lasts = now.saturating_sub(trouble.since);
        Some(admin_handle::Trouble { lasts, words: trouble.words.clone() })
    }

    /// Records a response. Returns true if the broker was unreachable before, in which case its
    /// lanes can end their backoff early.
    pub(super) fn answered(&mut self, now: Duration) -> bool {
        let Some(trouble) = self.trouble.take() else {
            return false;
        };
        if trouble.logged {
            tracing::info!(
                broker = self.name,
                after = ?now.saturating_sub(trouble.since),
                failed_attempts = trouble.tries,
                "broker recovered; deliveries resumed"
            );
        }
        trouble.gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_are_hurried_once_after_a_broker_was_gone() {
        const S: Duration = Duration::from_secs(1);
        let (jobs, _) = tokio::sync::mpsc::unbounded_channel();
        let mut broker = Broker::new("a".to_owned(), jobs);
        assert!(!broker.answered(S));
        broker.failed(false, "busy", S);
        assert!(!broker.answered(2 * S));
        broker.failed(false, "busy", 3 * S);
        broker.failed(true, "refused", 3 * S);
        broker.failed(false, "busy", 4 * S);
        assert!(broker.answered(5 * S));
        assert!(!broker.answered(5 * S));
    }

    #[test]
    fn trouble_that_comes_and_goes_is_logged_now_and_then() {
        let (jobs, _) = tokio::sync::mpsc::unbounded_channel();
        let mut broker = Broker::new("a".to_owned(), jobs);
        let mut lines = Vec::new();
        for second in 0..25 {
            broker.failed(true, "reset", Duration::from_secs(second));
            let logged = broker.trouble.as_ref().is_some_and(|trouble| trouble.logged);
            lines.extend(logged.then_some(second));
            broker.answered(Duration::from_secs(second));
        }
        assert_eq!(lines, [0, 10, 20]);
        // A lasting outage is logged even if it began while warnings were suppressed.
        for second in 25..40 {
            broker.failed(true, "refused", Duration::from_secs(second));
        }
        assert_eq!(broker.logged, Some(Duration::from_secs(30)));
    }
}
