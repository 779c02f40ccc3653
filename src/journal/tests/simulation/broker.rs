//! The simulated brokers, and the network in front of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use rand::RngExt;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::older_release::expected_offset;
use super::world::{Defect, LEASE, Shared};
use crate::api::journal::Replication;
use crate::journal::broker::facts::BrokerFacts;
use crate::journal::format::entry::{ANY_OFFSET, EntryCodec};
use crate::journal::host::{
    BrokerFuture, BrokerQueue, Connection, Connector, Pulled, QueueAddress,
};
use crate::remoting::code::response::{SLAVE_NOT_AVAILABLE, SUCCESS};
use crate::upstream::UpstreamError;
use crate::upstream::cluster::Cluster;

/// Small, so that some messages need several parts.
const PART_BYTES: usize = 1_200;
/// How long a master waits for a frozen slave or disk.
const SLAVE_TIMEOUT: Duration = LEASE;
const REQUEST_TIMEOUT: Duration = LEASE.saturating_mul(2);

#[derive(Default)]
struct Queue {
    min: u64,
    entries: VecDeque<Bytes>,
    /// The entries before this offset are on the slave.
    replicated: u64,
}

#[derive(Default)]
pub(super) struct Broker {
    queues: BTreeMap<String, Queue>,
    /// A restart ends all connections.
    restarts: u32,
    down_until: Duration,
    /// It has a new name from then on.
    pub(super) renamed_at: Option<Duration>,
    /// Its connections stay open, but it responds to nothing until then.
    pub(super) frozen_until: Duration,
    /// It rejects appends until then.
    pub(super) busy_until: Duration,
    /// It rejects this many of the next appends.
    pub(super) busy_appends: u32,
    /// The code of the appends that wait for the slave, and until when it applies.
    pub(super) slave_outage: (i32, Duration),
    /// Appends whose senders have given up, with their topics and arrival times.
    late: Vec<(String, Bytes, Duration)>,
    pub(super) written_bytes: usize,
}

impl Queue {
    fn max(&self) -> u64 {
        self.min + self.entries.len() as u64
    }

    fn truncate(&mut self, max: u64) {
        self.entries.truncate(usize::try_from(max.saturating_sub(self.min)).unwrap());
        self.replicated = self.replicated.min(self.max());
    }
}

impl Broker {
    pub(super) fn is_down(&self, now: Duration) -> bool {
        now < self.down_until
    }

    pub(super) fn restart(&mut self, until: Duration) {
        self.restarts += 1;
        self.down_until = self.down_until.max(until);
        self.late.clear();
    }

    fn code_after_waiting(&self, now: Duration) -> i32 {
        let (code, until) = self.slave_outage;
        if now < until { code } else { SUCCESS }
    }

    /// A slave that has returned copies this many further entries of each queue.
    pub(super) fn replicate(&mut self, count: u64) {
        for queue in self.queues.values_mut() {
            queue.replicated = queue.max().min(queue.replicated + count);
        }
    }

    /// A slave replaces the master.
    pub(super) fn lose_unreplicated(&mut self) {
        for queue in self.queues.values_mut() {
            queue.truncate(queue.replicated);
        }
    }

    /// An asynchronous broker loses its last entries, although it has acknowledged them.
    pub(super) fn lose_last(&mut self, count: u64) {
        for queue in self.queues.values_mut() {
            queue.truncate(queue.max().saturating_sub(count));
        }
    }

    pub(super) fn end_of(&self, topic: &str) -> u64 {
        self.bounds(topic).1
    }

    pub(super) fn lose_from(&mut self, topic: &str, offset: u64) {
        self.queue(topic).truncate(offset);
    }

    /// A broker with a full disk deletes entries of any age.
    pub(super) fn keep_last(&mut self, count: usize) {
        for queue in self.queues.values_mut() {
            let expired = queue.entries.len().saturating_sub(count);
            queue.entries.drain(..expired);
            queue.min += expired as u64;
        }
    }

    pub(super) fn expire_before(&mut self, topic: &str, offset: u64) {
        let queue = self.queues.get_mut(topic).unwrap();
        queue.entries.drain(..usize::try_from(offset - queue.min).unwrap());
        queue.min = offset;
    }

    pub(super) fn append_foreign(&mut self, topic: &str) {
        self.queue(topic).entries.push_back(Bytes::from_static(b"another program's message"));
    }

    /// Appends all entries again, once unchanged and once with the offset that they get.
    pub(super) fn replay_entries(&mut self, topic: &str) {
        let queue = self.queue(topic);
        for entry in queue.entries.clone() {
            queue.entries.push_back(entry.clone());
            let forged = [&entry[..6], &queue.max().to_be_bytes(), &entry[14..]].concat();
            queue.entries.push_back(forged.into());
        }
    }

