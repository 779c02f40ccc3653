//! The state of the model broker: commit log, topics, timers and half messages. It keeps the stock
//! quirks that matter to a proxy, such as losing a half message that has a delay.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, json};

use super::config::{Config, QUEUES, Release};
use super::consumer_groups::{self, ConsumerGroup};
use super::queues::Queues;
use crate::child_guard::now_ms;
use crate::wire::response::{
    ERROR, FORBIDDEN, ILLEGAL, NO_TOPIC, NOT_FOUND, OK, UNAVAILABLE, UNSUPPORTED,
};
use crate::wire::{COMMIT, ONE_WAY, Packet, ROLLBACK, Record, decode_properties, request};

const ALL_TOPICS: i32 = 21;
pub const HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
const LEVEL_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
const DEFAULT_TOPIC: &str = "TBW102";
const LEVEL_SECONDS: [i64; 18] =
    [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200];
const CHECK_INTERVAL_MS: i64 = 400;
/// Committing a half message that has lost its real topic yields another half message. The broker
/// gives up on it after this many check-backs. For all others the scenario decides when it does.
const MAX_FUTILE_CHECKS: i64 = 3;
/// All records take the same space, so a replacement broker reuses every offset.
const RECORD_SIZE: i64 = 4096;
const TRANSACTION_BITS: i32 = 12;
pub const COMMITTED: i32 = 8;

