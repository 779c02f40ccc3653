//! One accepted client connection and its twin to the real broker.
//!
//! ```text
//! client ──► inbound ──┬──────────── relay ────────────► broker
//!                      └─► intercept ─► store ─► outbox
//! client ◄── outbound ◄─┬─ answers of held sends, between two frames ─┘
//!                       └──────────── relay ──────────── broker
//! ```
//!
//! A session is one task. Both directions run in it side by side, so relayed bytes never cross a
//! channel and nothing is spawned per frame. It parses no more than it must: the eight bytes before
//! each frame of the client, the length word of each frame of the broker, and whole frames only
//! where a delay may be asked for. Started by [`listener`]; nothing else opens sessions.

mod broker_port;
mod buffer_pool;
mod classify;
mod connection;
mod context;
mod frame_tracker;
mod handler;
mod hold;
mod in_flight;
mod inbound;
pub mod listener;
pub(crate) mod local_requests;
mod mixed_batch;
mod outbound;
mod relay;
mod response_queue;
mod sequencer;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::{Semaphore, watch};
use tokio_util::task::TaskTracker;

use crate::acl::Acl;
use crate::clock::{Clock, EpochMs};
use crate::config::Policy;
use crate::config::adoption::Adoption;
use crate::intercept::observe_mode::Observed;
use crate::metrics::Metrics;
use crate::namesrv::endpoints::Lease;
use crate::net::tls::Tls;
use crate::remoting::route::BrokerId;
use crate::session::local_requests::Requests;
use crate::shutdown::Stopping;
use crate::store::{Hold, HoldError, LaneKey, Outcome, Receipt, Store, Tell};
use crate::upstream::broker_metadata::Brokers;
use crate::upstream::cluster_binding::Bound;
use crate::upstream::order::OrderTopics;
use crate::util::budget::Budget;
use crate::util::log_limit::{Quiet, QuietTopics};

/// Takes messages to hold. The store does; tests put other things in its place.
pub trait Holder: Send + Sync {
    /// Queues a message; the receipt tells what became of it. Must not block.
    fn hold(&self, hold: Hold, receipt: Receipt);

    /// As [`Holder::hold`]. Who can tell more of the outcome than a receipt takes does so here.
    fn submit(&self, hold: Hold, tell: Tell) {
        self.hold(hold, Box::new(move |outcome| tell(outcome.into())));
    }

    /// As [`Holder::submit`], messages that came together: all of them are held, or none.
    fn submit_all(&self, holds: Vec<(Hold, Tell)>) {
        holds.into_iter().for_each(|(hold, tell)| self.submit(hold, tell));
    }

    /// Whether messages of that lane that were due by then are still on their way to the broker.
    fn is_leaving(&self, _lane: &LaneKey, _by_ms: EpochMs) -> bool {
        false
    }

    /// Why nothing would be held now, if that is so.
    fn refusal(&self) -> Option<HoldError> {
        None
    }
}

impl Holder for Store {
    fn hold(&self, hold: Hold, receipt: Receipt) {
        Self::hold(self, hold, receipt);
    }

    fn submit(&self, hold: Hold, tell: Tell) {
        Self::submit(self, hold, tell);
    }

    fn submit_all(&self, holds: Vec<(Hold, Tell)>) {
        Self::submit_all(self, holds);
    }

    fn is_leaving(&self, lane: &LaneKey, by_ms: EpochMs) -> bool {
        Self::is_leaving(self, lane, by_ms)
    }

    fn refusal(&self) -> Option<HoldError> {
        Self::refusal(self)
    }
}

/// What all sessions of the process share.
pub struct Shared {
    clock: Arc<dyn Clock>,
    policy: Policy,
    ordered: watch::Receiver<Arc<OrderTopics>>,
    bound: watch::Receiver<Bound>,
    holder: Arc<dyn Holder>,
    budget: Budget,
    metrics: Metrics,
    stopping: Stopping,
    /// `None`: messages are held without any check against their brokers.
    brokers: Option<Arc<Brokers>>,
    /// `None`: requests about held messages are the broker's, too.
    requests: Option<Arc<Requests>>,
    connections: Arc<Semaphore>,
    tasks: TaskTracker,
    log: Quiet,
    /// Topics with levels above the table.
    levels: QuietTopics,
    /// Names of the brokers whose ports are closed, since they refuse connections.
    closed: watch::Sender<BTreeSet<String>>,
    tls: Tls,
    acl: Acl,
    adoption: Arc<Adoption>,
    observed: Observed,
}

