//! Checks that a topic exists on a broker, and creates it when its first message is held. Brokers
//! create topics on first use, and consumers discover new topics only every 30 s, so creating it at
//! delivery time would delay the message by up to 30 s.
//!
//! The name server is checked first. If the route lacks the broker, the broker gets a send with an
//! invalid queue id. It validates the topic, creates it if allowed, and only then rejects the
//! queue, so nothing is stored.
//!
//! Admission calls this for every held message. Messages of a known topic never wait. The first
//! ones of a new topic wait at most [`super::cache::FIRST_PROBE_TIMEOUT`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use tokio::time::{Instant, timeout};

use super::cache::{ProbeCache, ProbeVerdict, Prober, RETRY_TIMEOUT};
use super::new_topics::NewTopics;
use super::recent_routes::{MAX_ROUTE_AGE, RecentRoutes, TopicRoute};
use crate::acl::Grant;
use crate::remoting::code::response::{
    INVALID_PARAMETER, MESSAGE_ILLEGAL, NO_PERMISSION, SERVICE_NOT_AVAILABLE,
    SUBSCRIPTION_GROUP_NOT_EXIST, SUCCESS, SYSTEM_BUSY, SYSTEM_ERROR, TOPIC_NOT_EXIST,
};
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::header::Header;
use crate::remoting::send::{
    ROLLED_BACK, Send, SendField, is_illegal_queue, is_retry_topic, is_too_large,
};
use crate::remoting::stored;
use crate::upstream::cluster::Cluster;
use crate::upstream::pool::Pool;
use crate::util::slowdown::RequestTimeout;

/// System topics that appear in routes although brokers reject sends to them.
const RESERVED_TOPICS: [&str; 3] = ["SCHEDULE_TOPIC_XXXX", "SELF_TEST_TOPIC", "OFFSET_MOVED_EVENT"];
/// Not negative, because a negative id would let the broker choose a queue.
const INVALID_QUEUE_ID: &str = "2147483647";
const MAX_CACHED_TOPICS: usize = 10_000;
/// Maximum age of a count that is used to reject a message.
const MAX_COUNT_AGE: Duration = Duration::from_secs(1);
/// Kept short because messages wait for the refresh.
const REFRESH_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(500);

/// The topics of one broker.
pub(crate) type TopicCache = ProbeCache<TopicProber>;

/// Probes a topic through the name servers and the broker.
pub(crate) struct TopicProber {
    pub(in crate::upstream) broker: String,
    /// By topic, to reject an invalid queue id on arrival.
    pub(in crate::upstream) queue_counts: DashMap<Bytes, KnownQueues>,
    pub(in crate::upstream) new_topics: NewTopics,
    pub(in crate::upstream) routes: Arc<RecentRoutes>,
    pub(in crate::upstream) cluster: Cluster,
    pub(in crate::upstream) pool: Pool,
}

/// A topic's queues on one broker.
pub(in crate::upstream) struct KnownQueues {
    count: i32,
    /// The logical queues of a static topic, by physical queue, also those that have moved away.
    logical: BTreeMap<i32, i32>,
    read_at: Instant,
}

impl TopicCache {
    /// Checks that the broker accepts the topic of this send, creating the topic if necessary.
    pub(crate) async fn ensure(
        self: &Arc<Self>,
        topic: &Bytes,
        send: &Header,
        grant: Option<Grant>,
    ) -> ProbeVerdict {
        let mut verdict = ProbeVerdict::Accepted;
        if !self.is_cached(topic) {
            // Copies, so that the cache does not keep the whole frame in memory.
            let (topic, sample) = (Bytes::copy_from_slice(topic), (stored::encode(send), grant));
            if let Some(mut probed) = self.check(&topic, &sample) {
                verdict = probed.recv().await.unwrap_or(verdict);
            }
        }
        let TopicProber { broker, new_topics, .. } = &self.prober;
        let is_new = verdict == ProbeVerdict::Accepted && new_topics.contains(broker, topic);
        if is_new && !new_topics.wait_saved().await {
            let remark = "the proxy cannot record a new topic on its disk; retry later".to_owned();
            return ProbeVerdict::Rejected { code: SYSTEM_BUSY, remark };
        }
        verdict
    }