/// What a test may change while the broker runs.
#[derive(Clone)]
pub struct BrokerOptions {
    pub role: &'static str,
    /// By request 17, or by a send.
    pub creates_topics: bool,
    /// Above 0.9, it refuses all sends.
    pub disk_usage: f64,
    /// How far the time in its runtime information is ahead of the real time.
    pub clock_offset_ms: i64,
    /// What the routes list: 6 to read and write, or 4 to read only.
    pub permission: u8,
    pub write_queues: i32,
    /// The code for a stored message: 0, or 10 to 12.
    pub stored_code: i32,
    /// A send is rejected if its body contains this.
    pub rejected_text: Option<&'static str>,
    /// A send to this topic is rejected as illegal.
    pub rejected_topic: Option<&'static str>,
    /// The counter of its data version, and the `messageDelayLevel` that it reports in place of
    /// the table that it uses.
    pub reported_levels: Option<(u32, &'static str)>,
    /// The `brokerName` in its configuration.
    pub reported_name: Option<&'static str>,
    /// Its `namesrvAddr`. With one, it also reports a data version, as a stock broker does.
    pub name_server: Option<&'static str>,
    /// Its `brokerIP1` and `listenPort`.
    pub own_address: Option<(&'static str, u16)>,
}

const DEFAULT_OPTIONS: BrokerOptions = BrokerOptions {
    role: "SYNC_MASTER",
    creates_topics: true,
    disk_usage: 0.3,
    clock_offset_ms: 0,
    permission: 6,
    write_queues: QUEUES,
    stored_code: OK,
    rejected_text: None,
    rejected_topic: None,
    reported_levels: None,
    reported_name: None,
    name_server: None,
    own_address: None,
};

pub(super) struct Broker {
    config: Config,
    port: u16,
    started_ms: i64,
    pub(super) options: BrokerOptions,
    pub(super) log: Vec<Record>,
    pub(super) queues: Queues,
    pub(super) topics: BTreeSet<String>,
    pub(super) groups: BTreeMap<String, ConsumerGroup>,
    /// Due times and records of the broker's own delayed messages.
    timers: Vec<(i64, Record)>,
    /// The latest copy of every unresolved half message.
    open: Vec<Record>,
    /// The `commitOrRollback` of each request that has ended a transaction.
    pub(super) transaction_ends: Vec<String>,
}

impl Broker {
    pub(super) fn new(config: Config, port: u16, topics: &[String]) -> Self {
        let topics = topics.iter().cloned().chain([DEFAULT_TOPIC.into()]).collect();
        let (log, queues, timers, open, transaction_ends) = Default::default();
        let started_ms = now_ms();
        let options = BrokerOptions { write_queues: config.queues, ..DEFAULT_OPTIONS };
        Self {
            config,
            port,
            started_ms,
            options,
            log,
            queues,
            topics,
            groups: BTreeMap::new(),
            timers,
            open,
            transaction_ends,
        }
    }

    fn describe_config(&self) -> Packet {
        let BrokerOptions { role, reported_name, name_server, reported_levels, .. } = self.options;
        let used_levels = LEVEL_SECONDS.map(|seconds| format!("{seconds}s")).join(" ");
        let (counter, levels) = reported_levels.unwrap_or((0, &used_levels));
        let mut text = format!(
            "aclEnable={}\nbrokerRole={role}\nmaxMessageSize=4194304\nmessageDelayLevel={levels}\n",
            self.config.has_acl,
        );
        text.extend(reported_name.map(|it| format!("brokerName={it}\n")));
        text.extend(name_server.map(|it| format!("namesrvAddr={it}\n")));
        text.extend(
            self.options
                .own_address
                .map(|(ip, port)| format!("brokerIP1={ip}\nlistenPort={port}\n")),
        );
        // Two models may start in the same millisecond.
        let timestamp = self.started_ms + i64::from(self.port);
        let version = json!({"counter": counter, "timestamp": timestamp});
        let mut response = Packet::new(OK, &[]).with_body(text);
        if name_server.is_some() || reported_levels.is_some() {
            response.ext.insert("version".into(), version.to_string());
        }
        response
    }

    /// `None` where a stock broker sends no response.
    pub(super) fn handle(&mut self, request: &Packet) -> Option<Packet> {
        Some(match request.code {
            code if request::ALL_SENDS.contains(&code) => self.send(request),
            request::END_TRANSACTION => self.end_transaction(request)?,
            request::VIEW => match self.record_at(request.get("offset")) {
                Some(record) => Packet::new(OK, &[]).with_body(record.encode()),
                None => Packet::error(ERROR, "can not find message by the offset"),
            },
            request::SEND_BACK => self.send_back(request),
            request::QUERY if self.config.has_rocksdb_index => self.query_rocksdb(request),
            request::QUERY => self.query(request),
            request::PULL if !self.topics.contains(request.get("topic")) => {
                Packet::error(NO_TOPIC, "topic not exist")
            }
            request::PULL | request::OFFSET_BY_TIME | request::MIN_OFFSET | request::MAX_OFFSET => {
                self.queues.read(request, &self.log)
            }
            request::CREATE_TOPIC if self.options.creates_topics => {
                self.topics.insert(request.get("topic").into());
                Packet::new(OK, &[])
            }
            request::CONFIG => self.describe_config(),
            // One consumer is registered on two connections.
            request::CONSUMER_LIST => {
                Packet::new(OK, &[]).with_body(r#"{"consumerIdList":["a@1","b@2","a@1"]}"#)
            }
            request::GROUPS_OF_TOPIC | request::CONSUMER_CONNECTIONS | request::CONSUMER_OFFSET => {
                consumer_groups::read(&self.groups, request)
            }
            ALL_TOPICS => {
                let topics = Map::from_iter(self.topics.iter().map(|it| (it.clone(), json!({}))));
                let version = json!({"counter": 1, "timestamp": self.started_ms});
                Packet::new(OK, &[]).with_body(
                    json!({"dataVersion": version, "topicConfigTable": topics}).to_string(),
                )
            }
            request::RUNTIME_INFO => Packet::new(OK, &[]).with_body(format!(
                r#"{{"table":{{"commitLogDiskRatio":"{}","bootTimestamp":"{}","runtime":"{}",
                "commitLogMinOffset":"0","commitLogMaxOffset":"{}"}}}}"#,
                self.options.disk_usage,
                self.started_ms,
                self.uptime(),
                self.next_log_offset()
            )),
            code => Packet::error(UNSUPPORTED, format!("request type {code} not supported")),
        })
    }

    fn uptime(&self) -> String {
        let total = (now_ms() + self.options.clock_offset_ms - self.started_ms) / 1_000;
        let (days, hours, minutes) = (total / 86_400, total / 3_600 % 24, total / 60 % 60);
        format!("[ {days} days, {hours} hours, {minutes} minutes, {} seconds ]", total % 60)
    }

    fn send(&mut self, request: &Packet) -> Packet {
        let Some(mut record) = parse_send(request) else {
            return Packet::error(ERROR, "java.lang.NullPointerException");
        };
        if [HALF_TOPIC, LEVEL_TOPIC].contains(&&*record.topic) {
            return Packet::error(FORBIDDEN, "Sending message to this topic is forbidden.");
        }
        // The topic is created before the queue is checked.
        if request.send_field("defaultTopic") == DEFAULT_TOPIC && self.options.creates_topics {
            self.topics.insert(record.topic.clone());
        }
        let queue = record.queue;
        if !self.topics.contains(&record.topic) {
            return Packet::error(NO_TOPIC, format!("topic[{}] not exist", record.topic));
        } else if queue >= self.config.queues {
            return Packet::error(ERROR, format!("request queueId[{queue}] is illegal"));
        } else if self.options.rejected_topic == Some(&record.topic)
            || request.send_field("properties").len() > i16::MAX as usize
        {
            return Packet::error(ILLEGAL, "the message is illegal");
        } else if self
            .options
            .rejected_text
            .is_some_and(|it| String::from_utf8_lossy(&record.body).contains(it))
        {
            return Packet::error(ERROR, "the body is rejected");
        }
        if self.options.disk_usage > 0.9 {
            return Packet::error(UNAVAILABLE, "service not available now, maybe disk full");
        } else if record.sys_flag == TRANSACTION_BITS && request.send_field("batch") != "true" {
            // A send that is marked as rolled back reaches no queue.
            return Packet::new(self.options.stored_code, &[("queueOffset", "0")]);
        }
        record.set("CLUSTER", self.config.cluster);
        let stored = if request.send_field("batch") == "true" {
            if record.number("DELAY") > Some(0) || record.sys_flag & TRANSACTION_BITS != 0 {
                return Packet::error(ILLEGAL, "the message is illegal");
            }
            // Delay properties of members are ignored.
            record.batch_members().into_iter().map(|member| self.append(member)).collect()
        } else if record.get("TRAN_MSG") == "true" {
            record.sys_flag &= !TRANSACTION_BITS;
            vec![self.put(divert(record, HALF_TOPIC))]
        } else {
            vec![self.put(record)]
        };
        let ids: Vec<_> = stored.iter().map(|record| self.message_id(record)).collect();
        let (queue, offset) = (queue.to_string(), stored[0].queue_offset.to_string());
        let ext = [("msgId", &*ids.join(",")), ("queueId", &queue), ("queueOffset", &offset)];
        Packet::new(self.options.stored_code, &ext)
    }

    /// Schedules the first retry of a message.
    fn send_back(&mut self, request: &Packet) -> Packet {
        let Some(mut record) = self.record_at(request.get("offset")).cloned() else {
            return Packet::error(ERROR, "look message by offset failed");
        };
        record.set("RETRY_TOPIC", record.topic.clone());
        record.set("DELAY", 3);
        self.put(Record { topic: format!("%RETRY%{}", request.get("group")), queue: 0, ..record });
        Packet::new(OK, &[])
    }

    /// Stores a message, or schedules it. Scheduling a half message overwrites its real topic.
    fn put(&mut self, mut record: Record) -> Record {
        let now = self.now_ms();
        let level = record.number("DELAY").filter(|&level| level > 0);
        let timer = (record.number("TIMER_DELAY_SEC").map(|seconds| now + seconds * 1000))
            .or(record.number("TIMER_DELAY_MS").map(|ms| now + ms))
            .or(record.number("TIMER_DELIVER_MS"))
            .filter(|&due| self.config.release == Release::V5 && due > now)
            .filter(|_| record.get("TIMER_OUT_MS").is_empty());
        let (due, topic) = match (level, timer) {
            (Some(level), _) => {
                (now + LEVEL_SECONDS[level.min(18) as usize - 1] * 1000, LEVEL_TOPIC)
            }
            (None, Some(due)) => {
                record.set("TIMER_OUT_MS", due);
                (due, "rmq_sys_wheel_timer")
            }
            (None, None) => return self.append(record),
        };
        let stored = self.append(divert(record, topic));
        self.timers.push((due, stored.clone()));
        stored
    }

    fn now_ms(&self) -> i64 {
        (self.config.clock)()
    }

    fn next_log_offset(&self) -> i64 {
        self.log.last().map_or(0, |last| last.log_offset + RECORD_SIZE)
    }

    pub(super) fn append(&mut self, record: Record) -> Record {
        self.store(Record {
            log_offset: self.next_log_offset(),
            stored_ms: self.now_ms(),
            ..record
        })
    }

    /// Adds a record that has its commit log offset and its store time.
    pub(super) fn store(&mut self, mut record: Record) -> Record {
        let queue = &mut self.queues.get(&record.topic, record.queue).records;
        record.queue_offset = queue.len() as i64;
        queue.push(self.log.len());
        let given_up = record.get("REAL_TOPIC") == HALF_TOPIC
            && record.number("TRANSACTION_CHECK_TIMES") >= Some(MAX_FUTILE_CHECKS);
        if record.topic == HALF_TOPIC && !given_up {
            self.open.push(record.clone());
        }
        self.log.push(record.clone());
        record
    }

    /// Like a stock broker, this goes by offsets alone and remembers no outcome: a second commit
    /// delivers again, and so does a commit after a rollback or after the last check-back.
    fn end_transaction(&mut self, request: &Packet) -> Option<Packet> {
        let decision = request.get("commitOrRollback");
        if decision != COMMIT && decision != ROLLBACK {
            return None;
        }
        let half = self.record_at(request.get("commitLogOffset")).filter(|half| {
            half.get("PGROUP") == request.get("producerGroup")
                && request.get("tranStateTableOffset").parse() == Ok(half.queue_offset)
                && half.number("REAL_QID").is_some()
        });
        let Some(mut half) = half.cloned() else {
            return Some(Packet::error(ERROR, "Find prepared transaction message failed"));
        };
        self.open.retain(|open| open.log_offset != half.log_offset);
        self.transaction_ends.push(decision.into());
        if decision == COMMIT {
            half.sys_flag |= COMMITTED;
            self.put(restore(half));
        }
        Some(Packet::new(OK, &[]))
    }

    pub(super) fn fire_timers(&mut self) {
        let now = self.now_ms();
        for (_, record) in self.timers.extract_if(.., |(due, _)| *due <= now).collect::<Vec<_>>() {
            // The level scheduler discards half messages; the 5.x timer does not.
            if record.topic != LEVEL_TOPIC || record.get("REAL_TOPIC") != HALF_TOPIC {
                self.append(restore(record));
            }
        }
    }

    /// A check-back stores the half message again, without its flag. Returns the copy.
    pub(super) fn store_again(&mut self, mut half: Record) -> Record {
        self.open.retain(|open| open.log_offset != half.log_offset);
        let count = half.number("TRANSACTION_CHECK_TIMES").unwrap_or(0);
        half.set("TRANSACTION_CHECK_TIMES", count + 1);
        self.append(Record { flag: 0, ..half })
    }

    /// The requests for the check-backs that are due. Each names the offsets of the new copy.
    pub(super) fn check_backs(&mut self) -> Vec<Packet> {
        if !self.config.checks_back {
            return Vec::new();
        }
        let now = self.now_ms();
        // A response that takes longer than the interval names an old offset, and ends nothing.
        let is_due = |half: &&Record| {
            let intervals = half.number("TRANSACTION_CHECK_TIMES").unwrap_or(0).clamp(1, 5);
            half.stored_ms + intervals * CHECK_INTERVAL_MS <= now
        };
        let halves: Vec<_> = self.open.iter().filter(is_due).cloned().collect();
        let check = |half: Record| {
            let half = self.store_again(half);
            let ext = [
                ("commitLogOffset", &*half.log_offset.to_string()),
                ("tranStateTableOffset", &half.queue_offset.to_string()),
                ("offsetMsgId", &self.message_id(&half)),
                ("msgId", half.key()),
                ("transactionId", half.key()),
            ];
            let check = Packet { flag: ONE_WAY, ..Packet::new(request::CHECK_BACK, &ext) };
            check.with_body(restore(half).encode())
        };
        halves.into_iter().map(check).collect()
    }

    pub(super) fn abandon_halves(&mut self) -> Vec<String> {
        self.open.drain(..).map(|half| half.key().into()).collect()
    }

    pub(super) fn open_halves(&self) -> Vec<String> {
        self.open.iter().map(|half| half.key().into()).collect()
    }

    pub(super) fn scheduled(&self) -> Vec<String> {
        self.timers.iter().map(|(_, record)| record.key().into()).collect()
    }

    fn query(&self, request: &Packet) -> Packet {
        let (topic, key) = (request.get("topic"), request.get("key"));
        match self.log.iter().find(|one| one.topic == topic && one.key() == key) {
            Some(record) => Packet::new(OK, &[]).with_body(record.encode()),
            None => Packet::error(NOT_FOUND, "can not find message"),
        }
    }

    /// That index has the unique keys apart from the others, and returns the oldest matches.
    fn query_rocksdb(&self, request: &Packet) -> Packet {
        let number = |name| request.get(name).parse::<i64>().unwrap();
        let is_unique =
            request.get("indexType") == "U" || request.get("_UNIQUE_KEY_QUERY") == "true";
        let stored_ms = number("beginTimestamp")..=number("endTimestamp");
        let matches = self.log.iter().filter(|it| {
            is_unique
                && it.topic == request.get("topic")
                && it.key() == request.get("key")
                && stored_ms.contains(&it.stored_ms)
        });
        let body = Vec::from_iter(matches.take(number("maxNum") as usize).flat_map(Record::encode));
        if body.is_empty() {
            return Packet::error(NOT_FOUND, "can not find message");
        }
        Packet::new(OK, &[]).with_body(body)
    }

    fn record_at(&self, offset: &str) -> Option<&Record> {
        let offset: i64 = offset.parse().ok()?;
        self.log.iter().find(|record| record.log_offset == offset)
    }

    fn message_id(&self, record: &Record) -> String {
        format!("7F000001{:08X}{:016X}", self.port, record.log_offset)
    }
}

fn parse_send(request: &Packet) -> Option<Record> {
    Some(Record {
        topic: request.send_field("topic").into(),
        queue: request.send_field("queueId").parse().ok()?,
        flag: request.send_field("flag").parse().ok()?,
        sys_flag: request.send_field("sysFlag").parse().ok()?,
        born_ms: request.send_field("bornTimestamp").parse().ok()?,
        properties: decode_properties(request.send_field("properties")),
        body: request.body.clone(),
        ..Record::default()
    })
}

/// Moves a message to a system topic.
fn divert(mut record: Record, topic: &str) -> Record {
    record.set("REAL_TOPIC", record.topic.clone());
    record.set("REAL_QID", record.queue);
    Record { topic: topic.into(), queue: 0, ..record }
}

fn restore(record: Record) -> Record {
    let queue = record.get("REAL_QID").parse().unwrap();
    Record { topic: record.get("REAL_TOPIC").into(), queue, ..record }
}
