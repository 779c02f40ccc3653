//! The requests to one journal queue, on a connection of its own to the master.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::sleep;

use super::facts::{BrokerFacts, Denied, first_line, lacks_replicas, master_config};
use crate::acl::{Grant, is_denial};
use crate::clock::Clock;
use crate::config::journal::parse_name;
use crate::journal::format::entry::PROBE;
use crate::journal::host::{
    BrokerFuture, BrokerQueue, Connection, Connector, Pulled, QueueAddress,
};
use crate::remoting::broker_message::{BrokerMessage, split_first};
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::timers::export_format::TEMPLATE_TOPIC;
use crate::upstream::UpstreamError;
use crate::upstream::broker_metadata::BrokerRegistry;
use crate::upstream::client::Client;
use crate::upstream::cluster::Cluster;
use crate::upstream::pool::Pool;
use crate::upstream::probe::size::rolled_back_send;
use crate::upstream::probe::write_status::disk_usage;
use crate::upstream::settings::broker_config::BrokerConfig;
use crate::util::shell::ShellCommand;

const TOPIC_PREFIX: &str = "RTP_JOURNAL_";
const PRODUCER_GROUP: &str = "RTP_JOURNAL";
/// The pull has a subscription, and may be suspended.
const LONG_POLL_FLAGS: &str = "6";
/// Brokers wait up to 5 s for the disk and 5 s for a slave.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// While a response is overdue, the master is looked up this often.
const MASTER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn topic_of(name: &str) -> String {
    format!("{TOPIC_PREFIX}{name}")
}

/// Creates a journal's topic on the broker at `address`.
pub(crate) fn create_topic_command(address: &str, topic: &str) -> ShellCommand {
    let command = ShellCommand::new("mqadmin updateTopic").flag("-b", address).flag("-t", topic);
    command.flag("-r", "1").flag("-w", "1")
}

/// `None` unless the topic is a journal's.
pub(in crate::journal) fn name_of_topic(topic: &str) -> Option<String> {
    parse_name(topic.strip_prefix(TOPIC_PREFIX)?).ok()
}

/// Opens connections to the masters of the cluster.
pub(in crate::journal) struct Masters {
    pub(in crate::journal) pool: Pool,
    pub(in crate::journal) cluster: Cluster,
    pub(in crate::journal) clock: Arc<dyn Clock>,
    pub(in crate::journal) has_account: bool,
    /// Provides each broker's current configuration. `None` for one-time checks.
    pub(in crate::journal) registry: Option<Arc<BrokerRegistry>>,
    /// For each broker, the masters that were listed at the same time at other addresses.
    neighbors: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl Masters {
    pub(in crate::journal) fn new(
        pool: Pool,
        cluster: Cluster,
        clock: Arc<dyn Clock>,
        has_account: bool,
    ) -> Self {
        Self { pool, cluster, clock, has_account, registry: None, neighbors: Mutex::default() }
    }

    fn update_neighbors(&self, broker: &str, address: &str) -> BTreeSet<String> {
        let mut masters = self.cluster.masters();
        masters.retain(|_, other| other != address);
        let mut all = self.neighbors.lock();
        let neighbors = all.entry(broker.to_owned()).or_default();
        neighbors.extend(masters.into_keys());
        neighbors.clone()
    }
}

struct MasterConnection {
    client: Client,
    cluster: Cluster,
    clock: Arc<dyn Clock>,
    broker: String,
    /// The queue's own broker name, if it differs.
    former_name: Option<String>,
    /// See [`BrokerQueue::unlisted_name`].
    unlisted_name: Option<String>,
    address: String,
    topic: String,
    registry: Option<Arc<BrokerRegistry>>,
    /// What the broker reported when this connection was opened.
    first_config: BrokerConfig,
}

impl Connector for Masters {
    fn connect<'a>(&'a self, queue: QueueAddress<'a>) -> BrokerFuture<'a, Connection> {
        Box::pin(async move {
            let broker = queue.other_broker.unwrap_or(queue.broker);
            let address = self.cluster.master(broker).context("the broker has no master")?;
            let neighbors = self.update_neighbors(broker, &address);
            let mut connection = MasterConnection {
                client: self.pool.own(&address).await?,
                cluster: self.cluster.clone(),
                clock: Arc::clone(&self.clock),
                broker: broker.to_owned(),
                former_name: queue.other_broker.map(|_| queue.broker.to_owned()),
                unlisted_name: None,
                address,
                topic: queue.topic.to_owned(),
                registry: self.registry.clone(),
                first_config: BrokerConfig::default(),
            };
            let config = connection.call(request::GET_BROKER_CONFIG, &[], Bytes::new()).await?;
            connection.first_config = master_config(&config, self.has_account)?;
            connection.identify(&neighbors)?;
            Ok(Arc::new(connection) as Connection)
        })
    }
}

impl MasterConnection {
    /// Checks the broker's name, because the broker table can be outdated. A renamed broker is
    /// accepted. One of the `neighbors` is a different broker, and must not grant a lease.
    fn identify(&mut self, neighbors: &BTreeSet<String>) -> anyhow::Result<()> {
        let Some(name) = self.first_config.name_other_than(&self.broker) else { return Ok(()) };
        let Self { address, broker, .. } = &*self;
        self.cluster.request_refresh();
        ensure!(!neighbors.contains(name), "{address} is now broker {name}, not {broker}");
        self.unlisted_name = Some(name.to_owned());
        Ok(())
    }

