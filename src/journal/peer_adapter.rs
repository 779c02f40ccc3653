//! Implements [`PeerCancels`] with the timer service and the real peers.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::host::PeerCancels;
use crate::clock::EpochMs;
use crate::peers::Peers;
use crate::store::{Found, TimerId};
use crate::timers::{Operation, Retry, Timer, TimerService};
use crate::util::slowdown::RequestTimeout;

const CANCEL_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(2);

#[derive(Clone)]
pub(super) struct PeerAdapter {
    pub(super) timers: Arc<TimerService>,
    pub(super) peers: Arc<Peers>,
}

impl PeerCancels for PeerAdapter {
    fn pass_on_cancels(&self, ids: Vec<TimerId>) -> BoxFuture<'static, ()> {
        let Self { timers, peers } = self.clone();
        Box::pin(async move { timers.pass_on_cancels(&peers, ids).await })
    }

    fn find_cancelled_retries<'a>(
        &'a self,
        ids: &'a [TimerId],
        absent_ms: Option<EpochMs>,
    ) -> BoxFuture<'a, Result<Vec<(Found, Retry)>, String>> {
        Box::pin(async move {
            let records = self.find_held(ids).await?;
            self.timers
                .find_cancelled_retries(&self.peers.fan_out_for_retries(), records, absent_ms)
                .await
        })
    }

    fn find_held<'a>(&'a self, ids: &'a [TimerId]) -> BoxFuture<'a, Result<Vec<Found>, String>> {
        Box::pin(async move {
            let timers = self.timers.by_local_ids(ids).await.map_err(|err| err.to_string())?;
            let held = timers.into_iter().filter(|timer| timer.state.may_be_held());
            Ok(held.filter_map(|timer| timer.record).collect())
        })
    }

    fn cancel(&self, record: Found) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let mut timers = [Timer::from(record)];
            self.timers
                .apply(&mut timers, Operation::Cancel, Instant::now() + CANCEL_TIMEOUT.get())
                .await;
            let [Timer { state, local_id, .. }] = timers;
            match state.may_be_held() && !self.timers.store.is_unconfirmed(local_id) {
                true => Err(state.explanation().unwrap_or_default()),
                false => Ok(()),
            }
        })
    }
}
