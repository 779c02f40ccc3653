//! Sends a poison message suspect on a dedicated connection, to see if it causes a disconnect.
//!
//! A ping goes first, so that a broker that is down, or a load balancer that accepts and then
//! closes connections, is not blamed on the message. If the broker disconnects on a batch, the
//! message is retried as a plain send, because batching may be the cause. [`super::broker_worker`]
//! sends one suspect per broker at a time.

use std::sync::Arc;

use bytes::Bytes;

use super::batch_support::Taker;
use super::event::DispatchError;
use super::master_watch::Master;
use super::send_attempt::{ANSWER_WITHIN, Fate, Job, member};
use super::send_round::Turn;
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
pub(super) struct Alone<S> {
    pub(super) source: S,
    pub(super) pool: Pool,
    /// The broker's master, or the outcome to report if it has none.
    pub(super) master: Result<Master, Fate>,
    /// Set if the broker supports batches.
    pub(super) taker: Option<Arc<Taker>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) retries: ByWhy,
    pub(super) stopping: Stopping,
}

pub(super) struct Tried {
    pub(super) job: Job,
    pub(super) fate: Fate,
    /// Set if the broker handled the message only as a plain send.
    pub(super) refuses: Option<Arc<Taker>>,
}

impl<S: Source> Alone<S> {
    /// Sends the suspect and returns the job with its outcome.
    pub(super) async fn run(mut self, mut job: Job) -> Result<Tried, DispatchError> {
        let mut held = self.source.read(vec![job.tried.due]).await;
        let (_, held) = held.pop().ok_or(DispatchError::StoreGone)?;
        let mut hung_up = None;
        loop {
            let (master, client) = match self.connect().await {
                Ok(connected) => connected,
                Err(fate) => return Ok(Tried { job, fate, refuses: None }),
            };
            let send = match member(&held, &mut job, client.release()) {
                Ok(send) => send,
                Err(fate) => return Ok(Tried { job, fate, refuses: None }),
            };
            let turn = Turn::new(vec![(job, send)], client.clone(), self.taker.clone());
            let sending = turn.carry(Arc::clone(&self.clock), self.retries.clone());
            let carried = master.send(&client, sending).await;
            let (mut jobs, fate) = (carried.jobs, carried.fate);
            job = jobs
                .pop()
                .ok_or_else(|| DispatchError::Panicked("isolated send lost its job".to_owned()))?;
            match fate {
                // Not the message's fault. `job.maybe_stored` records that the broker may have it.
                Fate::HungUp { .. } if master.is_replaced() => {
                    return Ok(Tried { job, fate: master.replaced_outcome(), refuses: None });
                }
                Fate::HungUp { .. } if self.taker.is_some() => hung_up = self.taker.take(),
                fate => {
                    let refuses = carried.refuses.or(hung_up.filter(|_| fate.lets_others_go()));
                    return Ok(Tried { job, fate, refuses });
                }
            }
        }
    }

    async fn connect(&mut self) -> Result<(Master, Client), Fate> {
        let master = self.master.clone()?;
        let answered = tokio::select! {
            answered = master.prepare(harmless(&self.pool, &master.address)) => answered,
            () = self.stopping.reached(Stage::Draining) => return Err(Fate::NotStarted),
        };
        Ok((master, answered?))
    }
}

/// Opens a dedicated connection and checks that the broker responds on it.
pub(super) async fn harmless(pool: &Pool, address: &str) -> Result<Client, UpstreamError> {
    let client = pool.own(address).await?;
    greet(&client).await?;
    Ok(client)
}

/// Sends a request without side effects. The response reveals the broker's version.
pub(super) async fn greet(client: &Client) -> Result<(), UpstreamError> {
    let harmless = Command::request(GET_BROKER_RUNTIME_INFO, &[], Bytes::new());
    client.request(harmless, ANSWER_WITHIN).await.map(drop)
}
