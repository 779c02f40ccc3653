//! Asks the brokers about consumer groups and stored messages. No request creates a group, a topic
//! or an offset.
//!
//! A query by key returns whole messages, so it uses connections of its own, which close on drop.

mod responses;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, timeout_at};

use self::responses::CopyPage;
pub(crate) use self::responses::{Answer, Membership, StoredCopy};
use super::broker_metadata::BrokerRegistry;
use super::client::Client;
use crate::acl::Grant;
use crate::api::consumption::{UnknownCause, WhyUnknown};
use crate::clock::EpochMs;
use crate::remoting::code::request::{
    GET_CONSUMER_CONNECTION_LIST, GET_MAX_OFFSET, PHYSICAL_QUEUE_FIELD, QUERY_CONSUMER_OFFSET,
    QUERY_MESSAGE, QUERY_TOPIC_CONSUME_BY_WHO,
};
use crate::remoting::code::response::TOPIC_NOT_EXIST;
use crate::remoting::command::Command;
use crate::util::slowdown::RequestTimeout;

const MAX_CONCURRENT_REQUESTS: usize = 8;
const RESPONSE_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(3);
const TOTAL_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(10);
/// Enough for a message with 48 retries.
const MAX_QUERIES_PER_KEY: usize = 16;
/// How far a broker's clock may be ahead. The RocksDB index refuses a range of over seven days.
const MAX_CLOCK_LEAD_MS: i64 = 60_000;
/// The RocksDB index of 5.4.0 and later has the unique keys apart from the others. The field
/// `_UNIQUE_KEY_QUERY` selects them too, but it raises the limit to 32 messages, which may not fit in
/// a frame, and releases disagree on whether it is signed.
const UNIQUE_KEY_INDEX: (&str, &str) = ("indexType", "U");

/// The queries for one request to the admin API. They share one deadline.
pub(crate) struct ConsumerQueries {
    brokers: Arc<BrokerRegistry>,
    /// By broker name. A failed connect is not repeated.
    connections: BTreeMap<String, OnceCell<Answer<Client>>>,
    requests: Semaphore,
    deadline: Instant,
    now_ms: EpochMs,
}

impl ConsumerQueries {
    pub(crate) fn new(brokers: Arc<BrokerRegistry>, now_ms: EpochMs) -> Self {
        let names = brokers.cluster.masters().into_keys();
        Self {
            connections: names.map(|name| (name, OnceCell::new())).collect(),
            brokers,
            requests: Semaphore::new(MAX_CONCURRENT_REQUESTS),
            deadline: Instant::now() + TOTAL_TIMEOUT.get(),
            now_ms,
        }
    }

    /// The groups that are subscribed to the topic now, or that have an offset for it.
    pub(crate) async fn groups(&self, broker: &str, topic: &str) -> Answer<BTreeSet<String>> {
        let request = new_request(QUERY_TOPIC_CONSUME_BY_WHO, &[("topic", topic)]);
        let response = self.send(broker, request).await?;
        responses::groups(&response).map_err(|why| about(broker, why))
    }

    pub(crate) async fn membership(
        &self,
        broker: &str,
        group: &str,
        topic: &str,
    ) -> Answer<Membership> {
        let request = new_request(GET_CONSUMER_CONNECTION_LIST, &[("consumerGroup", group)]);
        let response = self.send(broker, request).await?;
        responses::membership(&response, topic).map_err(|why| about(broker, why))
    }

    /// `None` if the group has committed no progress.
    pub(crate) async fn committed_offset(
        &self,
        broker: &str,
        group: &str,
        topic: &str,
        queue: QueueId,
    ) -> Answer<Option<u64>> {
        let request =
            queue.request(QUERY_CONSUMER_OFFSET, &[("consumerGroup", group), ("topic", topic)]);
        let response = self.send(broker, request).await?;
        responses::committed_offset(&response).map_err(|why| about(broker, why))
    }

    /// The offset that the queue's next message will get.
    pub(crate) async fn end_offset(
        &self,
        broker: &str,
        topic: &str,
        queue: QueueId,
    ) -> Answer<u64> {
        let request = queue.request(GET_MAX_OFFSET, &[("topic", topic)]);
        let response = self.send(broker, request).await?;
        responses::offset(&response).map_err(|why| about(broker, why))
    }