    /// Whether the cached count excludes `queue`. Confirm with [`Self::count_if_out_of_range`].
    pub(crate) fn may_be_out_of_range(&self, topic: &Bytes, queue: i32) -> bool {
        self.prober.queue_counts.get(topic).is_some_and(|known| queue >= known.count)
    }

    /// Returns the topic's current queue count if `queue` is out of range.
    pub(crate) async fn count_if_out_of_range(&self, topic: &Bytes, queue: i32) -> Option<i32> {
        let TopicProber { queue_counts, routes, .. } = &self.prober;
        // The topic may have gained queues.
        if queue_counts.get(topic).is_none_or(|known| known.read_at.elapsed() >= MAX_COUNT_AGE) {
            let route =
                timeout(REFRESH_TIMEOUT.get(), routes.get(topic, MAX_COUNT_AGE)).await.ok()??;
            self.prober.update_queue_count(topic, &route);
        }
        let count = queue_counts.get(topic)?.count;
        (queue >= count).then_some(count)
    }

    /// The logical queue of a static topic that this broker stores in the queue `physical`.
    pub(crate) async fn logical_queue(&self, topic: &[u8], physical: i32) -> Option<i32> {
        let TopicProber { queue_counts, routes, .. } = &self.prober;
        let topic = Bytes::copy_from_slice(topic);
        if queue_counts.get(&topic).is_some_and(|known| known.logical.is_empty()) {
            return None;
        }
        // Without a response, the last known mapping applies.
        let lookup = timeout(REFRESH_TIMEOUT.get(), routes.get(&topic, MAX_COUNT_AGE)).await;
        if let Some(route) = lookup.ok().flatten().filter(|it| it.code == SUCCESS) {
            self.prober.update_queue_count(&topic, &route);
        }
        let known = queue_counts.get(&topic)?;
        known.logical.get(&physical).copied()
    }
}

impl TopicProber {
    /// Only a route that accepts the message may come from an earlier lookup.
    async fn route(&self, topic: &Bytes) -> Option<Arc<TopicRoute>> {
        let started = Instant::now();
        let route = self.routes.get(topic, MAX_ROUTE_AGE).await?;
        let is_accepting = route.code == SUCCESS && route.is_writable_on(&self.broker);
        if is_accepting || route.requested >= started {
            return Some(route);
        }
        self.routes.get(topic, started.elapsed()).await
    }

    fn update_queue_count(&self, topic: &Bytes, route: &TopicRoute) {
        if self.queue_counts.len() >= MAX_CACHED_TOPICS {
            self.queue_counts.clear();
        }
        match route.queue_count(&self.broker) {
            Some(count) => {
                let earlier = self.queue_counts.get(topic).map(|known| known.logical.clone());
                let logical =
                    route.mapping.logical_queues_since(&self.broker, earlier.unwrap_or_default());
                let known = KnownQueues { count, logical, read_at: route.requested };
                self.queue_counts.insert(topic.clone(), known);
            }
            None => drop(self.queue_counts.remove(topic)),
        }
    }
}

impl Prober for TopicProber {
    /// The header of a message, as it is stored, and permission to sign for its sender.
    type Sample = (Bytes, Option<Grant>);

    const CACHE_TTL: Duration = MAX_ROUTE_AGE;
    const STALE_TTL: Duration = Duration::from_secs(5);

    fn verified_at(&self, topic: &Bytes) -> Instant {
        self.queue_counts.get(topic).map_or_else(Instant::now, |known| known.read_at)
    }

    fn can_conclude(&self) -> bool {
        *self.cluster.answered().borrow()
    }

    fn on_accepted_unverified(&self, topic: &Bytes) {
        self.new_topics.insert(&self.broker, topic);
    }