    fn is_master(&self) -> bool {
        self.cluster.master(&self.broker).as_ref() == Some(&self.address)
            && self.former_name.iter().all(|name| self.cluster.master(name).is_none())
    }

    async fn call(&self, code: i32, ext: &[(&str, &str)], body: Bytes) -> anyhow::Result<Command> {
        self.send(Command::request(code, ext, body)).await
    }

    async fn send(&self, request: Command) -> anyhow::Result<Command> {
        let request = self.client.sign(request, Some(Grant::for_journal()));
        let master_changed = async {
            while self.is_master() {
                sleep(MASTER_CHECK_INTERVAL).await;
                self.cluster.request_refresh();
            }
        };
        tokio::select! {
            biased;
            () = master_changed => bail!("{} is no longer the master", self.address),
            response = self.client.request(request, REQUEST_TIMEOUT) => Ok(response?),
        }
    }

    fn expect_success(&self, response: &Command) -> anyhow::Result<()> {
        let code = response.header.code;
        let remark = response.remark();
        let cause = first_line(&remark);
        if is_denial(code, &remark) {
            bail!(Denied(format!(
                "the broker denies access: {cause}. --access-key needs PUB and SUB (ACL 2.0: and \
                 Get) on {}, and SUB on the group TOOLS_CONSUMER",
                self.topic
            )));
        }
        ensure!(code == response::SUCCESS, "the broker responds with code {code}: {cause}");
        Ok(())
    }

    /// The code of a send that the broker has stored.
    fn expect_stored(&self, response: &Command) -> anyhow::Result<i32> {
        let code = response.header.code;
        if !response::is_stored(code) {
            self.expect_success(response)?;
        }
        Ok(code)
    }

    async fn reported_offset(&self, code: i32) -> anyhow::Result<u64> {
        let ext = [("topic", &*self.topic), ("queueId", "0")];
        let response = self.call(code, &ext, Bytes::new()).await?;
        self.expect_success(&response)?;
        // -1 for a queue that the broker has never had.
        Ok(number(&response, "offset").unwrap_or(0))
    }

    fn pull_request(&self, offset: u64, count: u64) -> Command {
        let offset = offset.to_string();
        let count = count.to_string();
        let own = [
            ("topic", &*self.topic),
            ("queueId", "0"),
            ("queueOffset", &offset),
            ("maxMsgNums", &count),
        ];
        let ext = [&request::IMMEDIATE_PULL_FIELDS[..], &own].concat();
        Command::request(request::PULL_MESSAGE, &ext, Bytes::new())
    }

