//! A session: one client connection and its upstream connection to the broker.
//!
//! ```text
//! client ──► inbound ──┬──────────── relay ────────────► broker
//!                      └─► intercept ─► store ─► response queue
//! client ◄── outbound ◄─┬─ proxy responses, between two frames ─┘
//!                       └──────────── relay ──────────── broker
//! ```
//!
//! Both directions run concurrently in one task, so relaying needs no channel and no task per
//! frame. Relayed frames only have their prefix read and their header scanned. A frame is fully
//! decoded only if it may request a delay or refer to held messages. [`listener`] starts sessions.

mod actor;
mod broker_port;
mod buffer_pool;
mod cancel;
mod classify;
mod commit;
mod connection;
pub(crate) mod consumer;
mod context;
mod failover;
mod flood_filter;
mod frame_memory;
mod frame_tracker;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gate;
mod handler;
mod hold;
mod in_flight;
mod inbound;
mod late_sends;
pub mod listener;
pub(crate) mod local_requests;
mod mixed_batch;
mod named_send;
mod outbound;
mod producer_clock;
mod read_backlog;
mod relay;
pub(crate) mod request_parts;
mod response_queue;
mod sequencer;
mod store_host;
mod throttle;
mod topic_demand;
mod undecoded_hold;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::task::TaskTracker;

use self::consumer::ConsumerShared;
use self::frame_memory::FrameMemory;
use crate::acl::Acl;
use crate::admission::{Admission, PrivateConnection};
use crate::clock::{Clock, EpochMs, since_boot};
use crate::config::Policy;
use crate::config::adoption::Adoption;
use crate::intercept::client_problems::ClientProblems;
use crate::intercept::observe_mode::ObservationRecorder;
use crate::intercept::order::is_ordered;
use crate::journal::Journal;
use crate::metrics::health::FailedSend;
use crate::metrics::{Metrics, Why, why};
use crate::namesrv::endpoints::Lease;
use crate::net::connection_gate::ConnectionGate;
use crate::net::descriptor_budget::{ClientPort, DescriptorBudget};
use crate::net::fence::{Fence, FenceToken};
use crate::net::handshake::Handshake;
use crate::net::tls::UpstreamConnector;
use crate::overload::RequestGate;
use crate::remoting::command::Command;
use crate::remoting::frame::max_frame_size;
use crate::remoting::route::BrokerId;
use crate::session::local_requests::LocalRequests;
use crate::shutdown::Stopping;
use crate::store::{Hold, HoldCallback, HoldError, LaneKey, Outcome, Store};
use crate::upstream::broker_clock::Clocks;
use crate::upstream::broker_metadata::BrokerRegistry;
use crate::upstream::identity::cluster_binding::ClusterBinding;
use crate::upstream::order::OrderTopics;
use crate::util::budget::Budget;
use crate::util::deadline::Deadline;
use crate::util::log_limit::{LogLimiter, TopicLogLimiter};

/// Accepts messages to hold. Implemented by the store and by test doubles.
pub(crate) trait Holder: Send + Sync {
    /// Queues a message, and calls `callback` with the result. Must not block.
    fn submit(&self, hold: Hold, deadline: Deadline, callback: HoldCallback);

    /// Like [`Holder::submit`], for a batch: either all messages are held or none.
    fn submit_all(&self, holds: Vec<(Hold, HoldCallback)>, deadline: Deadline) {
        holds.into_iter().for_each(|(hold, callback)| self.submit(hold, deadline, callback));
    }

    /// Whether the lane has undelivered messages that were due by the given time.
    fn is_leaving(&self, _lane: &LaneKey, _by_ms: EpochMs) -> bool {
        false
    }

    /// The error with which any hold would currently be rejected, if there is one.
    fn refusal(&self) -> Option<HoldError> {
        None
    }
}

impl Holder for Store {
    fn submit(&self, hold: Hold, deadline: Deadline, callback: HoldCallback) {
        self.submit_until(hold, deadline, callback);
    }

    fn submit_all(&self, holds: Vec<(Hold, HoldCallback)>, deadline: Deadline) {
        Self::submit_all(self, holds, deadline);
    }

    fn is_leaving(&self, lane: &LaneKey, by_ms: EpochMs) -> bool {
        Self::is_delivering(self, lane, by_ms)
    }

    fn refusal(&self) -> Option<HoldError> {
        Self::rejection(self)
    }
}

