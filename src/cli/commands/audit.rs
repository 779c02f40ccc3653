//! `audit`: finds clients that bypass the proxy, by scanning a topic for delayed messages that the
//! broker stored before their due time, and for messages whose name no proxy has applied.
//!
//! It pulls messages without joining a consumer group, so nothing on the cluster changes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes};
use clap::Args;

use crate::acl::{Grant, ProxyAccount};
use crate::cli::text::Text;
use crate::cli::value_parsers::duration_within;
use crate::clock::{Clock, EpochMs, SystemClock, millis};
use crate::config::Policy;
use crate::config::address_server::parse_namesrv;
use crate::config::units::Millis;
use crate::intercept::delay::RequestedDelay;
use crate::intercept::schedule::NameMode;
use crate::metrics::Metrics;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::route::{broker_addresses, queue_count};
use crate::upstream::address_server;
use crate::upstream::client::Client;
use crate::upstream::connect_options::ConnectOptions;
use crate::upstream::nameservers::{NameServerSettings, NameServers};
use crate::upstream::settings::broker_config::DelayLevels;
use crate::util::text::plural;

/// The exit code if any message reached its broker early or with its `SCHEDULE_NAME`.
const EXIT_FOUND: u8 = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CLOCK_SKEW_MS: i64 = 1_000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Find clients whose delayed messages bypass the proxy.
///
/// Scans a topic's recent messages for any that reached the broker before their due time, or that
/// still have a SCHEDULE_NAME, such as a cancel that consumers received as a message. It needs no
/// running proxy, joins no consumer group and changes nothing.
///
/// Exit codes: 0 no such messages, 1 failed, 3 such messages found.
#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Topic to scan.
    topic: String,

    /// Addresses of the real name servers, separated by semicolons (quote them for the shell), or
    /// the URL of an address server that lists them, such as `http://HOST:8080/rocketmq/nsaddr`.
    #[arg(
        long,
        value_name = "HOST:PORT[;HOST:PORT]",
        env = "ROCKETMQ_TIMER_PROXY_NAMESRV",
        hide_env_values = true
    )]
    namesrv: String,

    /// How far back to scan, 1s to 3660d. The broker may have to read older messages from disk.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration_within(("1s", "3660d")))]
    since: Duration,

    /// Access key with SUB permission on the topic, if the brokers have ACL enabled.
    #[arg(long, value_name = "KEY", requires = "secret_key_file")]
    access_key: Option<String>,

    /// File that contains only the secret key for --access-key.
    #[arg(long, value_name = "FILE", requires = "access_key")]
    secret_key_file: Option<PathBuf>,
}

/// One client's messages that have bypassed the proxy.
#[derive(Debug, Default)]
struct Bypasses {
    messages: usize,
    /// How early the earliest one was.
    by_ms: i64,
    cancels: usize,
    last_ms: EpochMs,
    /// Describes the most recent one.
    last: String,
}

#[derive(Debug, Default)]
struct AuditFindings {
    read: usize,
    /// The number of messages with a delay property.
    delayed: usize,
    early: BTreeMap<IpAddr, Bypasses>,
    /// Messages that still have their name, which a proxy would have removed.
    named: BTreeMap<IpAddr, Bypasses>,
}

impl Bypasses {
    /// Counts the message, and describes it by its unique key and by the property `shown`.
    fn add(&mut self, message: &BrokerMessage, label: &str, shown: &str) {
        self.messages += 1;
        if self.last_ms > message.stored_ms {
            return;
        }
        let property = |name| {
            let text = message.properties().get(name).unwrap_or_default();
            String::from_utf8_lossy(text).escape_debug().to_string()
        };
        let (at, key) = (Text::time(message.stored_ms), property(name::UNIQ_KEY));
        self.last_ms = message.stored_ms;
        self.last = format!("last at {at}: {key} with {label} {:?}", property(shown));
    }
}

impl AuditFindings {
    fn record(&mut self, message: &BrokerMessage, policy: &Policy) {
        self.read += 1;
        self.check_name(message);
        self.check_delay(message, policy);
    }