    async fn probe(&self, topic: &Bytes, (send, grant): &Self::Sample) -> Option<ProbeVerdict> {
        let address = self.cluster.master(&self.broker)?;
        let route = self.route(topic).await?;
        self.update_queue_count(topic, &route);
        match route.code {
            SUCCESS if route.has_no_write_queues() => {
                let topic = String::from_utf8_lossy(topic);
                let remark = format!("topic {topic} is not writable: no broker has a write queue");
                return Some(ProbeVerdict::Rejected { code: NO_PERMISSION, remark });
            }
            // A broker without write permission is asked, because it enforces that only for some topics.
            SUCCESS if route.is_writable_on(&self.broker) && !needs_broker_check(topic) => {
                self.new_topics.remove(&self.broker, topic);
                return Some(ProbeVerdict::Accepted);
            }
            SUCCESS | TOPIC_NOT_EXIST => {}
            _ => return None,
        }
        let client = self.pool.client(&address).await.ok()?;
        if grant.is_none() && client.broker_config(RETRY_TIMEOUT.get()).await.ok()?.has_acl_v2 {
            // The broker would deny the probe, and may then deny that sender's deliveries too.
            self.on_accepted_unverified(topic);
            return Some(ProbeVerdict::Accepted);
        }
        let request = client.sign(probe_request(send)?, *grant);
        let response = client.call(request, RETRY_TIMEOUT.get()).await.ok()?;
        let code = response.header.code;
        let remark = response.remark();
        let failed_as_intended = match is_retry_topic(topic) {
            true => is_too_large(code, &remark),
            false => is_illegal_queue(code, &remark),
        };
        if failed_as_intended {
            self.new_topics.remove(&self.broker, topic);
            return Some(ProbeVerdict::Accepted);
        }
        let verdict = classify(code, remark);
        if verdict == Some(ProbeVerdict::Accepted) && route.queue_count(&self.broker).is_none() {
            self.on_accepted_unverified(topic);
        }
        verdict
    }
}

/// Whether the broker may reject sends to this topic although it has a route. A retry topic also
/// needs its consumer group (`autoCreateSubscriptionGroup`).
fn needs_broker_check(topic: &Bytes) -> bool {
    RESERVED_TOPICS.iter().any(|name| topic == name) || is_retry_topic(topic)
}

/// Builds the probe from a real send, so that the topic is created with the same settings. The
/// changed fields invalidate the sender's signature.
fn probe_request(send: &Bytes) -> Option<Command> {
    let mut header = stored::decode(send).ok()?;
    if is_retry_topic(Send::of(&header)?.topic()) {
        // The broker checks the group after the queue, and the properties' length after that.
        let oversized = format!("RTP_PROBE\u{1}{}\u{2}", "x".repeat(1 << 15));
        header.set_field(SendField::SysFlag, ROLLED_BACK);
        header.set_field(SendField::Properties, oversized);
    } else {
        header.set_field(SendField::QueueId, INVALID_QUEUE_ID);
        header.set_field(SendField::Properties, "");
    }
    // Since 5.1.0, an empty body causes an exception before the topic is checked.
    Some(Command { serialize: SerializeType::Json, header, body: Bytes::from_static(b"?") })
}

/// Classifies the response to a probe. Returns `None` if the broker is busy or unavailable.
fn classify(code: i32, remark: String) -> Option<ProbeVerdict> {
    match code {
        SYSTEM_BUSY | SERVICE_NOT_AVAILABLE => None,
        MESSAGE_ILLEGAL | NO_PERMISSION | TOPIC_NOT_EXIST | SUBSCRIPTION_GROUP_NOT_EXIST => {
            Some(ProbeVerdict::Rejected { code, remark })
        }
        SYSTEM_ERROR | INVALID_PARAMETER if is_invalid_name_remark(&remark) => {
            Some(ProbeVerdict::Rejected { code, remark })
        }
        // Either the queue was rejected, so the topic exists, or ACL denied the probe, which
        // reveals nothing about the topic and will not change on a retry.
        _ => Some(ProbeVerdict::Accepted),
    }
}

/// Matches `The specified topic is blank.`, `The specified topic contains illegal characters` and,
/// up to 4.6, `the topic[TBW102] is conflict with system reserved words.`
fn is_invalid_name_remark(remark: &str) -> bool {
    remark.starts_with("The specified topic") || remark.starts_with("the topic[")
}

#[cfg(test)]
mod tests;