    /// A broker skips the entries whose file it has deleted, which raises the result's `min`.
    fn parse_pull(&self, offset: u64, mut response: Command) -> anyhow::Result<Pulled> {
        let code = response.header.code;
        if !response::EMPTY_PULLS.contains(&code) {
            self.expect_success(&response)?;
        }
        let mut min = number(&response, "minOffset")?;
        let max = number(&response, "maxOffset")?;
        let mut bodies = Vec::new();
        let is_entry = |message: BrokerMessage| message.topic == self.topic;
        if offset == 0
            && code == response::SUCCESS
            && !BrokerMessage::read(&response.body).is_some_and(is_entry)
        {
            // In place of the very first message of its commit log, a broker that has deleted it
            // returns the first bytes of its oldest file. A corrupt entry looks the same, and is
            // reported as missing if it is still needed.
            return Ok(Pulled { bodies, min: 1, max });
        }
        while let Some(bytes) = split_first(&mut response.body) {
            let message =
                BrokerMessage::read(&bytes).context("the broker sent a corrupt message")?;
            if u64::try_from(message.queue_offset) != Ok(offset + bodies.len() as u64) {
                if bodies.is_empty() {
                    min = message.queue_offset.cast_unsigned();
                }
                break;
            }
            bodies.push(message.body);
        }
        if code != response::SUCCESS && (min..max).contains(&offset) {
            let next = number(&response, "nextBeginOffset")?.min(max);
            if next > offset {
                min = next;
            }
        }
        Ok(Pulled { bodies, min, max })
    }

    /// The first offset in the reported range whose entry has not expired, or its end.
    ///
    /// A 4.x broker raises a queue's minimum only to an entry that exists when it deletes a file. If
    /// all have expired, it reports the old minimum, even after further appends.
    async fn find_first_entry(&self, reported: Range<u64>) -> anyhow::Result<u64> {
        let mut candidates = reported.clone();
        // The reported minimum is usually right.
        let mut offset = candidates.start;
        while !candidates.is_empty() {
            let response = self.send(self.pull_request(offset, 1)).await?;
            if response.header.code == response::TOPIC_NOT_EXIST {
                break;
            }
            let min = self.parse_pull(offset, response)?.min;
            if min > offset {
                candidates.start = min.min(reported.end);
            } else {
                candidates.end = offset;
            }
            offset = candidates.start.midpoint(candidates.end);
        }
        Ok(candidates.start)
    }
}

impl BrokerQueue for MasterConnection {
    fn unlisted_name(&self) -> Option<&str> {
        self.unlisted_name.as_deref()
    }

    fn facts(&self) -> BrokerFacts {
        let current = self.registry.as_ref().and_then(|it| it.current_config(&self.broker));
        let current = current.as_deref().filter(|config| config.store.is_some());
        BrokerFacts::of(current.unwrap_or(&self.first_config))
    }

    fn append(&self, body: Bytes, wait: bool) -> BrokerFuture<'_, (i32, u64)> {
        Box::pin(async move {
            let born = self.clock.wall_ms().to_string();
            let properties = format!("WAIT\u{1}{wait}");
            let ext = [
                ("a", PRODUCER_GROUP),
                ("b", &self.topic),
                ("c", TEMPLATE_TOPIC),
                ("d", "1"),
                ("e", "0"),
                ("f", "0"),
                ("g", &born),
                ("h", "0"),
                ("i", &properties),
                ("k", "false"),
                ("m", "false"),
            ];
            let response = self.call(request::SEND_MESSAGE_V2, &ext, body.clone()).await?;
            self.cluster.write_status(&self.broker).record(&response);
            if wait && lacks_replicas(&response) {
                let (_, offset) = self.append(body, false).await?;
                return Ok((response::SLAVE_NOT_AVAILABLE, offset));
            }
            Ok((self.expect_stored(&response)?, number(&response, "queueOffset")?))
        })
    }

