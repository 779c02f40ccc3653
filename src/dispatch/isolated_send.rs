//! Sends a poison message suspect on a dedicated connection, to see if it causes a disconnect.
//!
//! A ping goes first, so that a broker that is down, or a load balancer that accepts and then
//! closes connections, is not blamed on the message. If the broker disconnects on a batch, the
//! message is retried as a plain send, because batching may be the cause. [`super::broker_worker`]
//! sends one suspect per broker at a time.

use std::sync::Arc;

use bytes::Bytes;

use super::batch_support::BatchTarget;
use super::event::DispatchError;
use super::master_watch::MasterWatch;
use super::send_attempt::{SILENCE_TIMEOUT, SendJob, SendOutcome, prepare_send};
use super::send_checks::{CheckResults, SendChecks};
use super::send_round::SendRound;
use super::source::Source;
use crate::clock::Clock;
use crate::metrics::ByWhy;
use crate::remoting::code::request::GET_BROKER_RUNTIME_INFO;
use crate::remoting::command::Command;
use crate::shutdown::{Stage, Stopping};
use crate::upstream::UpstreamError;
use crate::upstream::client::Client;
use crate::upstream::pool::Pool;

/// The dependencies for sending one suspect.
pub(super) struct IsolatedSend<S> {
    pub(super) source: S,
    pub(super) pool: Pool,
    /// The broker's master, or the outcome to report if it has none.
    pub(super) master: Result<MasterWatch, SendOutcome>,
    pub(super) needs_config: bool,
    /// Set if the broker supports batches.
    pub(super) batch_target: Option<Arc<BatchTarget>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) retries: ByWhy,
    pub(super) checks: Option<Arc<SendChecks>>,
    pub(super) stopping: Stopping,
}

pub(super) struct IsolatedResult {
    pub(super) job: SendJob,
    pub(super) outcome: SendOutcome,
    /// Set if the broker handled the message only as a plain send.
    pub(super) batch_rejected_by: Option<Arc<BatchTarget>>,
}

impl<S: Source> IsolatedSend<S> {
    /// Sends the suspect and returns the job with its outcome.
    pub(super) async fn run(mut self, mut job: SendJob) -> Result<IsolatedResult, DispatchError> {
        let mut held = self.source.read(vec![job.attempt.due]).await;
        let permits = [job.permit.as_ref().map(|guard| guard.permit())];
        let mut checked =
            CheckResults::of(self.checks.as_deref(), &held, &permits, &*self.clock).await;
        if let Err(outcome) = checked.apply(&mut job) {
            return Ok(IsolatedResult { job, outcome, batch_rejected_by: None });
        }
        let (_, held) = held.pop().ok_or(DispatchError::StoreGone)?;
        let mut disconnected_by = None;
        let (outcome, batch_rejected_by) = loop {
            let (master, client) = match self.connect().await {
                Ok(connected) => connected,
                Err(outcome) => break (outcome, None),
            };
            let send = match prepare_send(&held, &mut job, client.release()) {
                Ok(send) => send,
                Err(outcome) => break (outcome, None),
            };
            let round =
                SendRound::new(vec![(job, send)], client.clone(), self.batch_target.clone());
            let sending = round.send_next(Arc::clone(&self.clock), self.retries.clone());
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
                SendOutcome::Disconnected { .. } if self.batch_target.is_some() => {
                    disconnected_by = self.batch_target.take()
                }
                outcome => {
                    let disconnected_by = disconnected_by.filter(|_| outcome.lane_can_continue());
                    break (outcome, result.batch_rejected_by.or(disconnected_by));
                }
            }
        };
        Ok(IsolatedResult { job, outcome, batch_rejected_by })
    }

    async fn connect(&mut self) -> Result<(MasterWatch, Client), SendOutcome> {
        let master = self.master.clone()?;
        let checked = tokio::select! {
            checked = master.prepare(connect_and_ping(&self.pool, &master.address)) => checked,
            () = self.stopping.reached(Stage::Draining) => return Err(SendOutcome::NotStarted),
        };
        let client = checked?;
        if self.needs_config {
            let config = master.identify(&client).await?;
            self.batch_target.take_if(|target| !target.applies_to(&config));
        }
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
