//! The admin interface of a running dispatcher: backlog queries, redrive and overrides.
//!
//! [`crate::admin`] sends the commands and [`super::dispatcher`] handles them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::lane::{DeliveryStatus, Parked};
use crate::clock::EpochMs;
use crate::config::topic_scope::TopicScope;
use crate::overrides::Overrides;
use crate::overrides::store::Enforcer;
use crate::store::{Due, LaneKey, Lsn};

/// A message that is kept but not retried until the next redrive.
#[derive(Debug, Clone)]
pub struct ParkedMessage {
    /// The message.
    pub due: Due,
    /// Its destination.
    pub lane: Arc<LaneKey>,
    /// The reason it is parked.
    pub why: Parked,
}

/// A broker's rejection of a message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct BrokerRejection {
    pub(crate) remark: String,
    /// The name of the rejecting broker, if it is not the message's home broker.
    pub(crate) rejected_by: Option<String>,
}

/// The undelivered due messages of one topic and broker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Backlog {
    /// Number of undelivered due messages, excluding parked ones.
    pub(crate) overdue: u64,
    /// Earliest due time among the messages waiting for an attempt.
    pub(crate) oldest_ms: Option<EpochMs>,
    pub(crate) parked: u64,
    /// Number of rejected messages, including parked ones.
    pub(crate) refused: u64,
    /// The most recent rejection.
    pub(crate) last_rejection: Option<BrokerRejection>,
    /// The broker has no write permission, and failover is not possible.
    pub(crate) unwritable: bool,
    /// The broker that receives the messages instead of their home broker.
    pub(crate) failover_to: Option<String>,
    /// The topic is delivered as fast as its rate limit allows.
    pub(crate) is_throttled: bool,
    /// When a pause has last held back the topic's due messages.
    pub(crate) last_paused_ms: Option<EpochMs>,
}

/// An ongoing failure that blocks deliveries to a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BrokerOutage {
    pub(crate) duration: Duration,
    /// The last attempt's error, including the broker's remark if it responded.
    pub(crate) error: String,
}

/// A snapshot of the dispatcher's state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Overview {
    /// Keyed by topic and home broker.
    pub(crate) backlogs: BTreeMap<(Bytes, String), Backlog>,
    /// Every broker that has had due messages, by name.
    pub(crate) brokers: BTreeMap<String, Option<BrokerOutage>>,
    /// Deliveries since startup, by topic. Only a limited number of topics is tracked.
    pub(crate) delivered: BTreeMap<Bytes, u64>,
    /// Why a broker's journal grants no lease. The status service fills this in.
    pub(crate) without_lease: BTreeMap<String, String>,
}

/// A cloneable handle that sends admin commands to a running dispatcher.
#[derive(Debug, Clone)]
pub struct Controls(mpsc::Sender<DispatchCommand>);

/// Creates a handle and the receiver for its commands.
pub(super) fn admin_channel() -> (Controls, mpsc::Receiver<DispatchCommand>) {
    let (commands, incoming) = mpsc::channel(8);
    (Controls(commands), incoming)
}

impl Controls {
    /// Returns all parked messages, or none if the dispatcher has stopped.
    pub async fn parked(&self) -> Vec<ParkedMessage> {
        self.request(DispatchCommand::Parked).await
    }

    /// Retries all parked messages and returns their number.
    pub async fn redrive(&self) -> usize {
        self.redrive_topics(TopicScope::All).await
    }

    /// Like [`Controls::redrive`], for these topics.
    pub(crate) async fn redrive_topics(&self, topics: TopicScope) -> usize {
        self.request(|reply| DispatchCommand::Redrive(topics, reply)).await
    }

    pub(crate) async fn overview(&self) -> Overview {
        self.request(DispatchCommand::Overview).await
    }

    /// Returns the status of these messages, omitting those that the dispatcher does not own.
    pub(crate) async fn delivery_statuses(
        &self,
        messages: Vec<Lsn>,
    ) -> BTreeMap<Lsn, DeliveryStatus> {
        self.request(|reply| DispatchCommand::DeliveryStatuses(messages, reply)).await
    }

    /// Returns the messages whose delivery attempt has not finished.
    pub(crate) async fn in_flight(&self) -> Vec<Due> {
        self.request(DispatchCommand::InFlight).await
    }

    /// Returns the default if the dispatcher has stopped.
    async fn request<T: Default>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> DispatchCommand,
    ) -> T {
        let (reply, response) = oneshot::channel();
        // A failed send drops `reply`.
        drop(self.0.send(command(reply)).await);
        response.await.unwrap_or_default()
    }
}

impl Enforcer for Controls {
    fn enforce(&self, overrides: Overrides) -> BoxFuture<'_, ()> {
        Box::pin(self.request(|reply| DispatchCommand::SetOverrides(Box::new(overrides), reply)))
    }
}

/// An admin command and its reply channel.
#[derive(Debug)]
pub(super) enum DispatchCommand {
    Parked(oneshot::Sender<Vec<ParkedMessage>>),
    Redrive(TopicScope, oneshot::Sender<usize>),
    Overview(oneshot::Sender<Overview>),
    DeliveryStatuses(Vec<Lsn>, oneshot::Sender<BTreeMap<Lsn, DeliveryStatus>>),
    InFlight(oneshot::Sender<Vec<Due>>),
    SetOverrides(Box<Overrides>, oneshot::Sender<()>),
}
