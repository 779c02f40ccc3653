//! A scripted name server and 4.9.7 broker. The broker verifies signatures, keeps half messages
//! and journals, and stores single and batched sends alike.

mod journal_queues;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes};
use rocketmq_timer_proxy::clock::{Clock, EpochMs};
use rocketmq_timer_proxy::remoting::batch::Entries;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use serde::{Deserialize, Serialize};

pub(crate) use self::journal_queues::JournalQueues;
use crate::support::bytes;
use crate::support::client::RawClient;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::route::Routes;

/// Access keys and secrets.
pub(crate) const SENDER: (&str, &str) = ("shop-orders", "secret-of-the-shop");
pub(crate) const PROXY: (&str, &str) = ("timer-proxy", "secret-of-the-proxy");
pub(crate) const TOPIC: &str = "Orders";
pub(crate) const QUEUE: i32 = 2;
const VERSION_4_9_7: i32 = 407;
const CONFIG: &str = "brokerRole=SYNC_MASTER\nmaxMessageSize=4194304\n\
    messageDelayLevel=1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h\n";

/// A message that consumers would see.
#[derive(Debug, Clone)]
pub(crate) struct StoredMessage {
    pub(crate) at_ms: EpochMs,
    pub(crate) topic: String,
    pub(crate) queue: i32,
    pub(crate) flag: i32,
    pub(crate) properties: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HalfMessage {
    flag: i32,
    properties: String,
    body: String,
}

#[derive(Default)]
pub(crate) struct BrokerState {
    pub(crate) stored: Vec<StoredMessage>,
    /// Indexed by queue offset.
    pub(crate) half_messages: Vec<HalfMessage>,
    /// `commitOrRollback` of each end-transaction request.
    pub(crate) transaction_ends: Vec<String>,
    pub(crate) journals: JournalQueues,
    /// Requests for a half message get code 2, so commits stay open.
    pub(crate) hides_half_messages: bool,
    /// The data version of the configuration, and the level table that replaces the default.
    levels: Option<(u32, &'static str)>,
}

pub(crate) struct Cluster {
    pub(crate) name_server: ScriptedPeer,
    pub(crate) broker: ScriptedPeer,
    /// The name server's responses to 105 and 106.
    pub(crate) route: String,
    pub(crate) brokers: String,
    state: Arc<Mutex<BrokerState>>,
    has_acl: bool,
}

impl Cluster {
    pub(crate) async fn start(has_acl: bool, clock: impl Clock) -> Self {
        let state = Arc::<Mutex<BrokerState>>::default();
        let shared = Arc::clone(&state);
        // A loopback address of its own keeps other tests off the broker's VIP port.
        let broker = ScriptedPeer::start_at(([127, 31, 9, 1], 0).into(), move |seen| {
            let reply = match authenticate(seen) {
                Err(reason) if has_acl => Reply::code(1)
                    .remark(&format!("org.apache.rocketmq.acl.common.AclException: {reason}")),
                _ if seen.code() == 26 => shared.lock().unwrap().config(has_acl),
                _ => shared.lock().unwrap().handle(seen, clock.wall_ms()),
            };
            let mut response = reply.to(&seen.request);
            response.header.version = VERSION_4_9_7;
            if seen.request.is_oneway() { Act::Never } else { Act::Raw(response.encode()) }
        })
        .await;
        let routes = Routes::single(&broker.address()).in_cluster("Shop");
        let name_server = routes.serve().await;
        let (route, brokers) = (routes.route_body(), routes.cluster_body());
        Self { name_server, broker, route, brokers, state, has_acl }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, BrokerState> {
        self.state.lock().unwrap()
    }

    /// Makes the proxy read another level table. A new `version` shows that the broker uses it.
    pub(crate) fn report_levels(&self, version: u32, levels: &'static str) {
        self.state().levels = Some((version, levels));
        self.broker.close_all();
    }

    /// Connects to the broker through the proxy with this name server address.
    pub(crate) async fn producer(&self, proxy: &str) -> Producer {
        let request = Command::request(105, &[("topic", TOPIC)], Bytes::new());
        let route = Producer::connect(proxy, false).await.call(request).await;
        let address = broker_addresses(&route.body).unwrap().into_values().next().unwrap();
        Producer::connect(&address, self.has_acl).await
    }
}

pub(crate) struct Producer {
    client: RawClient,
    signs: bool,
}

impl Producer {
    async fn connect(address: &str, signs: bool) -> Self {
        Self { client: RawClient::connect(address).await, signs }
    }