/// What sessions have come to know since programs build [`Parts`].
#[derive(Default)]
pub(crate) struct More {
    pub(crate) tls: Tls,
    pub(crate) acl: Acl,
    pub(crate) adoption: Adoption,
    pub(crate) observed: Observed,
}

/// What [`Shared`] is made of.
pub struct Parts {
    /// Wall time of arrivals.
    pub clock: Arc<dyn Clock>,
    /// The delay policy.
    pub policy: Policy,
    /// Topics with an order configuration.
    pub ordered: watch::Receiver<Arc<OrderTopics>>,
    /// Clusters that messages are held for.
    pub bound: watch::Receiver<Bound>,
    /// Where held messages go.
    pub holder: Arc<dyn Holder>,
    /// For frames that are buffered whole, until the store has them on disk.
    pub budget: Budget,
    /// The process's metrics.
    pub metrics: Metrics,
    /// The stages of stopping.
    pub stopping: Stopping,
    /// Client connections at the same time, over all listeners.
    pub max_connections: usize,
}

impl Shared {
    /// From its parts.
    pub fn new(parts: Parts) -> Arc<Self> {
        Self::with(parts, None, None, Default::default())
    }

    /// The same, with encryption, with brokers asked for new topics before messages are held for them, and with clients' requests
    /// about held messages answered.
    pub(crate) fn with(
        parts: Parts,
        brokers: Option<Arc<Brokers>>,
        requests: Option<Requests>,
        More { tls, acl, adoption, observed }: More,
    ) -> Arc<Self> {
        Arc::new(Self {
            brokers,
            requests: requests.map(Arc::new),
            clock: parts.clock,
            policy: parts.policy,
            ordered: parts.ordered,
            bound: parts.bound,
            holder: parts.holder,
            budget: parts.budget,
            metrics: parts.metrics,
            stopping: parts.stopping,
            connections: Arc::new(Semaphore::new(parts.max_connections)),
            tasks: TaskTracker::new(),
            log: Quiet::default(),
            levels: QuietTopics::default(),
            closed: watch::Sender::default(),
            tls,
            acl,
            adoption: Arc::new(adoption),
            observed,
        })
    }

    /// Names of the brokers that refuse connections: producers can send nothing to them.
    pub(crate) fn closed(&self) -> watch::Receiver<BTreeSet<String>> {
        self.closed.subscribe()
    }

    /// Says whether the port of this door is closed. Producers send to masters.
    fn note_port(&self, door: &Door, is_closed: bool) {
        if door.vip || door.broker.id != 0 {
            return;
        }
        let name = &door.broker.name;
        self.closed.send_if_modified(|closed| match is_closed {
            true => closed.insert(name.clone()),
            false => closed.remove(name),
        });
    }

    /// Holds a message for a broker of this cluster, if the data directory is for it.
    fn hold(&self, cluster: &str, hold: Hold, tell: Tell) {
        let refusal = self.bound.borrow().refusal(cluster);
        match refusal {
            Some(why) => tell(Outcome::Refused(HoldError::OtherCluster(why))),
            None => self.holder.submit(hold, tell),
        }
    }

    /// As [`Shared::hold`], messages that came together.
    fn hold_all(&self, cluster: &str, holds: Vec<(Hold, Tell)>) {
        let refusal = self.bound.borrow().refusal(cluster);
        match refusal {
            Some(why) => holds
                .into_iter()
                .for_each(|(_, tell)| tell(Outcome::Refused(HoldError::OtherCluster(why.clone())))),
            None if holds.is_empty() => {}
            None => self.holder.submit_all(holds),
        }
    }

    /// Why nothing can be held for a broker of this cluster, if that is so.
    fn refusal(&self, cluster: &str) -> Option<HoldError> {
        let foreign = self.bound.borrow().refusal(cluster).map(HoldError::OtherCluster);
        foreign.or_else(|| self.holder.refusal())
    }

    /// Returns when no listener and no session runs any more. To be awaited once stopping has
    /// reached [`crate::shutdown::Stage::Draining`].
    pub async fn ended(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// What a listener stands for.
#[derive(Debug, Clone)]
pub struct Door {
    /// The broker behind it.
    pub broker: BrokerId,
    /// IP put into the ids of held messages; `None`: the address the client connected to.
    pub host: Option<IpAddr>,
    /// Port put into the ids of held messages: that of the listener in the routes, for the VIP
    /// listener too, since clients subtract two themselves.
    pub port: u16,
    /// Whether this is the VIP listener, two below the other.
    pub vip: bool,
    /// Counts the connections, and says when the port has to be closed.
    pub lease: Lease,
    /// `host:port` of the broker now; `None` while it has none.
    pub target: watch::Receiver<Option<String>>,
}

#[cfg(test)]
mod tests;