    pub(super) fn append_newer_version(&mut self, topic: &str) {
        let queue = self.queue(topic);
        let entry = [&b"RTPJ"[..], &2_u16.to_be_bytes(), &queue.max().to_be_bytes()].concat();
        queue.entries.push_back(entry.into());
    }

    pub(super) fn store_late_appends(&mut self, now: Duration) {
        for (topic, body, _) in self.late.extract_if(.., |(_, _, arrival)| *arrival <= now) {
            self.queues.entry(topic).or_default().entries.push_back(body);
        }
    }

    fn queue(&mut self, topic: &str) -> &mut Queue {
        self.queues.entry(topic.to_owned()).or_default()
    }

    fn bounds(&self, topic: &str) -> (u64, u64) {
        self.queues.get(topic).map_or((0, 0), |queue| (queue.min, queue.max()))
    }
}

/// The connections of one machine.
pub(super) struct Network {
    pub(super) shared: Arc<Shared>,
    pub(super) machine: usize,
    pub(super) cluster: Cluster,
}

struct BrokerConnection {
    shared: Arc<Shared>,
    machine: usize,
    cluster: Cluster,
    /// The broker's address.
    broker: String,
    /// The name under which the proxy's table has listed it.
    listed_name: String,
    unlisted_name: Option<String>,
    topic: String,
    codec: EntryCodec,
    restarts: u32,
}

impl Connector for Network {
    fn connect<'a>(&'a self, address: QueueAddress<'a>) -> BrokerFuture<'a, Connection> {
        Box::pin(async move {
            let name = address.other_broker.unwrap_or(address.broker);
            let broker = self.cluster.master(name).context("the broker has no master")?;
            let restarts = self.shared.state.lock().brokers[&broker].restarts;
            let mut connection = BrokerConnection {
                shared: Arc::clone(&self.shared),
                machine: self.machine,
                cluster: self.cluster.clone(),
                broker,
                listed_name: name.to_owned(),
                unlisted_name: None,
                topic: address.topic.to_owned(),
                codec: EntryCodec::new(address.topic, address.broker),
                restarts,
            };
            connection.call(None, |_| Ok(())).await?;
            let reported_name = self.shared.state.lock().name_of(&connection.broker);
            if reported_name != name {
                connection.unlisted_name = Some(reported_name);
            }
            Ok(Arc::new(connection) as Connection)
        })
    }
}

impl BrokerConnection {
    /// How long a packet takes. From [`REQUEST_TIMEOUT`] on, its sender gives up.
    fn latency(&self) -> Duration {
        let state = &mut *self.shared.state.lock();
        let frozen_until = state.broker(&self.broker).frozen_until;
        let link = state.link_cut_until.get(&(self.machine, self.broker.clone())).copied();
        let cut_until = state.cut_until[self.machine].max(link.unwrap_or_default());
        let cut_for = cut_until.max(frozen_until).saturating_sub(state.now);
        let millis = match state.rng.random_range(0..1_000) {
            0 if state.loses_packets => state.rng.random_range(0..5_000),
            1..=5 if state.loses_packets => state.rng.random_range(0..600),
            6..=60 => state.rng.random_range(1..40),
            _ => 1,
        };
        cut_for + Duration::from_millis(millis)
    }

    /// `entry` is the body of an append, which may be stored after its timeout.
    async fn call<T>(
        &self,
        entry: Option<&Bytes>,
        handle: impl FnOnce(&mut Broker) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let is_listed = self.cluster.master(&self.listed_name).is_some();
        ensure!(is_listed, "{} is no longer the master", self.broker);
        let latency = self.latency();
        if let Some(entry) = entry.filter(|_| latency >= REQUEST_TIMEOUT) {
            let mut state = self.shared.state.lock();
            let late = (self.topic.clone(), entry.clone(), state.now + latency);
            state.broker(&self.broker).late.push(late);
        }
        travel(latency).await?;
        let response = {
            let mut state = self.shared.state.lock();
            let now = state.now;
            let broker = state.broker(&self.broker);
            let closed =
                || UpstreamError::Closed { address: self.broker.clone(), why: "reset".into() };
            ensure!(!broker.is_down(now) && broker.restarts == self.restarts, closed());
            handle(broker)
        };
        travel(self.latency()).await?;
        response
    }

    fn store(&self, broker: &mut Broker, body: Bytes, wait: bool) -> u64 {
        broker.written_bytes += body.len();
        let queue = broker.queue(&self.topic);
        queue.entries.push_back(body);
        if wait {
            queue.replicated = queue.max();
        }
        queue.max() - 1
    }
}