/// State shared by all sessions.
pub struct SessionShared {
    pub(crate) parts: SessionParts,
    gate: ConnectionGate,
    pub(crate) request_gate: Arc<RequestGate>,
    frame_memory: Arc<FrameMemory>,
    /// Only counts the listeners, which also belong to `tasks`.
    listeners: TaskTracker,
    tasks: TaskTracker,
    log: LogLimiter,
    /// Rate-limits warnings about out-of-range delay levels, per topic.
    level_warnings: TopicLogLimiter,
    /// The brokers whose proxy ports are closed because they refuse connections.
    closed_brokers: watch::Sender<BTreeSet<String>>,
    last_failed_send: watch::Sender<Option<FailedSend>>,
    pub(crate) problems: Arc<ClientProblems>,
}

/// The dependencies of [`SessionShared`].
pub(crate) struct SessionParts {
    /// Provides the arrival time of messages.
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) clocks: Arc<Clocks>,
    /// The delay policy.
    pub(crate) policy: Policy,
    /// Topics with an order configuration.
    pub(crate) ordered: watch::Receiver<Arc<OrderTopics>>,
    /// The clusters that the data directory is bound to.
    pub(crate) bound: watch::Receiver<ClusterBinding>,
    /// Stores held messages.
    pub(crate) holder: Arc<dyn Holder>,
    /// The memory budget for small frames and fetched messages, reserved until they are on disk.
    pub(crate) budget: Budget,
    /// The process's metrics.
    pub(crate) metrics: Metrics,
    /// The shutdown signal.
    pub(crate) stopping: Stopping,
    pub(crate) brokers: Arc<BrokerRegistry>,
    pub(crate) requests: Arc<LocalRequests>,
    pub(crate) handshake: Handshake,
    pub(crate) upstream_tls: Option<Arc<UpstreamConnector>>,
    pub(crate) acl: Acl,
    pub(crate) adoption: Arc<Adoption>,
    /// Whether each broker's level table replaces that of the policy.
    pub(crate) uses_broker_levels: bool,
    pub(crate) observed: ObservationRecorder,
    pub(crate) journal: Option<Arc<Journal>>,
    pub(crate) descriptors: DescriptorBudget,
    pub(crate) consumers: Arc<ConsumerShared>,
}

impl SessionShared {
    pub(crate) fn new(parts: SessionParts) -> Arc<Self> {
        let gate = ConnectionGate::new(
            ClientPort::Broker,
            parts.descriptors.clone(),
            &parts.metrics,
            Arc::clone(&parts.clock),
        );
        Arc::new(Self {
            gate,
            request_gate: RequestGate::new(parts.metrics.gate.clone()),
            frame_memory: FrameMemory::new(max_frame_size() as usize),
            listeners: TaskTracker::new(),
            tasks: TaskTracker::new(),
            log: LogLimiter::default(),
            level_warnings: TopicLogLimiter::default(),
            closed_brokers: watch::Sender::default(),
            last_failed_send: watch::Sender::default(),
            problems: Arc::clone(&parts.requests.problems),
            parts,
        })
    }

    /// The names of the brokers that refuse connections, so that producers cannot send to them.
    pub(crate) fn closed_brokers(&self) -> watch::Receiver<BTreeSet<String>> {
        self.closed_brokers.subscribe()
    }

    pub(crate) fn is_ordered(&self, send: &Command) -> bool {
        is_ordered(send, &self.parts.policy.ordered_topics, &self.parts.ordered.borrow())
    }

    fn count_accepted(&self, outcomes: &[Outcome]) {
        let is_stored = |it: &&Outcome| matches!(it, Outcome::Held(_) | Outcome::Unjournaled(_));
        let stored = outcomes.iter().filter(is_stored).count();
        self.parts.metrics.intercept_accepted.inc_by(stored as u64);
    }

    /// The admission pipeline for the requests of `client` to `broker`.
    pub(crate) fn admission(&self, broker: BrokerId, client: String) -> Admission {
        Admission {
            acl: self.parts.acl.clone(),
            adoption: Arc::clone(&self.parts.adoption),
            uses_broker_levels: self.parts.uses_broker_levels,
            state: self.parts.brokers.get(&broker),
            broker,
            client,
            is_local: false,
            private: PrivateConnection::default(),
        }
    }

    /// The number of broker ports that are served, including VIP ports.
    pub(crate) fn listener_count(&self) -> usize {
        self.listeners.len()
    }

    /// Records whether a port is closed. Only a master's main port counts, since producers send to
    /// masters.
    fn set_port_closed(&self, endpoint: &BrokerEndpoint, is_closed: bool) {
        if endpoint.vip || endpoint.broker.id != 0 {
            return;
        }
        let name = &endpoint.broker.name;
        self.closed_brokers.send_if_modified(|closed| match is_closed {
            true => closed.insert(name.clone()),
            false => closed.remove(name),
        });
    }

