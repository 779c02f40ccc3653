//! Asks the brokers for the time after a step of the machine's clock, and while one of them is
//! behind the proxy. Otherwise it sends no request.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::brokers::masters_in_use;
use crate::api::status::Condition;
use crate::clock::steady::SteadyClock;
use crate::clock::{Clock, since_boot};
use crate::upstream::broker_clock::{BrokerBehind, ClockReading, Clocks, READ_TIMEOUT};
use crate::upstream::broker_metadata::BrokerRegistry;

const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How long a broker whose clock cannot be read keeps the proxy from following its own.
const MAX_UNREADABLE: Duration = Duration::from_mins(1);

pub(crate) struct ClockMonitor {
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) brokers: Arc<BrokerRegistry>,
}

/// Decides whether the proxy follows a step.
#[derive(Default)]
struct StepVote {
    unreadable_since: Option<Duration>,
}

impl StepVote {
    /// `leads_ms` says how far the time without the step is ahead of each broker that responded.
    /// It takes a majority, because a broker on the same machine shares a wrong step.
    fn accepts(&mut self, step_ms: i64, leads_ms: &[i64], now: Duration) -> bool {
        if leads_ms.is_empty() {
            return now >= *self.unreadable_since.get_or_insert(now) + MAX_UNREADABLE;
        }
        self.unreadable_since = None;
        let is_closer = |ms: &&i64| ms.saturating_add(step_ms).unsigned_abs() < ms.unsigned_abs();
        2 * leads_ms.iter().filter(is_closer).count() > leads_ms.len()
    }
}

impl ClockMonitor {
    /// Returns only with `--trust-clock`.
    pub(crate) async fn run(self) {
        let Some(steady) = &self.clocks.steady else { return };
        let mut vote = StepVote::default();
        let mut reported: Vec<Condition> = Vec::new();
        loop {
            let conditions = self.clocks.conditions();
            for new in conditions.iter().filter(|it| reported.iter().all(|old| old.id != it.id)) {
                tracing::warn!("{}", new.sentence());
            }
            reported = conditions;
            if !self.is_step_pending(steady, &mut vote).await {
                vote = StepVote::default();
            }
            let behind = self.clocks.brokers_behind();
            join_all(behind.iter().map(|broker| self.read_again(broker))).await;
            sleep(if reported.is_empty() { IDLE_INTERVAL } else { READ_INTERVAL }).await;
        }
    }

    /// Accepts a step if the vote does.
    async fn is_step_pending(&self, steady: &SteadyClock, vote: &mut StepVote) -> bool {
        let Some(step_ms) = steady.pending_step_ms() else { return false };
        let masters = masters_in_use(&self.brokers);
        let readings = join_all(masters.values().map(|address| self.read(address))).await;
        let lead_ms = |reading: ClockReading| reading.lead_ms(steady.wall_ms());
        let leads_ms = Vec::from_iter(readings.into_iter().flatten().map(lead_ms));
        if !vote.accepts(step_ms, &leads_ms, since_boot()) {
            return true;
        }
        tracing::warn!(step_ms, brokers_read = leads_ms.len(), "following the clock's jump");
        steady.accept_step(step_ms);
        false
    }

    async fn read_again(&self, broker: &BrokerBehind) {
        let reading = match self.brokers.cluster.master(&broker.name) {
            Some(address) => self.read(&address).await,
            None => None,
        };
        match reading {
            Some(reading) => broker.clock.update(reading),
            None if broker.reading.age() >= MAX_UNREADABLE => broker.clock.forget(),
            None => {}
        }
    }

    async fn read(&self, address: &str) -> Option<ClockReading> {
        let client = timeout(READ_TIMEOUT, self.brokers.pool.client(address)).await.ok()?.ok()?;
        ClockReading::take(&client).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn a_step_needs_a_majority_of_the_brokers() {
        for step_ms in [DAY_MS, -DAY_MS] {
            let (stepped, unchanged) = (700 - step_ms, 700);
            let accepts =
                |leads_ms: &[i64]| StepVote::default().accepts(step_ms, leads_ms, Duration::ZERO);
            assert!(accepts(&[stepped]) && accepts(&[stepped, unchanged, stepped]));
            assert!(!accepts(&[unchanged]) && !accepts(&[stepped, unchanged]));
        }
    }

    #[test]
    fn a_step_is_accepted_once_no_clock_has_been_readable_for_a_while() {
        let mut vote = StepVote::default();
        let mut accepts =
            |leads_ms: &[i64], secs| vote.accepts(DAY_MS, leads_ms, Duration::from_secs(secs));
        assert!(!accepts(&[], 0) && !accepts(&[0], 59) && !accepts(&[], 60) && !accepts(&[], 119));
        assert!(accepts(&[], 120));
    }
}