async fn travel(latency: Duration) -> anyhow::Result<()> {
    sleep(latency.min(REQUEST_TIMEOUT)).await;
    ensure!(latency < REQUEST_TIMEOUT, "the request timed out");
    Ok(())
}

/// Only a master that knows that it has no slave responds at once.
async fn await_slave(code: i32) {
    if ![SUCCESS, SLAVE_NOT_AVAILABLE].contains(&code) {
        sleep(SLAVE_TIMEOUT).await;
    }
}

impl BrokerQueue for BrokerConnection {
    fn facts(&self) -> BrokerFacts {
        let replication: Replication = self.shared.replication;
        BrokerFacts { replication, part_bytes: PART_BYTES, ..BrokerFacts::of(&Default::default()) }
    }

    fn unlisted_name(&self) -> Option<&str> {
        self.unlisted_name.as_deref()
    }

    fn append(&self, body: Bytes, wait: bool) -> BrokerFuture<'_, (i32, u64)> {
        Box::pin(async move {
            self.shared.state.lock().older_release.on_append(self.machine, &self.codec, &body);
            let now = self.shared.state.lock().now;
            let store = |broker: &mut Broker| {
                if now < broker.busy_until || broker.busy_appends > 0 {
                    broker.busy_appends = broker.busy_appends.saturating_sub(1);
                    bail!("the broker responds with code 2: busy");
                }
                let code = if wait { broker.code_after_waiting(now) } else { SUCCESS };
                Ok((code, self.store(broker, body.clone(), wait && code == 0)))
            };
            let (code, offset) = self.call(Some(&body), store).await?;
            await_slave(code).await;
            let digest = &mut self.shared.ledger.lock().outcome.digest;
            *digest = xxh3_64_with_seed(&body, *digest);
            let expected = expected_offset(&body);
            let lies = self.shared.defect == Some(Defect::ExpectedOffset);
            Ok((code, expected.filter(|it| lies && *it != ANY_OFFSET).unwrap_or(offset)))
        })
    }

    fn probe_slave(&self) -> BrokerFuture<'_, i32> {
        Box::pin(async move {
            let now = self.shared.state.lock().now;
            let code = self.call(None, |broker| Ok(broker.code_after_waiting(now))).await?;
            await_slave(code).await;
            Ok(code)
        })
    }

    fn pull(&self, offset: u64, count: u64) -> BrokerFuture<'_, Pulled> {
        let read = move |broker: &mut Broker| {
            let queue = broker.queue(&self.topic);
            let index = |at: u64| usize::try_from(at.checked_sub(queue.min)?).ok();
            let entry = |at| queue.entries.get(index(at)?).cloned();
            let bodies = (offset..offset + count).map_while(entry).collect();
            Ok(Pulled { bodies, min: queue.min, max: queue.max() })
        };
        Box::pin(async move {
            let mut pulled = self.call(None, read).await?;
            self.shared.state.lock().older_release.on_pull(self.machine, &mut pulled.bodies);
            Ok(pulled)
        })
    }

    fn await_message(&self, offset: u64, _: Duration) -> BrokerFuture<'_, ()> {
        Box::pin(async move {
            loop {
                {
                    let mut state = self.shared.state.lock();
                    let now = state.now;
                    let broker = state.broker(&self.broker);
                    let is_closed = broker.is_down(now) || broker.restarts != self.restarts;
                    if is_closed || broker.bounds(&self.topic).1 != offset {
                        break;
                    }
                }
                sleep(Duration::from_millis(100)).await;
            }
            travel(self.latency()).await
        })
    }

    fn bounds(&self) -> BrokerFuture<'_, (u64, u64)> {
        Box::pin(self.call(None, |broker| Ok(broker.bounds(&self.topic))))
    }

    fn end_offset(&self) -> BrokerFuture<'_, u64> {
        Box::pin(self.call(None, |broker| Ok(broker.bounds(&self.topic).1)))
    }

    fn has_topic(&self, _: u64) -> BrokerFuture<'_, bool> {
        Box::pin(self.call(None, |broker| Ok(broker.queues.contains_key(&self.topic))))
    }

    fn create_topic(&self) -> BrokerFuture<'_, ()> {
        Box::pin(self.call(None, |broker| {
            broker.queue(&self.topic);
            Ok(())
        }))
    }

    fn topic_names(&self) -> BrokerFuture<'_, Vec<String>> {
        Box::pin(self.call(None, |broker| Ok(broker.queues.keys().cloned().collect())))
    }

    fn disk_usage(&self) -> BrokerFuture<'_, Option<f64>> {
        Box::pin(self.call(None, |_| Ok(Some(0.5))))
    }
}
