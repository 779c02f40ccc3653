//! Repeats the withdrawals that were not confirmed. They are kept only in memory: their sends did
//! not get code 0.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use tokio::time::{sleep, timeout};

use super::NameService;
use crate::api::client::Request;
use crate::api::names::{
    NameAction, NameStep, NameSteps, NameWithdrawal, Stamp, TopicAndName, WithdrawalCause,
};
use crate::api::path;
use crate::clock::since_boot;
use crate::dispatch::startup_gate::StartupGuard;
use crate::store::Lsn;
use crate::sync::Mutex;
use crate::util::backoff::Backoff;

/// About 30 MiB. Further ones are not repeated.
const MAX_OPEN: usize = 100_000;
const MAX_AGE: Duration = Duration::from_hours(24);
const PAGE_SIZE: usize = 1_000;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the first delivery waits for the peers' withdrawals to be applied.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The record of a send that is not durable yet. Its loss must not leave the name without a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UnsafeRecord {
    pub(super) broker: String,
    pub(super) lsn: Lsn,
}

#[derive(Debug, Clone)]
struct OpenWithdrawal {
    below: Stamp,
    cause: WithdrawalCause,
    awaits: Option<UnsafeRecord>,
    /// On the [`since_boot`] clock.
    since: Duration,
}

pub(super) struct OpenWithdrawals {
    by_name: Mutex<BTreeMap<TopicAndName, OpenWithdrawal>>,
    count: Gauge,
}

impl OpenWithdrawal {
    fn step(&self, of: &TopicAndName) -> NameStep {
        let Self { below, cause, .. } = *self;
        let withdrawal = NameWithdrawal { below, cause, key_hashes: Vec::new() };
        NameStep { of: of.clone(), action: NameAction::Withdraw(withdrawal) }
    }
}

impl OpenWithdrawals {
    pub(super) fn new(count: Gauge) -> Self {
        Self { by_name: Mutex::default(), count }
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<TopicAndName, OpenWithdrawal>)) {
        let mut all = self.by_name.lock();
        change(&mut all);
        self.count.set(all.len().try_into().unwrap_or(i64::MAX));
    }

    /// A higher stamp replaces a lower one. `since` is when its send began, on the [`since_boot`]
    /// clock.
    pub(super) fn insert(&self, step: &NameStep, awaits: Option<UnsafeRecord>, since: Duration) {
        let NameAction::Withdraw(NameWithdrawal { below, cause, .. }) = step.action else {
            return;
        };
        self.change(|all| {
            if all.get(&step.of).map_or(all.len() < MAX_OPEN, |open| open.below < below) {
                let open = OpenWithdrawal { below, cause, awaits, since };
                all.insert(step.of.clone(), open);
            }
        });
    }

    /// Call it once every proxy has confirmed the step.
    pub(super) fn remove(&self, step: &NameStep) {
        let NameAction::Withdraw(NameWithdrawal { below, .. }) = step.action else { return };
        if self.stamp_of(&step.of).is_some() {
            self.change(|all| {
                if all.get(&step.of).is_some_and(|open| open.below <= below) {
                    all.remove(&step.of);
                }
            });
        }
    }

    /// `at` is on the [`since_boot`] clock.
    fn remove_before(&self, at: Duration) {
        self.change(|all| all.retain(|_, open| open.since > at));
    }

    pub(super) fn stamp_of(&self, of: &TopicAndName) -> Option<Stamp> {
        self.by_name.lock().get(of).map(|open| open.below)
    }

    fn page_after(&self, last: Option<&TopicAndName>) -> Vec<(TopicAndName, OpenWithdrawal)> {
        let all = self.by_name.lock();
        let rest = all.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        rest.take(PAGE_SIZE).map(|(of, open)| (of.clone(), open.clone())).collect()
    }
}

impl NameService {
    /// Whether the record survives the loss of this proxy, as far as its flags promise that. Call it
    /// after a sync.
    pub(super) fn is_journaled(&self, record: &UnsafeRecord) -> bool {
        self.journal.as_ref().is_none_or(|it| it.has_record(&record.broker, record.lsn))
    }

    /// A standby does not know the open withdrawals of the proxy that it responds for. It may have
    /// returned one of their messages to a `keep`.
    fn drop_after_takeover(&self) {
        if let Some(journal) = &self.journal {
            self.open.remove_before(journal.fence().check());
        }
    }