    /// Expects success (or a slow flush), retrying while the proxy is busy.
    pub(crate) async fn call(&mut self, mut request: Command) -> Command {
        if self.signs {
            request.header.ext.set(bytes("AccessKey"), bytes(SENDER.0));
            let signature = signature(&request, SENDER.1);
            request.header.ext.set(bytes("Signature"), signature.into());
        }
        crate::support::with_timeout("a response other than busy", async {
            loop {
                let response = self.client.call(request.clone(), 1).await;
                match response.header.code {
                    0 | 10 => return response,
                    2 => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
                    _ => panic!("{request:?}: {response:?}"),
                }
            }
        })
        .await
    }

    /// Commits the half message at this queue offset.
    pub(crate) async fn commit(&mut self, half: usize, unique_key: &str, is_check_back: bool) {
        self.call(commit_request(half, unique_key, is_check_back)).await;
    }

    /// Commits once, while the broker hides its half messages.
    pub(crate) async fn leave_commit_open(&mut self, half: usize, unique_key: &str) {
        let response = self.client.call(commit_request(half, unique_key, false), 1).await;
        assert_eq!(response.header.code, 2, "{response:?}");
    }
}

fn commit_request(half: usize, unique_key: &str, is_check_back: bool) -> Command {
    let ext = [
        ("producerGroup", "group"),
        ("tranStateTableOffset", &half.to_string()),
        ("commitLogOffset", &log_offset(half).to_string()),
        ("commitOrRollback", "8"),
        ("fromTransactionCheck", &is_check_back.to_string()),
        ("msgId", unique_key),
    ];
    Command::request(37, &ext, Bytes::new())
}

impl BrokerState {
    /// Stores a half message again, as a check-back does. Returns the copy's queue offset.
    pub(crate) fn check_back(&mut self, half: usize) -> usize {
        let mut copy = self.half_messages[half].clone();
        if !copy.properties.contains("TRANSACTION_CHECK_TIMES") {
            copy.properties.push_str("TRANSACTION_CHECK_TIMES\u{1}1\u{2}");
        }
        self.half_messages.push(copy);
        self.half_messages.len() - 1
    }