    fn check_name(&mut self, message: &BrokerMessage) {
        let [given, mode] = message.properties().find([name::SCHEDULE_NAME, name::SCHEDULE_MODE]);
        if given.is_none() && mode.is_none() {
            return;
        }
        let named = self.named.entry(message.born_host.ip()).or_default();
        named.cancels += usize::from(mode == Some(NameMode::Cancel.as_str().as_bytes()));
        named.add(message, "name", name::SCHEDULE_NAME);
    }

    fn check_delay(&mut self, message: &BrokerMessage, policy: &Policy) {
        let due_ms = match RequestedDelay::of(message.properties(), message.born_ms, policy) {
            RequestedDelay::Later { due_ms, .. } => due_ms,
            RequestedDelay::Past(_) => message.born_ms,
            _ => return,
        };
        self.delayed += 1;
        let by_ms = due_ms - message.stored_ms;
        if by_ms <= MAX_CLOCK_SKEW_MS {
            return;
        }
        let early = self.early.entry(message.born_host.ip()).or_default();
        early.by_ms = early.by_ms.max(by_ms);
        early.add(message, "keys", name::KEYS);
    }
}

/// Scans the topic and prints the findings.
pub(crate) async fn audit(options: &AuditArgs) -> anyhow::Result<ExitCode> {
    let clock = SystemClock::new();
    let (key, file) = (options.access_key.as_deref(), options.secret_key_file.as_deref());
    let connect_options =
        ConnectOptions { tls: None, account: ProxyAccount::read_if_given(key, file)? };
    let servers = address_server::resolve(&parse_namesrv(&options.namesrv)?).await?;
    let settings = NameServerSettings::default();
    let nameservers = NameServers::new(&servers, settings, Metrics::new(), connect_options.clone());
    let route = nameservers.route(options.topic.as_bytes()).await?;
    if route.header.code != response::SUCCESS {
        bail!("no route for topic {}: {}", options.topic, route.remark());
    }
    let from_ms = clock.wall_ms() - millis(options.since);
    let mut findings = AuditFindings::default();
    for (broker, address) in broker_addresses(&route.body)? {
        if broker.id != 0 {
            continue;
        }
        let client = Client::connect(&address, REQUEST_TIMEOUT, &connect_options).await?;
        let delay_levels_ms = match &client.broker_config(REQUEST_TIMEOUT).await?.levels {
            DelayLevels::Table(levels) => levels.clone(),
            // Messages with a level are then skipped. The broker delays them even without a proxy.
            DelayLevels::Unavailable | DelayLevels::NotReadYet => Vec::new(),
        };
        let policy = Policy { delay_levels_ms, max_delay_ms: i64::MAX, ..Policy::default() };
        let reader = QueueReader { client, topic: &options.topic, policy };
        for queue in 0..queue_count(&route.body, &broker.name).unwrap_or_default() {
            let read = reader.read(queue, from_ms, &mut findings, &clock).await;
            read.with_context(|| format!("cannot read queue {queue} of broker {}", broker.name))?;
        }
    }
    Ok(print_report(&findings, options))
}

/// Prints one line per client and returns the exit code.
fn print_report(findings: &AuditFindings, options: &AuditArgs) -> ExitCode {
    let (read, delayed) = (plural(findings.read, "message"), findings.delayed);
    note!(
        "read {read} of topic {} from the last {}, {delayed} with a delay",
        options.topic,
        Millis::from(options.since)
    );
    for (client, Bypasses { messages, by_ms, last, .. }) in &findings.early {
        let by = Millis(i128::from(*by_ms));
        say!("{client}  {messages} early, by up to {by}  {last}");
    }
    for (client, Bypasses { messages, cancels, last, .. }) in &findings.named {
        let cancels = plural(*cancels, "cancel");
        say!("{client}  {messages} with a name that no proxy applied, including {cancels}  {last}");
    }
    if findings.early.is_empty() {
        say!("no message was delivered early");
    }
    if findings.named.is_empty() {
        note!("no named message has bypassed the proxy");
    }
    match findings.early.is_empty() && findings.named.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::from(EXIT_FOUND),
    }
}