    fn probe_slave(&self) -> BrokerFuture<'_, i32> {
        Box::pin(async move {
            // A rolled back message takes no offset, so it misplaces no entry.
            let mut probe = rolled_back_send(&self.topic, "WAIT\u{1}true", 0);
            probe.body = Bytes::from_static(PROBE);
            let response = self.send(probe).await?;
            if lacks_replicas(&response) {
                return Ok(response::SLAVE_NOT_AVAILABLE);
            }
            self.expect_stored(&response)
        })
    }

    fn pull(&self, offset: u64, count: u64) -> BrokerFuture<'_, Pulled> {
        Box::pin(async move {
            let response = self.send(self.pull_request(offset, count)).await?;
            self.parse_pull(offset, response)
        })
    }

    fn await_message(&self, offset: u64, max_wait: Duration) -> BrokerFuture<'_, ()> {
        Box::pin(async move {
            let mut request = self.pull_request(offset, 1);
            let fields = &mut request.header.ext;
            fields.set("sysFlag".into(), LONG_POLL_FLAGS.into());
            fields.set("suspendTimeoutMillis".into(), max_wait.as_millis().to_string().into());
            // Not through `send`, because a late response is no reason to ask for the master.
            let request = self.client.sign(request, Some(Grant::for_journal()));
            self.client.request(request, REQUEST_TIMEOUT).await?;
            Ok(())
        })
    }

    fn bounds(&self) -> BrokerFuture<'_, (u64, u64)> {
        Box::pin(async move {
            let min = self.reported_offset(request::GET_MIN_OFFSET).await?;
            let max = self.end_offset().await?;
            Ok((self.find_first_entry(min..max).await?, max))
        })
    }

    fn end_offset(&self) -> BrokerFuture<'_, u64> {
        Box::pin(self.reported_offset(request::GET_MAX_OFFSET))
    }

    fn has_topic(&self, max_offset: u64) -> BrokerFuture<'_, bool> {
        Box::pin(async move {
            let response = self.send(self.pull_request(max_offset, 1)).await?;
            Ok(response.header.code != response::TOPIC_NOT_EXIST)
        })
    }

    fn create_topic(&self) -> BrokerFuture<'_, ()> {
        Box::pin(async move {
            let ext = [
                ("topic", &*self.topic),
                ("defaultTopic", TEMPLATE_TOPIC),
                ("readQueueNums", "1"),
                ("writeQueueNums", "1"),
                ("perm", "6"),
                ("topicFilterType", "SINGLE_TAG"),
                ("order", "false"),
            ];
            let response = self.call(request::UPDATE_AND_CREATE_TOPIC, &ext, Bytes::new()).await?;
            if response.header.code == response::SUCCESS {
                return Ok(());
            }
            self.append(Bytes::from_static(PROBE), false).await.map(drop).map_err(|err| {
                let Self { address, topic, .. } = self;
                let command = create_topic_command(address, topic);
                let cause = format!("cannot create the topic ({err:#}); run `{command}`");
                let is_denied = is_denial(response.header.code, &response.remark());
                if is_denied && !err.is::<UpstreamError>() {
                    anyhow!(Denied(cause))
                } else {
                    anyhow!(cause)
                }
            })
        })
    }

    fn topic_names(&self) -> BrokerFuture<'_, Vec<String>> {
        Box::pin(async move {
            #[derive(Deserialize)]
            #[serde(rename_all = "camelCase")]
            struct Topics {
                topic_config_table: BTreeMap<String, IgnoredAny>,
            }
            let response = self.call(request::GET_ALL_TOPIC_CONFIG, &[], Bytes::new()).await?;
            self.expect_success(&response)?;
            let topics: Topics = serde_json::from_slice(&response.body)?;
            Ok(topics.topic_config_table.into_keys().collect())
        })
    }

    fn disk_usage(&self) -> BrokerFuture<'_, Option<f64>> {
        Box::pin(async move {
            let response = self.call(request::GET_BROKER_RUNTIME_INFO, &[], Bytes::new()).await?;
            self.expect_success(&response).map(|()| disk_usage(&response.body))
        })
    }
}

fn number(response: &Command, name: &str) -> anyhow::Result<u64> {
    let text = response.header.ext.get(name).and_then(|value| std::str::from_utf8(value).ok());
    let number = text.and_then(|text| text.parse::<i64>().ok()?.try_into().ok());
    number.with_context(|| format!("the broker's response has no valid {name}"))
}
