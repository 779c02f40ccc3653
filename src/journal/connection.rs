//! The requests to one journal queue, on a connection of its own to the master.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::sleep;

use super::entry::{OVERHEAD_BYTES, PROBE};
use crate::acl::{Grant, is_denial};
use crate::api::journal::Replication;
use crate::clock::Clock;
use crate::remoting::broker_message::{BrokerMessage, split_first};
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::timers::export_format::TEMPLATE_TOPIC;
use crate::upstream::broker_config::property;
use crate::upstream::client::Client;
use crate::upstream::cluster::Cluster;
use crate::upstream::pool::Pool;

const GET_ALL_TOPIC_CONFIG: i32 = 21;
const TOPIC_PREFIX: &str = "RTP_JOURNAL_";
const PRODUCER_GROUP: &str = "RTP_JOURNAL";
/// Brokers wait up to 5 s for the disk and 5 s for a slave.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// While a response is overdue, the master is looked up this often.
const MASTER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_ENTRY_BYTES: usize = 1 << 20;
const DEFAULT_RETENTION_HOURS: u64 = 72;

pub(crate) fn topic_of(name: &str) -> String {
    format!("{TOPIC_PREFIX}{name}")
}

/// The settings of a master that matter to a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BrokerFacts {
    pub(crate) replication: Replication,
    pub(crate) retention: Duration,
    pub(crate) has_acl: bool,
    pub(crate) creates_topics: bool,
    /// The most bytes of records in one entry.
    pub(super) part_bytes: usize,
}

impl BrokerFacts {
    /// Reads the response to GET_BROKER_CONFIG. Fails if the broker cannot have a journal.
    pub(crate) fn from_response(config: &Command, has_account: bool) -> anyhow::Result<Self> {
        let (facts, remark) = (Self::parse(&config.body), config.remark());
        ensure!(
            has_account || !(facts.has_acl || is_denial(config.header.code, &remark)),
            "the broker has ACL enabled, so the journal needs an account to sign and encrypt its \
             entries: set --access-key and --secret-key-file"
        );
        ensure!(
            config.header.code == response::SUCCESS,
            "cannot read the broker's configuration: {}",
            first_line(&remark)
        );
        ensure!(
            property(&config.body, "brokerRole") != Some(b"SLAVE"),
            "the broker is not a master"
        );
        Ok(facts)
    }

    fn parse(config: &[u8]) -> Self {
        let is = |name, value: &str| property(config, name) == Some(value.as_bytes());
        let number = |name| std::str::from_utf8(property(config, name)?).ok()?.parse::<u32>().ok();
        let replication = if is("enableDLegerCommitLog", "true") {
            Replication::Dledger
        } else if is("brokerRole", "SYNC_MASTER") {
            Replication::Sync
        } else {
            Replication::None
        };
        let hours = number("fileReservedTime").map_or(DEFAULT_RETENTION_HOURS, u64::from);
        let max_bytes = number("maxMessageSize").map_or(MAX_ENTRY_BYTES, |it| it as usize);
        Self {
            replication,
            retention: Duration::from_hours(hours.max(1)),
            has_acl: is("aclEnable", "true"),
            creates_topics: is("autoCreateTopicEnable", "true"),
            part_bytes: max_bytes.min(MAX_ENTRY_BYTES).saturating_sub(OVERHEAD_BYTES).max(256),
        }
    }

    /// How often every pending message is written again.
    pub(crate) fn compaction_period(&self) -> Duration {
        self.retention / 3
    }
}

/// The used fraction of a broker's disk, from the response to GET_BROKER_RUNTIME_INFO.
pub(crate) fn disk_usage(runtime_info: &[u8]) -> Option<f64> {
    let info: serde_json::Value = serde_json::from_slice(runtime_info).ok()?;
    let ratio = |name| info["table"][name].as_str()?.parse::<f64>().ok().filter(|it| *it >= 0.0);
    // DLedger brokers report -1 for the commit log if its directory has another name.
    ["commitLogDiskRatio", "consumeQueueDiskRatio"].into_iter().filter_map(ratio).reduce(f64::max)
}

/// Consecutive message bodies, and the offsets that the queue has.
pub(super) struct Pulled {
    pub(super) bodies: Vec<Bytes>,
    pub(super) min: u64,
    pub(super) max: u64,
}

#[derive(Clone)]
pub(super) struct Connection {
    client: Client,
    cluster: Cluster,
    clock: Arc<dyn Clock>,
    broker: String,
    /// The queue's own broker name, if it differs.
    former_name: Option<String>,
    address: String,
    topic: String,
    pub(super) facts: BrokerFacts,
}

impl Connection {
    /// `other_broker` is the broker to connect to, if that is not the queue's own.
    pub(super) async fn open(
        (pool, cluster, clock): (&Pool, &Cluster, &Arc<dyn Clock>),
        (topic, broker): (&str, &str),
        other_broker: Option<&str>,
        has_account: bool,
    ) -> anyhow::Result<Self> {
        let former_name = other_broker.map(|_| broker.to_owned());
        let broker = other_broker.unwrap_or(broker);
        let address = cluster.master(broker).context("the broker has no master")?;
        let mut this = Self {
            client: pool.own(&address).await?,
            cluster: cluster.clone(),
            clock: Arc::clone(clock),
            broker: broker.to_owned(),
            former_name,
            address,
            topic: topic.to_owned(),
            facts: BrokerFacts::parse(&[]),
        };
        let config = this.call(request::GET_BROKER_CONFIG, &[], Bytes::new()).await?;
        this.facts = BrokerFacts::from_response(&config, has_account)?;
        Ok(this)
    }

    pub(super) fn topic(&self) -> &str {
        &self.topic
    }

