//! Stores the floors of cancels by name, and finds the stored floors of a name.

use futures_util::FutureExt;
use futures_util::future::{OptionFuture, join};
use tokio::time::{Instant, timeout_at};

use super::NameService;
use super::one_exchange::rules::FloorNeeds;
use crate::api::names::{NameResult, NameStep, TopicAndName};
use crate::clock::EpochMs;
use crate::domain::stamp::Stamp;
use crate::store::{CHECK_BACK_WINDOWS_MS, CancelRecord, LookupError};

pub(super) struct Floor<'a> {
    pub(super) of: &'a TopicAndName,
    pub(super) stamp: Stamp,
    pub(super) until_ms: EpochMs,
}

impl NameService {
    /// `latest_half` is the stamp time of the latest half message that this process knows.
    pub(super) fn floor_needs(&self, latest_half: u64) -> FloorNeeds {
        let [_, longest_ms] = CHECK_BACK_WINDOWS_MS;
        let latest_half = latest_half.max(self.overrides.snapshot().half_stamp_bound);
        let latest_ms = (latest_half / 1_000).cast_signed();
        FloorNeeds {
            has_recent_half: latest_ms > 0 && latest_ms + longest_ms >= self.timers.now_ms(),
            relies_on_peers: self.peers.is_enabled() && self.journal.is_none(),
        }
    }

    pub(super) async fn store_floors(
        &self,
        floors: &[Floor<'_>],
        deadline: Instant,
    ) -> Result<(), LookupError> {
        if floors.is_empty() {
            return Ok(());
        }
        let broker = self.journal.as_ref().and_then(|it| it.broker_for_floors());
        let record = |Floor { of, stamp, until_ms }: &Floor<'_>| {
            let broker = broker.as_deref().unwrap_or_default();
            CancelRecord::floor(of.topic.as_bytes(), &of.name, stamp.time, *until_ms, broker)
        };
        let records: Vec<_> = floors.iter().map(record).collect();
        let queue = self.journal.as_ref().zip(broker.as_deref());
        let append = OptionFuture::from(queue.map(|(it, broker)| it.add_floors(broker, &records)));
        Box::pin(join(self.write_floors(records.clone(), deadline), append)).await.0
    }

    async fn write_floors(
        &self,
        records: Vec<CancelRecord>,
        deadline: Instant,
    ) -> Result<(), LookupError> {
        let write = self.timers.store.add_cancels(records);
        if self.peers.is_enabled() && self.timers.store.rejection().is_some() {
            // The peers store them too, so a full disk must not fail every cancel.
            drop(write.now_or_never());
            return Ok(());
        }
        Ok(timeout_at(deadline, write).await.map_err(|_| LookupError::Busy)??)
    }

    /// Adds the stored floors to the result of each step that wants them.
    pub(super) async fn find_floors(&self, steps: &[NameStep], results: &mut [NameResult]) {
        let wanted = steps.iter().zip(results).filter(|(step, _)| step.wants_floor());
        let (names, results): (Vec<_>, Vec<_>) =
            wanted.map(|(NameStep { of, .. }, result)| ((&*of.topic, &*of.name), result)).unzip();
        if names.is_empty() {
            return;
        }
        let is_loading = self.journal.as_ref().is_some_and(|it| it.is_loading_cancels());
        let floors = Box::pin(self.timers.store.find_floors(&names)).await;
        for (at, result) in results.into_iter().enumerate() {
            match &floors {
                Ok(floors) => {
                    let floors = &floors[at];
                    result.highest = result.highest.max(Stamp { time: floors.time, store: 0 });
                    result.ended_ms = floors.ended_ms;
                    result.has_untimed_ending = floors.has_untimed_ending;
                    result.may_miss_ending |= floors.may_be_lost;
                }
                Err(cause) => result.include(NameResult::failure(cause)),
            }
            if is_loading {
                result.include(NameResult::undecided("a journal is being loaded"));
            }
        }
    }
}