    /// Without a journal, returns a token that is never fenced.
    fn fence_token(&self) -> FenceToken {
        let journal = self.parts.journal.as_ref();
        journal.map_or_else(|| Fence::default().token(), |it| it.fence().token())
    }

    /// Makes the outcome of a hold for this broker wait for the journal, if there is one.
    fn after_journal(
        &self,
        broker: &str,
        deadline: Deadline,
        callback: HoldCallback,
    ) -> HoldCallback {
        match &self.parts.journal {
            Some(journal) => journal.confirm_hold(broker, deadline, callback),
            None => callback,
        }
    }

    /// Holds a message, unless the data directory is bound to another cluster.
    fn hold(&self, cluster: &str, hold: Hold, deadline: Deadline, callback: HoldCallback) {
        let mismatch = self.parts.bound.borrow().refusal(cluster);
        match mismatch {
            Some(why) => callback(Outcome::Refused(HoldError::OtherCluster(why))),
            None => self.parts.holder.submit(hold, deadline, callback),
        }
    }

    /// Like [`Self::hold`], for a batch.
    fn hold_all(&self, cluster: &str, holds: Vec<(Hold, HoldCallback)>, deadline: Deadline) {
        let mismatch = self.parts.bound.borrow().refusal(cluster);
        match mismatch {
            Some(why) => holds.into_iter().for_each(|(_, callback)| {
                callback(Outcome::Refused(HoldError::OtherCluster(why.clone())))
            }),
            None if holds.is_empty() => {}
            None => self.parts.holder.submit_all(holds, deadline),
        }
    }

    /// The error with which any hold for this cluster would currently be rejected.
    fn hold_error(&self, cluster: &str) -> Option<HoldError> {
        let cluster_mismatch =
            self.parts.bound.borrow().refusal(cluster).map(HoldError::OtherCluster);
        cluster_mismatch.or_else(|| self.parts.holder.refusal())
    }

    /// Waits for all listeners and sessions to finish. Call it once shutdown has reached
    /// [`crate::shutdown::Stage::Draining`].
    pub async fn ended(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Rate-limits log lines that a peer can trigger, to one per second for each kind.
    fn may_log(&self, kind: &'static str) -> Option<u64> {
        self.log.may_log(kind, self.parts.clock.monotonic())
    }

    pub(crate) fn last_failed_send(&self) -> watch::Receiver<Option<FailedSend>> {
        self.last_failed_send.subscribe()
    }

    fn record_failed_send(&self, why: &'static str, remark: String) {
        self.last_failed_send.send_replace(Some(FailedSend { at: since_boot(), why, remark }));
    }

    fn record_store_error(&self, error: &HoldError) {
        let why = match error {
            HoldError::Full { .. } => why::MEMORY,
            HoldError::NoSpace(_) | HoldError::LowSpace { .. } => why::DISK_SPACE,
            HoldError::Stalled(_) | HoldError::Poisoned(_) => why::DISK_ERROR,
            HoldError::Recovering | HoldError::Closed => why::UNAVAILABLE,
            HoldError::OtherCluster(_) => why::OTHER_CLUSTER,
            HoldError::TooLong { .. } | HoldError::TooLarge { .. } => why::ILLEGAL,
        };
        self.parts.metrics.store_failed_sends.get_or_create(&Why { why }).inc();
        // Illegal sends are the producer's fault, and unavailability is normal during a restart.
        if !matches!(why, why::ILLEGAL | why::UNAVAILABLE) {
            self.record_failed_send(why, error.to_string());
        }
    }
}

/// A listener's advertised address and the broker that it relays to.
#[derive(Debug, Clone)]
pub struct BrokerEndpoint {
    /// The broker that the listener relays to.
    pub broker: BrokerId,
    /// The IP in the ids of held messages. `None` uses the address that the client connected to.
    pub host: Option<IpAddr>,
    /// The port in the ids of held messages. It is the main port even for the VIP listener, because
    /// clients subtract 2 themselves.
    pub port: u16,
    /// Whether this is the VIP channel listener, on the main port minus 2.
    pub vip: bool,
    /// Counts connections, and signals when the listener must close.
    pub lease: Lease,
    /// The broker's current `host:port`; `None` while it is unknown.
    pub target: watch::Receiver<Option<String>>,
}

#[cfg(test)]
mod tests;