    fn is_master(&self) -> bool {
        self.cluster.master(&self.broker).as_ref() == Some(&self.address)
            && self.former_name.iter().all(|name| self.cluster.master(name).is_none())
    }

    async fn call(&self, code: i32, ext: &[(&str, &str)], body: Bytes) -> anyhow::Result<Command> {
        let request = Command::request(code, ext, body);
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
        let (code, remark) = (response.header.code, response.remark());
        let cause = first_line(&remark);
        ensure!(
            !is_denial(code, &remark),
            "the broker denies access: {cause}. --access-key needs PUB and SUB (ACL 2.0: and Get) on {}, \
             and SUB on the group TOOLS_CONSUMER",
            self.topic
        );
        ensure!(code == response::SUCCESS, "the broker responds with code {code}: {cause}");
        Ok(())
    }

    /// Returns the response code (0, 10, 11 or 12) and the offset. After an error the entry may
    /// still be stored. `wait`: whether the broker waits for its slave.
    pub(super) async fn append(&self, body: Bytes, wait: bool) -> anyhow::Result<(i32, u64)> {
        let (born, properties) = (self.clock.wall_ms().to_string(), format!("WAIT\u{1}{wait}"));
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
        let response = self.call(request::SEND_MESSAGE_V2, &ext, body).await?;
        let code = response.header.code;
        if !(response::FLUSH_DISK_TIMEOUT..=response::FLUSH_SLAVE_TIMEOUT).contains(&code) {
            self.expect_success(&response)?;
        }
        Ok((code, number(&response, "queueOffset")?))
    }

    async fn request_pull(&self, offset: u64, count: u64) -> anyhow::Result<Command> {
        let (offset, count) = (offset.to_string(), count.to_string());
        let own = [
            ("topic", &*self.topic),
            ("queueId", "0"),
            ("queueOffset", &offset),
            ("maxMsgNums", &count),
        ];
        let ext = [&request::IMMEDIATE_PULL_FIELDS[..], &own].concat();
        self.call(request::PULL_MESSAGE, &ext, Bytes::new()).await
    }

    /// Reads up to `count` messages. An entry becomes readable shortly after its acknowledgment.
    pub(super) async fn pull(&self, offset: u64, count: u64) -> anyhow::Result<Pulled> {
        let mut response = self.request_pull(offset, count).await?;
        let (mut bodies, code) = (Vec::new(), response.header.code);
        if !response::EMPTY_PULLS.contains(&code) {
            self.expect_success(&response)?;
        }
        let (mut min, max) = (number(&response, "minOffset")?, number(&response, "maxOffset")?);
        while let Some(bytes) = split_first(&mut response.body) {
            let message =
                BrokerMessage::read(&bytes).context("the broker sent a corrupt message")?;
            if u64::try_from(message.queue_offset) != Ok(offset + bodies.len() as u64) {
                min = if bodies.is_empty() { message.queue_offset.cast_unsigned() } else { min };
                break;
            }
            bodies.push(message.body);
        }
        if code != response::SUCCESS && (min..max).contains(&offset) {
            // The broker has deleted the file, but has not updated the queue yet.
            let next = number(&response, "nextBeginOffset")?.min(max);
            min = if next > offset { next } else { min };
        }
        Ok(Pulled { bodies, min, max })
    }

    /// The first offset, and the one after the last. Works without the topic's configuration.
    pub(super) async fn bounds(&self) -> anyhow::Result<(u64, u64)> {
        let offset = async |code| {
            let ext = [("topic", &*self.topic), ("queueId", "0")];
            let response = self.call(code, &ext, Bytes::new()).await?;
            self.expect_success(&response)?;
            // -1 for a queue that the broker has never had.
            anyhow::Ok(number(&response, "offset").unwrap_or(0))
        };
        Ok((offset(request::GET_MIN_OFFSET).await?, offset(request::GET_MAX_OFFSET).await?))
    }

    pub(super) async fn has_topic(&self, max_offset: u64) -> anyhow::Result<bool> {
        Ok(self.request_pull(max_offset, 1).await?.header.code != response::TOPIC_NOT_EXIST)
    }

    /// Uses the admin request, or else the broker's automatic topic creation.
    pub(super) async fn create_topic(&self) -> anyhow::Result<()> {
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
            anyhow!(
                "cannot create the topic ({err:#}); run `mqadmin updateTopic -b {} -t {} -r 1 -w 1`",
                self.address,
                self.topic
            )
        })
    }

    pub(super) async fn topic_names(&self) -> anyhow::Result<Vec<String>> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Topics {
            topic_config_table: BTreeMap<String, IgnoredAny>,
        }
        let response = self.call(GET_ALL_TOPIC_CONFIG, &[], Bytes::new()).await?;
        self.expect_success(&response)?;
        let topics: Topics = serde_json::from_slice(&response.body)?;
        Ok(topics.topic_config_table.into_keys().collect())
    }

    /// The used fraction of the broker's disk, if it reports one.
    pub(super) async fn disk_usage(&self) -> anyhow::Result<Option<f64>> {
        let response = self.call(request::GET_BROKER_RUNTIME_INFO, &[], Bytes::new()).await?;
        self.expect_success(&response).map(|()| disk_usage(&response.body))
    }
}

/// Brokers append a link to their FAQ or a stack trace.
fn first_line(remark: &str) -> String {
    remark.lines().next().unwrap_or_default().chars().take(200).collect()
}

fn number(response: &Command, name: &str) -> anyhow::Result<u64> {
    let text = response.header.ext.get(name).and_then(|value| std::str::from_utf8(value).ok());
    let number = text.and_then(|text| text.parse::<i64>().ok()?.try_into().ok());
    number.with_context(|| format!("the broker's response has no valid {name}"))
}
