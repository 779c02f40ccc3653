//! A worker's connection to its queue. Every read and append of the worker needs it.

use std::sync::Arc;

use super::context::QueueContext;
use crate::api::journal::Replication;
use crate::journal::broker::facts::BrokerFacts;
use crate::journal::format::entry::EntryCodec;
use crate::journal::host::{Connection, QueueAddress};
use crate::journal::queue::state::Location;

/// Clones share the connection.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) ctx: Arc<QueueContext>,
    pub(super) connection: Connection,
    /// Set while the queue is looked for or continued on a broker with another name.
    pub(super) location: Option<Location>,
    pub(super) codec: EntryCodec,
}

impl Link {
    pub(super) async fn open(
        ctx: Arc<QueueContext>,
        location: Option<Location>,
    ) -> anyhow::Result<Self> {
        let (topic, broker) = (ctx.queue.topic(), &ctx.queue.broker);
        let other_broker = location.as_ref().map(|it| it.broker.as_str());
        let address = QueueAddress { topic: &topic, broker, other_broker };
        let connection = ctx.journal.host.brokers.connect(address).await?;
        Ok(Self { codec: EntryCodec::new(&topic, broker), ctx, connection, location })
    }

    /// The broker's current settings.
    pub(super) fn facts(&self) -> BrokerFacts {
        self.connection.facts()
    }

    pub(super) fn report_facts(&self) {
        let facts = self.facts();
        if self.ctx.queue.state().broker.facts == Some(facts) {
            return;
        }
        self.ctx.queue.set_facts(facts);
        let is_accepted = self.ctx.journal.settings.accepts_async_replication;
        if facts.replication == Replication::None && !is_accepted {
            let topic = self.ctx.queue.topic();
            tracing::warn!(broker = self.ctx.queue.broker, topic, "{}", Replication::NONE_WARNING);
        }
    }
}
