//! A suspect goes over a connection of its own, so that an end of it blames exactly this message.
//!
//! The broker first answers something harmless there. A broker that is down, or a balancer in front
//! of it that accepts and closes, fails that and blames nobody. One that hangs up on it in a batch is sent
//! it once more without: what is in its way may be the batch. Called by [`super::broker_worker`], for one
//! suspect of its broker at a time.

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

/// What one suspect needs on its way.
pub(super) struct Alone<S> {
    pub(super) source: S,
    pub(super) pool: Pool,
    /// The broker's master; `Err` is what to tell where it has none.
    pub(super) master: Result<Master, Fate>,
    /// The broker, if it takes batches.
    pub(super) taker: Option<Arc<Taker>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) retries: ByWhy,
    pub(super) stopping: Stopping,
}

/// What came of a suspect.
pub(super) struct Tried {
    pub(super) job: Job,
    pub(super) fate: Fate,
    /// The broker took the message, and not in a batch.
    pub(super) refuses: Option<Arc<Taker>>,
}

impl<S: Source> Alone<S> {
    /// Tries it, and gives it back with what came of it.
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
            job = jobs.pop().ok_or_else(|| DispatchError::Panicked("a lost suspect".to_owned()))?;
            match fate {
                // Not the message's fault. `job.open` records that the broker may have it.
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

    /// A connection on which the broker has answered.
    async fn connect(&mut self) -> Result<(Master, Client), Fate> {
        let master = self.master.clone()?;
        let answered = tokio::select! {
            answered = master.prepare(harmless(&self.pool, &master.address)) => answered,
            () = self.stopping.reached(Stage::Draining) => return Err(Fate::NotStarted),
        };
        Ok((master, answered?))
    }
}

/// A connection of its own on which a broker has answered a question without side effects.
pub(super) async fn harmless(pool: &Pool, address: &str) -> Result<Client, UpstreamError> {
    let client = pool.own(address).await?;
    greet(&client).await?;
    Ok(client)
}

/// Asks a question without side effects. From its answer it is known which release the broker is.
pub(super) async fn greet(client: &Client) -> Result<(), UpstreamError> {
    let harmless = Command::request(GET_BROKER_RUNTIME_INFO, &[], Bytes::new());
    client.request(harmless, ANSWER_WITHIN).await.map(drop)
}