    /// The withdrawals that a starting peer applies before its first delivery.
    pub(crate) fn open_steps(&self) -> NameSteps {
        self.drop_after_takeover();
        let all = self.open.by_name.lock();
        let safe = all.iter().filter(|(_, open)| open.awaits.is_none());
        NameSteps { steps: safe.map(|(of, open)| open.step(of)).collect() }
    }

    /// Never returns.
    pub(super) async fn retry_withdrawals(self: Arc<Self>) {
        let mut last = None;
        let mut backoff = RETRY_BACKOFF;
        loop {
            let page = self.open.page_after(last.as_ref());
            last = page.last().filter(|_| page.len() == PAGE_SIZE).map(|(of, _)| of.clone());
            let is_idle = page.is_empty();
            let has_finished_any = self.retry_page(page).await;
            if is_idle || has_finished_any {
                backoff = RETRY_BACKOFF;
            }
            if last.is_none() || !has_finished_any {
                sleep(backoff.next()).await;
            }
        }
    }

    /// Returns whether any withdrawal has finished.
    async fn retry_page(&self, page: Vec<(TopicAndName, OpenWithdrawal)>) -> bool {
        let is_synced = page.iter().any(|(_, open)| open.awaits.is_some())
            && self.timers.store.sync().await.is_ok();
        self.drop_after_takeover();
        let mut steps = Vec::new();
        for (of, open) in page {
            let step = open.step(&of);
            if since_boot() >= open.since + MAX_AGE || self.open.stamp_of(&of).is_none() {
                self.open.remove(&step);
            } else if open.awaits.as_ref().is_none_or(|it| is_synced && self.is_journaled(it)) {
                self.open.change(|all| {
                    if let Some(same) = all.get_mut(&of).filter(|it| it.below == open.below) {
                        same.awaits = None;
                    }
                });
                steps.push(step);
            }
        }
        let results = self.run_everywhere(&self.send_rounds, steps.clone()).await;
        let finished = steps.iter().zip(results).filter(|(_, result)| result.undecided.is_none());
        finished.map(|(step, _)| self.open.remove(step)).count() > 0
    }

    /// Applies what the peers could not withdraw while this proxy was down.
    pub(crate) async fn catch_up(self: Arc<Self>, _deliveries_wait: StartupGuard) {
        while self.timers.store.recovered_end().is_none() {
            sleep(POLL_INTERVAL).await;
        }
        let responses = self.peers.fan_out().send(|_| Request::get(path::NAMES)).await;
        let lists = responses.iter().filter_map(|(_, response)| response.json::<NameSteps>().ok());
        let steps: Vec<_> = lists.flat_map(|list| list.steps).collect();
        let apply = async {
            for page in steps.chunks(PAGE_SIZE) {
                // The key index may still be opening.
                while self.run_here(page).await.results.iter().any(|it| it.has_failed) {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        if timeout(STARTUP_TIMEOUT, apply).await.is_err() {
            tracing::warn!("delivering before all messages that peers have replaced are withdrawn");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(name: usize, time: u64) -> NameStep {
        let below = Stamp { time, store: 1 };
        let open = OpenWithdrawal {
            below,
            cause: WithdrawalCause::Replace,
            awaits: None,
            since: Duration::ZERO,
        };
        open.step(&TopicAndName { topic: "Orders".into(), name: name.to_string() })
    }

    #[test]
    fn only_a_withdrawal_with_at_least_its_stamp_finishes_an_open_one() {
        let open = OpenWithdrawals::new(Gauge::default());
        let time = || open.stamp_of(&step(1, 0).of).map(|stamp| stamp.time);
        open.insert(&step(1, 5), None, Duration::ZERO);
        open.insert(&step(1, 4), None, Duration::ZERO);
        open.remove(&step(1, 4));
        assert_eq!((time(), open.count.get()), (Some(5), 1));
        open.remove(&step(1, 5));
        assert_eq!((time(), open.count.get()), (None, 0));
    }

    #[test]
    fn a_full_queue_takes_only_the_names_that_it_has() {
        let open = OpenWithdrawals::new(Gauge::default());
        (0..=MAX_OPEN).for_each(|name| open.insert(&step(name, 5), None, Duration::ZERO));
        open.insert(&step(0, 6), None, Duration::ZERO);
        assert_eq!(open.stamp_of(&step(MAX_OPEN, 0).of), None);
        assert_eq!(open.stamp_of(&step(0, 0).of).map(|stamp| stamp.time), Some(6));
    }
}
