//! Operators' hand on a running dispatcher: what is on its way and what holds it up, and having it go otherwise.
//!
//! Called by [`crate::admin`]; answered by [`super::dispatcher`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::lane::{Parked, Underway};
use super::overrides::Steering;
use crate::clock::EpochMs;
use crate::store::{Due, LaneKey, Lsn};

/// A message that is tried no more.
#[derive(Debug, Clone)]
pub struct ParkedMessage {
    /// The message.
    pub due: Due,
    /// Where it should go.
    pub lane: Arc<LaneKey>,
    /// Why it does not.
    pub why: Parked,
}

/// What a broker said when it refused a message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Refusal {
    pub(crate) words: String,
    /// Its name, if it is another one than the message is for.
    pub(crate) by: Option<String>,
}

/// What dispatch has of one topic for one broker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Backlog {
    /// Messages that are due and not delivered.
    pub(crate) overdue: u64,
    /// Due time of the first of those that are still tried.
    pub(crate) oldest_ms: Option<EpochMs>,
    /// Messages that are tried no more.
    pub(crate) parked: u64,
    /// Messages that a broker refuses, parked ones too.
    pub(crate) refused: u64,
    /// The last time that one was refused.
    pub(crate) refusal: Option<Refusal>,
    /// Nobody may take them: their broker has no write permission.
    pub(crate) unwritable: bool,
    /// The broker that has them in place of their own.
    pub(crate) away: Option<String>,
}

/// What holds up all messages for a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Trouble {
    pub(crate) lasts: Duration,
    /// Why the last try failed, in the broker's words if it answered.
    pub(crate) words: String,
}

/// All that dispatch has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Overview {
    /// By topic and the broker that it is for.
    pub(crate) backlogs: BTreeMap<(Bytes, String), Backlog>,
    /// By name, of brokers that had messages.
    pub(crate) brokers: BTreeMap<String, Option<Trouble>>,
    /// Messages delivered since the start, by topic; of some topics only if there are very many.
    pub(crate) delivered: BTreeMap<Bytes, u64>,
}

/// Operators' hand on a running dispatcher; clones reach the same.
#[derive(Debug, Clone)]
pub struct Controls(mpsc::Sender<Ask>);

/// A pair: what operators hold, and where their wishes come out.
pub(super) fn controls() -> (Controls, mpsc::Receiver<Ask>) {
    let (asks, incoming) = mpsc::channel(8);
    (Controls(asks), incoming)
}

impl Controls {
    /// What is parked; empty once dispatch has ended.
    pub async fn parked(&self) -> Vec<ParkedMessage> {
        self.ask(Ask::Parked).await.unwrap_or_default()
    }

    /// Tries everything parked again, and answers how many that are.
    pub async fn redrive(&self) -> usize {
        self.redrive_some(None).await
    }

    /// As [`Controls::redrive`], of one topic if one is given.
    pub(crate) async fn redrive_some(&self, topic: Option<Bytes>) -> usize {
        self.ask(|reply| Ask::Redrive(topic, reply)).await.unwrap_or_default()
    }

    /// What is on its way, summed up.
    pub(crate) async fn overview(&self) -> Overview {
        self.ask(Ask::Overview).await.unwrap_or_default()
    }

    /// What is known of these messages; those that are not here are left out.
    pub(crate) async fn underway(&self, messages: Vec<Lsn>) -> BTreeMap<Lsn, Underway> {
        self.ask(|reply| Ask::Underway(messages, reply)).await.unwrap_or_default()
    }

    /// Messages that a broker has been sent and has not answered.
    pub(crate) async fn in_flight(&self) -> Vec<Due> {
        self.ask(Ask::InFlight).await.unwrap_or_default()
    }

    /// From now on messages go as this says.
    pub(crate) async fn steer(&self, steering: Steering) {
        // Once dispatch has ended it heeds nothing.
        let _heeded: Option<()> = self.ask(|reply| Ask::Steer(steering, reply)).await;
    }

    async fn ask<T>(&self, ask: impl FnOnce(oneshot::Sender<T>) -> Ask) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.0.send(ask(reply)).await.ok()?;
        answer.await.ok()
    }
}

/// What operators want of the dispatcher, and where to answer.
#[derive(Debug)]
pub(super) enum Ask {
    Parked(oneshot::Sender<Vec<ParkedMessage>>),
    Redrive(Option<Bytes>, oneshot::Sender<usize>),
    Overview(oneshot::Sender<Overview>),
    Underway(Vec<Lsn>, oneshot::Sender<BTreeMap<Lsn, Underway>>),
    InFlight(oneshot::Sender<Vec<Due>>),
    Steer(Steering, oneshot::Sender<()>),
}
