//! Sends a poison message suspect on a dedicated connection, to see if it causes a disconnect.
//!
//! A ping goes first, so that a broker that is down, or a load balancer that accepts and then
//! closes connections, is not blamed on the message. If the broker disconnects on a batch, the
//! message is retried as a plain send, because batching may be the cause. [`super::broker_worker`]
//! sends one suspect per broker at a time.

use std::sync::Arc;

use bytes::Bytes;

use super::batch_support::BatchTarget;
use super::broker_context::BrokerContext;
use super::event::DispatchError;
use super::master_watch::MasterWatch;
use super::send_attempt::{SILENCE_TIMEOUT, SendJob, SendOutcome, prepare_send};
use super::send_checks::CheckResults;
use super::send_wave::SendWave;
use super::source::Source;
use crate::remoting::code::request::GET_BROKER_RUNTIME_INFO;
use crate::remoting::command::Command;
use crate::shutdown::Stage;
use crate::upstream::UpstreamError;
use crate::upstream::client::Client;
use crate::upstream::pool::Pool;

pub(super) struct IsolatedResult {
    pub(super) job: SendJob,
    pub(super) outcome: SendOutcome,
    /// Set if the broker handled the message only as a plain send.
    pub(super) batch_rejected_by: Option<Arc<BatchTarget>>,
}

impl<S: Source> BrokerContext<S> {
    /// Sends the suspect and returns the job with its outcome. `target` is set if the broker
    /// supports batches.
    pub(super) async fn send_isolated(
        self: Arc<Self>,
        mut job: SendJob,
        mut target: Option<Arc<BatchTarget>>,
    ) -> Result<IsolatedResult, DispatchError> {
        let master = MasterWatch::lookup(&self.cluster, &self.broker);
        let mut held = self.source.read(vec![job.attempt.due]).await;
        let permits = [job.permit.as_ref().map(|guard| guard.permit())];
        let mut checked = CheckResults::of(&self.checks, &held, &permits, &*self.clock).await;
        if let Err(outcome) = checked.apply(&mut job) {
            return Ok(IsolatedResult { job, outcome, batch_rejected_by: None });
        }
        let (_, held) = held.pop().ok_or(DispatchError::StoreGone)?;
        let mut disconnected_by = None;
        let (outcome, batch_rejected_by) = loop {
            let (master, client) = match self.connect(master.clone(), &mut target).await {
                Ok(connected) => connected,
                Err(outcome) => break (outcome, None),
            };
            let send = match prepare_send(&held, &mut job, client.release()) {
                Ok(send) => send,
                Err(outcome) => break (outcome, None),
            };
            let wave = SendWave::new(vec![(job, send)], client.clone(), target.clone());
            let sending =
                wave.send_next(self.clock.clone(), self.retries.clone(), self.writes.clone());
            let result = master.send(&client, sending).await;
            let (mut jobs, outcome) = (result.jobs, result.outcome);
            job = jobs
                .pop()
                .ok_or_else(|| DispatchError::Panicked("isolated send lost its job".to_owned()))?;
            match outcome {
                // Not the message's fault. `job.maybe_stored` records that the broker may have it.
                SendOutcome::Disconnected { .. } if master.is_replaced() => {
                    break (master.replaced_outcome(), None);
                }
                SendOutcome::Disconnected { .. } if target.is_some() => {
                    disconnected_by = target.take()
                }
                outcome => {
                    let disconnected_by = disconnected_by.filter(|_| outcome.lane_can_continue());
                    break (outcome, result.batch_rejected_by.or(disconnected_by));
                }
            }
        };
        Ok(IsolatedResult { job, outcome, batch_rejected_by })
    }

    async fn connect(
        &self,
        master: Result<MasterWatch, SendOutcome>,
        target: &mut Option<Arc<BatchTarget>>,
    ) -> Result<(MasterWatch, Client), SendOutcome> {
        let (master, mut stopping) = (master?, self.stopping.clone());
        let checked = tokio::select! {
            checked = master.prepare(connect_and_ping(&self.pool, &master.address)) => checked,
            () = stopping.reached(Stage::Draining) => return Err(SendOutcome::NotStarted),
        };
        let client = checked?;
        let config = master.identify(&client).await?;
        target.take_if(|target| !target.applies_to(&config));
        Ok((master, client))
    }
}

/// Opens a dedicated connection and checks that the broker responds on it.
pub(super) async fn connect_and_ping(pool: &Pool, address: &str) -> Result<Client, UpstreamError> {
    let client = pool.own(address).await?;
    ping(&client).await?;
    Ok(client)
}

/// Sends a request without side effects. The response reveals the broker's version.
pub(super) async fn ping(client: &Client) -> Result<(), UpstreamError> {
    let request = Command::request(GET_BROKER_RUNTIME_INFO, &[], Bytes::new());
    client.request(request, SILENCE_TIMEOUT).await.map(drop)
}
