//! What the dispatcher knows of one broker: whose turn it is, and whether it takes messages.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;

use super::admin_handle;
use super::flow_control::Flow;
use super::send_attempt::Job;
use crate::store::{LaneId, LaneKey};

/// Shortest time between two lines that say that a broker is in trouble, should it come and go.
const QUIET: Duration = Duration::from_secs(10);

/// Lanes remembered that were empty while the broker failed.
const REMEMBERED: usize = 4_096;

/// See the module.
pub(super) struct Broker {
    pub(super) name: String,
    /// The master's address when the cluster last changed.
    pub(super) master: Option<String>,
    jobs: UnboundedSender<Vec<Job>>,
    /// Jobs its courier has.
    pub(super) under_way: usize,
    /// Lanes that may have something to start, in turn.
    pub(super) ready: VecDeque<LaneId>,
    /// Lanes that it has failed.
    pub(super) pausing: Pausing,
    pub(super) flow: Flow,
    /// Whether it is being asked if it answers again.
    pub(super) probing: bool,
    /// How long the last such question waited.
    pub(super) probe_wait: Option<Duration>,
    /// Lanes of it that another broker had when they closed, and since when it failed them.
    pub(super) failing: HashMap<Arc<LaneKey>, Duration>,
    trouble: Option<Trouble>,
    logged: Option<Duration>,
}

/// Lanes in the order in which they failed, each once. Some may have gone on meanwhile.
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
    /// Why the last try failed.
    words: String,
    tries: u64,
    /// It did not answer, rather than say "not now".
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

    /// Hands over what a lane starts, all at once: a courier that saw half of a turn would send the rest
    /// beside it.
    pub(super) fn start(&mut self, jobs: Vec<Job>) {
        if jobs.is_empty() {
            return;
        }
        self.under_way += jobs.len();
        jobs.iter().filter(|job| job.is_counted).for_each(|_| self.flow.started());
        // A courier that is gone has ended with an error, which ends dispatch.
        drop(self.jobs.send(jobs));
    }

    /// A lane closes that it has failed since then: should it open again, it need not find that out
    /// anew.
    pub(super) fn remember(&mut self, lane: &Arc<LaneKey>, since: Duration) {
        if self.failing.len() < REMEMBERED {
            self.failing.insert(Arc::clone(lane), since);
        }
    }

    /// A try failed, and not for what was in it. The first one is logged.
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
                why = words,
                "messages for a broker are not taken; trying again until they are"
            );
        }
    }

    /// What holds it up, if anything does.
    pub(super) fn trouble(&self, now: Duration) -> Option<admin_handle::Trouble> {
        let trouble = self.trouble.as_ref()?;
        let lasts = now.saturating_sub(trouble.since);
        Some(admin_handle::Trouble { lasts, words: trouble.words.clone() })
    }

    /// It answered. True when it had been gone: there may be lanes that wait longer than need be.
    pub(super) fn answered(&mut self, now: Duration) -> bool {
        let Some(trouble) = self.trouble.take() else {
            return false;
        };
        if trouble.logged {
            tracing::info!(
                broker = self.name,
                after = ?now.saturating_sub(trouble.since),
                failed_tries = trouble.tries,
                "a broker takes messages again"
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
        // One that lasts is logged even if it began while it was quiet.
        for second in 25..40 {
            broker.failed(true, "refused", Duration::from_secs(second));
        }
        assert_eq!(broker.logged, Some(Duration::from_secs(30)));
    }
}