    fn config(&self, has_acl: bool) -> Reply {
        let Some((version, levels)) = self.levels else {
            return Reply::body(format!("aclEnable={has_acl}\n{CONFIG}"));
        };
        let (others, _) = CONFIG.split_once("messageDelayLevel").unwrap();
        Reply::body(format!("aclEnable={has_acl}\n{others}messageDelayLevel={levels}\n"))
            .with("version", &format!(r#"{{"counter":{version},"timestamp":1}}"#))
    }

    fn handle(&mut self, seen: &ReceivedRequest, now_ms: EpochMs) -> Reply {
        if let Some(reply) = self.journals.handle(seen) {
            return reply;
        }
        match seen.code() {
            310 | 320 => self.store(seen, now_ms),
            33 if self.hides_half_messages => Reply::code(2),
            33 => (0..self.half_messages.len())
                .find(|half| log_offset(*half).to_string() == seen.ext("offset"))
                .map_or(Reply::code(1), |half| Reply::body(self.half_messages[half].encode(half))),
            37 => {
                self.transaction_ends.push(seen.ext("commitOrRollback"));
                Reply::code(0)
            }
            _ => Reply::code(0),
        }
    }

    fn store(&mut self, seen: &ReceivedRequest, at_ms: EpochMs) -> Reply {
        let (queue, flag) = (seen.ext("e").parse().unwrap(), seen.ext("h").parse().unwrap());
        let (properties, body) = (seen.ext("i"), &seen.request.body);
        if queue >= 4 {
            return Reply::code(1).remark(&format!("request queueId[{queue}] is illegal"));
        }
        if seen.ext("b") == "Rejected" {
            return Reply::code(13).remark("the message is illegal");
        }
        if properties.contains("TRAN_MSG") {
            let (half, body) =
                (self.half_messages.len(), String::from_utf8(body.to_vec()).unwrap());
            self.half_messages.push(HalfMessage { flag, properties, body });
            let id = format!("7F00000100002A9F{:016X}", log_offset(half));
            return Reply::stored(queue, half as i64).with("msgId", &id);
        }
        let reply = Reply::stored(queue, self.stored.len() as i64);
        let mut store = |flag, properties: &[u8], body: &[u8]| {
            let pairs = std::str::from_utf8(properties).unwrap().split('\u{2}');
            let pairs = pairs.filter_map(|pair| pair.split_once('\u{1}'));
            let properties = pairs.map(|(name, value)| (name.into(), value.into())).collect();
            let (topic, body) = (seen.ext("b"), body.to_vec());
            self.stored.push(StoredMessage { at_ms, topic, queue, flag, properties, body });
        };
        if seen.ext("m") == "true" {
            for entry in Entries::new(body).map(Result::unwrap) {
                store(entry.flag, &entry.properties.without(&[]), entry.body);
            }
        } else {
            store(flag, properties.as_bytes(), body);
        }
        reply
    }
}

impl HalfMessage {
    /// The commit log record.
    fn encode(&self, queue_offset: usize) -> Vec<u8> {
        let properties =
            format!("REAL_TOPIC\u{1}{TOPIC}\u{2}REAL_QID\u{1}{QUEUE}\u{2}{}", self.properties);
        let record = CommitLogRecord {
            topic: "RMQ_SYS_TRANS_HALF_TOPIC",
            flag: self.flag,
            properties: &properties,
            body: self.body.as_bytes(),
        };
        record.encode(queue_offset)
    }
}

/// A message in queue 0, as a broker returns it.
struct CommitLogRecord<'a> {
    topic: &'a str,
    flag: i32,
    properties: &'a str,
    body: &'a [u8],
}

impl CommitLogRecord<'_> {
    fn encode(&self, queue_offset: usize) -> Vec<u8> {
        let mut record = Vec::new();
        record.put_u32(0xDAA3_20A7);
        record.put_u32(crc32fast::hash(self.body) & 0x7FFF_FFFF);
        record.put_u32(0); // Queue.
        record.put_i32(self.flag);
        record.put_u64(queue_offset as u64);
        record.put_u64(log_offset(queue_offset));
        record.put_u32(0); // System flag.
        let born_ms = 1_700_000_000_000;
        for time in [born_ms, born_ms + 1 + queue_offset as u64] {
            record.put_u64(time);
            record.put_slice(&[127, 0, 0, 1]);
            record.put_u32(10_911);
        }
        record.put_bytes(0, 12); // Reconsume count, prepared transaction offset.
        record.put_u32(self.body.len() as u32);
        record.put_slice(self.body);
        record.put_u8(self.topic.len() as u8);
        record.put_slice(self.topic.as_bytes());
        record.put_u16(self.properties.len() as u16);
        record.put_slice(self.properties.as_bytes());
        [&(record.len() as u32 + 4).to_be_bytes()[..], &record].concat()
    }
}

fn log_offset(half: usize) -> u64 {
    5_000 + 1_000 * half as u64
}

fn authenticate(seen: &ReceivedRequest) -> Result<(), String> {
    let key = seen.ext("AccessKey");
    match [SENDER, PROXY].into_iter().find(|account| account.0 == key) {
        None => Err("No accessKey is configured".to_owned()),
        Some((_, secret)) if signature(&seen.request, secret) == seen.ext("Signature") => Ok(()),
        Some(_) => Err(format!("Check signature failed for accessKey={key}")),
    }
}

fn signature(request: &Command, secret: &str) -> String {
    let fields: BTreeMap<_, _> = request.header.ext.iter().collect();
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    let mut context = hmac::Context::with_key(&key);
    for (_, value) in fields.into_iter().filter(|(name, _)| *name != "Signature") {
        context.update(value);
    }
    context.update(&request.body);
    STANDARD.encode(context.sign())
}
