//! A consumer group that fails every message.

use std::fs;

use serde_json::json;

use super::MAX_RETRIES;
use crate::child_guard::{ChildGuard, poll_until};
use crate::cluster::{from_env, scratch_dir};
use crate::driver::{Consumer, Message};
use crate::harness::{Harness, RECEIVE_TIMEOUT};

#[derive(Clone, Copy, Debug)]
pub(super) enum Language {
    Java,
    Go,
    OrderlyGo,
}

pub(super) struct Group {
    namespace: &'static str,
    /// Includes the namespace.
    pub(super) name: String,
}

pub(super) enum FailingConsumer<'a> {
    Java(Consumer<'a>),
    Go(ChildGuard),
}

/// What has become of one message in one group.
pub(super) struct History {
    pub(super) group: String,
    /// The original and its retries.
    pub(super) attempts: Vec<Message>,
    pub(super) dead_letter: Message,
}

pub(super) fn qualified(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { format!("{namespace}%{name}") }
}

impl Group {
    /// Creates the group's topics. A consumer would need 30 s to notice a new retry topic, and
    /// older brokers create the topic of dead letters without the permission to read.
    pub(super) fn create(harness: &Harness, namespace: &'static str, prefix: &str) -> Group {
        let retry_topic = harness.topic(&format!("%RETRY%{}", qualified(namespace, prefix)), 1);
        let name = retry_topic.strip_prefix("%RETRY%").unwrap().to_owned();
        harness.driver.call_ok(&json!({
            "cmd": "topic.create", "namesrv": harness.cluster.namesrv,
            "topic": format!("%DLQ%{name}"), "queues": 1,
        }));
        Group { namespace, name }
    }

    pub(super) fn retry_topic(&self) -> String {
        format!("%RETRY%{}", self.name)
    }

    pub(super) fn start_consumer<'a>(
        &self,
        harness: &'a Harness,
        language: Language,
        namesrv: &str,
        topic: &str,
        account: Option<[&str; 2]>,
    ) -> FailingConsumer<'a> {
        let unqualified = |name: &str| name.rsplit('%').next().unwrap().to_owned();
        let (group, [key, secret]) = (unqualified(&self.name), account.unwrap_or_default());
        match language {
            Language::Java => {
                let options = json!({
                    "group": group, "maxRetries": MAX_RETRIES,
                    "namespace": (!self.namespace.is_empty()).then_some(self.namespace),
                    "accessKey": account.map(|_| key), "secretKey": secret,
                });
                FailingConsumer::Java(Consumer::start_with(
                    &harness.driver,
                    namesrv,
                    topic,
                    &options,
                ))
            }
            Language::Go | Language::OrderlyGo => {
                let driver = from_env("ROCKETMQ_TIMER_PROXY_TEST_GO").display().to_string();
                let (topic, limit) = (unqualified(topic), MAX_RETRIES.to_string());
                let command = [&driver, "retries", namesrv, self.namespace, &topic, &group, &limit];
                let dir = scratch_dir("interop-client");
                let home = dir.display().to_string();
                let orderly = if matches!(language, Language::OrderlyGo) { "true" } else { "" };
                let env = [
                    ("ORDERLY", orderly),
                    ("HOME", &*home),
                    ("ACCESS_KEY", key),
                    ("SECRET_KEY", secret),
                ];
                FailingConsumer::Go(ChildGuard::spawn(&command.map(String::from), &env, dir))
            }
        }
    }

    /// Waits for the dead letter of each original, and checks the number of its attempts.
    pub(super) fn histories(
        &self,
        harness: &Harness,
        consumer: &FailingConsumer<'_>,
        originals: &[(String, String)],
    ) -> Vec<History> {
        let reader = harness.direct_consumer(&format!("%DLQ%{}", self.name));
        let history = |(name, key): &(String, String)| {
            let describe =
                || format!("{name} to die in {}: {:?}", self.name, consumer.attempts(key));
            let find = || reader.received().into_iter().find(|it| it.uniq_key == *key);
            let dead_letter = poll_until(RECEIVE_TIMEOUT, describe, find);
            let attempts = consumer.attempts(key);
            let counts: Vec<_> = attempts.iter().map(|it| it.reconsume_times as usize).collect();
            assert_eq!(counts, Vec::from_iter(0..=MAX_RETRIES), "{name} in {}", self.name);
            History { group: self.name.clone(), attempts, dead_letter }
        };
        originals.iter().map(history).collect()
    }
}

impl FailingConsumer<'_> {
    /// The first message with this unique key for each count of retries. After a send-back has timed
    /// out, a client consumes the message again with a higher count, and may cause a second retry.
    pub(super) fn attempts(&self, key: &str) -> Vec<Message> {
        let mut attempts: Vec<Message> = Vec::new();
        for message in self.received().into_iter().filter(|it| it.uniq_key == key) {
            let repeats = |it: &Message| {
                it.offset_msg_id == message.offset_msg_id
                    || it.reconsume_times == message.reconsume_times
            };
            if !attempts.iter().any(repeats) {
                attempts.push(message);
            }
        }
        attempts
    }

    fn received(&self) -> Vec<Message> {
        match self {
            Self::Java(consumer) => consumer.received(),
            Self::Go(process) => {
                let output =
                    fs::read_to_string(process.dir().join("output.log")).unwrap_or_default();
                let lines = output.split_inclusive('\n').filter(|line| line.ends_with('\n'));
                let messages = lines.filter_map(|line| line.strip_prefix("received "));
                messages.map(|json| serde_json::from_str(json).expect(json)).collect()
            }
        }
    }
}

impl History {
    /// No retry was stored before its delay had passed. Lateness depends on the machine.
    pub(super) fn assert_delays(&self, delays_ms: [i64; MAX_RETRIES]) {
        for (pair, delay_ms) in self.attempts.windows(2).zip(delays_ms) {
            let waited_ms = pair[1].store_timestamp - pair[0].arrived_ms.unwrap();
            assert!(waited_ms >= delay_ms, "{waited_ms} of {delay_ms} ms: {pair:?}");
        }
    }
}