/// Reads a topic's queues on one broker.
struct QueueReader<'a> {
    client: Client,
    topic: &'a str,
    policy: Policy,
}

impl QueueReader<'_> {
    async fn read(
        &self,
        queue: i32,
        from_ms: EpochMs,
        findings: &mut AuditFindings,
        clock: &SystemClock,
    ) -> anyhow::Result<()> {
        let (queue, from) = (queue.to_string(), from_ms.to_string());
        let queue_fields =
            [("topic", self.topic), ("queueId", &queue), request::PHYSICAL_QUEUE_FIELD];
        let by_time = [&queue_fields[..], &[("timestamp", &from)]].concat();
        let mut position = self.offset(request::SEARCH_OFFSET_BY_TIMESTAMP, &by_time).await?;
        let end = self.offset(request::GET_MAX_OFFSET, &queue_fields).await?;
        let (begin, mut last_report) = (position, clock.monotonic());
        while position < end {
            let offset = position.to_string();
            let page = [("queueOffset", offset.as_str()), ("maxMsgNums", "32")];
            let pull = [&queue_fields[..], &page, &request::IMMEDIATE_PULL_FIELDS];
            let response = self.request(request::PULL_MESSAGE, &pull.concat()).await?;
            let mut rest = response.body.clone();
            while let Some(message) = BrokerMessage::read(&rest) {
                findings.record(&message, &self.policy);
                rest.advance(rest.as_ref().get_i32() as usize);
            }
            let next: i64 = response.number("nextBeginOffset")?;
            if next <= position {
                bail!("the broker returned no message at offset {position}");
            }
            position = next;
            if clock.monotonic() - last_report > PROGRESS_INTERVAL {
                last_report = clock.monotonic();
                let percent = 100 * (position - begin) / (end - begin).max(1);
                note!("queue {queue}: {percent} %, total messages read: {}", findings.read);
            }
        }
        Ok(())
    }

    async fn offset(&self, code: i32, ext: &[(&str, &str)]) -> anyhow::Result<i64> {
        let response = self.request(code, ext).await?;
        let (code, remark) = (response.header.code, response.remark());
        ensure!(code == response::SUCCESS, "the offset query failed with code {code}: {remark}");
        response.number("offset")
    }

    async fn request(&self, code: i32, ext: &[(&str, &str)]) -> anyhow::Result<Command> {
        let request = Command::request(code, ext, Bytes::new());
        let request = self.client.sign(request, Some(Grant::for_operator()));
        Ok(self.client.request(request, REQUEST_TIMEOUT).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::broker_message::tests::sample;

    #[test]
    fn identifies_bypassing_clients_by_early_messages() {
        let mut findings = AuditFindings::default();
        let policy = Policy::default();
        let sample = sample();
        let born = sample.born_ms;
        let at = |ms: i64| format!("__STARTDELIVERTIME\u{1}{}\u{2}", born + ms);
        for (client, properties, stored_after) in [
            ("10.0.0.1:1", "KEYS\u{1}a\u{2}".to_owned(), 0),
            ("10.0.0.1:1", at(60_000), 60_000),
            ("10.0.0.1:1", "DELAY\u{1}3\u{2}".to_owned(), 10_001),
            ("10.0.0.2:1", at(60_000), 5),
            ("10.0.0.2:2", "TIMER_DELAY_MS\u{1}90000\u{2}".to_owned(), 3),
        ] {
            let message = BrokerMessage {
                born_host: client.parse().unwrap(),
                stored_ms: born + stored_after,
                properties: properties.into(),
                ..sample.clone()
            };
            findings.record(&message, &policy);
        }
        assert_eq!((findings.read, findings.delayed), (5, 4));
        let early: Vec<_> = findings.early.iter().collect();
        let [(client, early)] = early[..] else { panic!("{early:?}") };
        assert_eq!((client.to_string(), early.messages), ("10.0.0.2".to_owned(), 2));
        assert_eq!(early.by_ms, 90_000 - 3);
    }
}