    /// Messages with this unique key, in the order of their storing, up to the latest. A broker serves
    /// this even for a write-only topic, which a dead-letter topic is in older releases.
    pub(crate) async fn find(
        &self,
        broker: &str,
        topic: &str,
        key: &str,
    ) -> Answer<Vec<StoredCopy>> {
        let mut found = Vec::new();
        let mut stored_ms = 0..=i64::MAX;
        // Index files return the newest matches, but the RocksDB index returns the oldest.
        for _ in 0..MAX_QUERIES_PER_KEY {
            let CopyPage { copies, is_full } = self.query(broker, topic, key, stored_ms).await?;
            found.extend(copies);
            let Some(latest) = found.last().filter(|_| is_full) else { break };
            let end_ms = self.now_ms.max(latest.stored_ms).saturating_add(MAX_CLOCK_LEAD_MS);
            stored_ms = latest.stored_ms.saturating_add(1)..=end_ms;
        }
        let store = self.brokers.current_config(broker).and_then(|it| it.store);
        if found.is_empty() && store.is_some_and(|it| !it.has_key_index) {
            return Err(UnknownCause::NotIndexed.with(format!("{broker}: messageIndexEnable")));
        }
        Ok(found)
    }

    async fn query(
        &self,
        broker: &str,
        topic: &str,
        key: &str,
        stored_ms: RangeInclusive<EpochMs>,
    ) -> Answer<CopyPage> {
        let limit = responses::MAX_MESSAGES.to_string();
        let (begin, end) = (stored_ms.start().to_string(), stored_ms.end().to_string());
        let request = new_request(
            QUERY_MESSAGE,
            &[
                ("topic", topic),
                ("key", key),
                ("maxNum", limit.as_str()),
                ("beginTimestamp", begin.as_str()),
                ("endTimestamp", end.as_str()),
                UNIQUE_KEY_INDEX,
            ],
        );
        let response = self.send(broker, request).await?;
        let page = responses::copies(&response, topic, key);
        page.map_err(|why| about(&format!("{topic} at {broker}"), why))
    }

    /// The brokers that have the topic.
    pub(crate) async fn brokers_of(&self, topic: &str) -> Answer<BTreeSet<String>> {
        let query = async {
            let _permit = self.requests.acquire().await;
            self.brokers.nameservers.route(topic.as_bytes()).await
        };
        let response = match timeout_at(self.deadline, query).await {
            Ok(Ok(response)) => response,
            Ok(Err(err)) => return Err(UnknownCause::Unreachable.with(err)),
            Err(_) => return Err(out_of_time("name server")),
        };
        if response.header.code != TOPIC_NOT_EXIST {
            return responses::route_brokers(&response).map_err(|why| about("name server", why));
        }
        if self.brokers.cluster.is_blank() {
            return Err(UnknownCause::Unreachable.with("the name server lists no broker"));
        }
        Ok(BTreeSet::new())
    }

    async fn send(&self, broker: &str, request: Command) -> Answer<Command> {
        match timeout_at(self.deadline, self.exchange(broker, request)).await {
            Ok(response) => response,
            Err(_) => Err(out_of_time(broker)),
        }
    }

    async fn exchange(&self, broker: &str, request: Command) -> Answer<Command> {
        let connection = self.connections.get(broker).ok_or_else(|| no_master(broker))?;
        let client = connection.get_or_init(|| self.connect(broker)).await.clone()?;
        let request = client.sign(request, Some(Grant::for_consumer_queries()));
        let _permit = self.requests.acquire().await;
        // Silence closes the connection, so the other requests to this broker fail at once.
        let response = client.request(request, RESPONSE_TIMEOUT.get()).await;
        response.map_err(|err| UnknownCause::Unreachable.with(format!("{broker}: {err}")))
    }

    async fn connect(&self, broker: &str) -> Answer<Client> {
        let address = self.brokers.cluster.master(broker).ok_or_else(|| no_master(broker))?;
        let client = self.brokers.pool.own(&address).await;
        client.map_err(|err| UnknownCause::Unreachable.with(format!("{broker}: {err}")))
    }
}

/// The two kinds differ only in a static topic, and so do their offsets.
#[derive(Clone, Copy)]
pub(crate) enum QueueId {
    /// As in the response to a send.
    Logical(i32),
    /// As in a stored message.
    Physical(i32),
}

impl QueueId {
    fn request(self, code: i32, fields: &[(&str, &str)]) -> Command {
        let (Self::Logical(id) | Self::Physical(id)) = self;
        let id = id.to_string();
        let mut fields = [fields, &[("queueId", id.as_str())]].concat();
        if matches!(self, Self::Physical(_)) {
            fields.push(PHYSICAL_QUEUE_FIELD);
        }
        new_request(code, &fields)
    }
}

fn new_request(code: i32, fields: &[(&str, &str)]) -> Command {
    Command::request(code, fields, Bytes::new())
}

fn about(subject: &str, why: WhyUnknown) -> WhyUnknown {
    why.cause.with(format!("{subject}: {}", why.detail))
}

fn no_master(broker: &str) -> WhyUnknown {
    UnknownCause::Unreachable.with(format!("{broker} has no master"))
}

fn out_of_time(server: &str) -> WhyUnknown {
    let seconds = TOTAL_TIMEOUT.get().as_secs();
    UnknownCause::Unreachable.with(format!("{server}: the lookup's {seconds} s have passed"))
}
