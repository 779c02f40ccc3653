//! `audit`: finds clients that bypass the proxy, by scanning a topic for delayed messages that the
//! broker stored before their due time.
//!
//! It pulls messages without joining a consumer group, so nothing on the cluster changes.

pub(crate) mod flags;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Buf, Bytes};

use crate::acl::{Account, Grant};
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::config::times::stamp;
use crate::config::units::Millis;
use crate::config::{Policy, parse_name_servers};
use crate::intercept::delay::Ask;
use crate::metrics::Metrics;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::route::{broker_addresses, queue_ids};
use crate::upstream::client::Client;
use crate::upstream::connect_options::Line;
use crate::upstream::nameservers::{NameServerSettings, NameServers};
use crate::util::text::plural;

/// The exit code if any message was delivered early.
const FOUND: u8 = 3;
const PATIENCE: Duration = Duration::from_secs(10);
const CLOCKS_MS: i64 = 1_000;
const PROGRESS: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Search {
    /// The real name servers.
    pub(crate) namesrv: String,
    pub(crate) topic: String,
    /// How far back to scan.
    pub(crate) since: Duration,
    /// The access key and the path of the secret key file.
    pub(crate) account: Option<(String, PathBuf)>,
}

/// One client's messages that were delivered early.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Early {
    messages: usize,
    by_ms: i64,
    last_ms: EpochMs,
    /// The unique key and the keys of the most recent message.
    example: String,
}

#[derive(Debug, Default)]
struct Findings {
    read: usize,
    /// The number of messages with a delay property.
    delayed: usize,
    early: BTreeMap<IpAddr, Early>,
}

impl Findings {
    fn take(&mut self, message: &BrokerMessage, policy: &Policy) {
        self.read += 1;
        let due_ms = match Ask::of(message.properties(), message.born_ms, policy) {
            Ask::Later { due_ms, .. } => due_ms,
            Ask::Past(_) => message.born_ms,
            _ => return,
        };
        self.delayed += 1;
        let by_ms = due_ms - message.stored_ms;
        if by_ms <= CLOCKS_MS {
            return;
        }
        let word = |name| {
            let text = message.properties().get(name).unwrap_or_default();
            String::from_utf8_lossy(text).escape_debug().to_string()
        };
        let example = format!("{} with keys {:?}", word(name::UNIQ_KEY), word(name::KEYS));
        let last_ms = message.stored_ms;
        let first = Early { messages: 0, by_ms, last_ms, example: String::new() };
        let early = self.early.entry(message.born_at.ip()).or_insert(first);
        early.messages += 1;
        early.by_ms = early.by_ms.max(by_ms);
        if early.last_ms <= last_ms {
            (early.last_ms, early.example) = (last_ms, example);
        }
    }
}

/// Scans the topic and prints the findings.
pub(crate) async fn audit(search: &Search) -> anyhow::Result<ExitCode> {
    let (clock, metrics) = (SystemClock::new(), Metrics::new());
    let account = search.account.as_ref().map(|(key, file)| Account::read(key, file));
    let line = Line { tls: None, account: account.transpose()?.map(Arc::new) };
    let servers = parse_name_servers(&search.namesrv)?;
    let settings = NameServerSettings::default();
    let names = NameServers::over(&servers, settings, metrics.clone(), line.clone());
    let route = names.route(search.topic.as_bytes()).await?;
    if route.header.code != response::SUCCESS {
        let remark = route.header.remark.unwrap_or_default();
        bail!("no route for topic {}: {}", search.topic, String::from_utf8_lossy(&remark));
    }
    let from_ms = clock.wall_ms() - i64::try_from(search.since.as_millis()).unwrap_or(i64::MAX);
    let mut found = Findings::default();
    for (broker, address) in broker_addresses(&route.body)? {
        if broker.id != 0 {
            continue;
        }
        let client = Client::connect_over(&address, PATIENCE, &metrics, &line).await;
        let queues = Queues { client: client?, topic: &search.topic };
        for queue in 0..queue_ids(&route.body, &broker.name).unwrap_or_default() {
            let read = queues.read(queue, from_ms, &mut found, &clock).await;
            read.with_context(|| format!("cannot read queue {queue} of broker {}", broker.name))?;
        }
    }
    Ok(told(&found, search))
}

/// Prints one line per client and returns the exit code.
fn told(found: &Findings, search: &Search) -> ExitCode {
    let (read, delayed) = (plural(found.read, "message"), found.delayed);
    note!(
        "read {read} of topic {} from the last {}, {delayed} with a delay",
        search.topic,
        Millis::from(search.since)
    );
    for (client, early) in &found.early {
        let Early { messages, by_ms, last_ms, example } = early;
        let by = Millis(i128::from(*by_ms));
        say!("{client}  {messages} early, by up to {by}  last at {}: {example}", stamp(*last_ms));
    }
    match found.early.is_empty() {
        true => {
            say!("no message was delivered early");
            ExitCode::SUCCESS
        }
        false => ExitCode::from(FOUND),
    }
}

/// Reads a topic's queues on one broker.
struct Queues<'a> {
    client: Client,
    topic: &'a str,
}

impl Queues<'_> {
    async fn read(
        &self,
        queue: i32,
        from_ms: EpochMs,
        found: &mut Findings,
        clock: &SystemClock,
    ) -> anyhow::Result<()> {
        let policy = Policy { max_delay_ms: i64::MAX, ..Policy::default() };
        let (queue, from) = (queue.to_string(), from_ms.to_string());
        let place = [("topic", self.topic), ("queueId", &queue)];
        let by_time = [&place[..], &[("timestamp", &from)]].concat();
        let mut at = self.offset(request::SEARCH_OFFSET_BY_TIMESTAMP, &by_time, "offset").await?;
        let end = self.offset(request::GET_MAX_OFFSET, &place, "offset").await?;
        let (begin, mut told) = (at, clock.monotonic());
        while at < end {
            let offset = at.to_string();
            let page = [("queueOffset", offset.as_str()), ("maxMsgNums", "32")];
            let pull = [&place[..], &page, &request::PULL_AT_ONCE];
            let answer = self.ask(request::PULL_MESSAGE, &pull.concat()).await?;
            let mut rest = answer.body.clone();
            while let Some(message) = BrokerMessage::read(&rest) {
                found.take(&message, &policy);
                rest.advance(rest.as_ref().get_i32() as usize);
            }
            let next = number(&answer, "nextBeginOffset")?;
            if next <= at {
                bail!("the broker returned no message at offset {at}");
            }
            at = next;
            if clock.monotonic() - told > PROGRESS {
                told = clock.monotonic();
                let percent = 100 * (at - begin) / (end - begin).max(1);
                note!("queue {queue}: {percent} %, total messages read: {}", found.read);
            }
        }
        Ok(())
    }

    async fn offset(&self, code: i32, ext: &[(&str, &str)], name: &str) -> anyhow::Result<i64> {
        let answer = self.ask(code, ext).await?;
        if answer.header.code != response::SUCCESS {
            let remark = answer.header.remark.unwrap_or_default();
            bail!(
                "the offset query failed with code {}: {}",
                answer.header.code,
                String::from_utf8_lossy(&remark)
            );
        }
        number(&answer, name)
    }

    async fn ask(&self, code: i32, ext: &[(&str, &str)]) -> anyhow::Result<Command> {
        let request = Command::request(code, ext, Bytes::new());
        let request = self.client.signed(request, Some(Grant::for_operator()));
        Ok(self.client.request(request, PATIENCE).await?)
    }
}

fn number(answer: &Command, name: &str) -> anyhow::Result<i64> {
    let value = answer.header.ext.get(name).and_then(|value| std::str::from_utf8(value).ok());
    value.and_then(|value| value.parse().ok()).with_context(|| {
        let remark = answer.header.remark.as_deref().unwrap_or_default();
        format!(
            "the broker's response (code {}) has no field {name}: {}",
            answer.header.code,
            String::from_utf8_lossy(remark)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::broker_message::tests::sample;

    #[test]
    fn who_sends_around_the_proxy_is_known_by_what_came_early() {
        let mut found = Findings::default();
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
                born_at: client.parse().unwrap(),
                stored_ms: born + stored_after,
                properties: properties.into(),
                ..sample.clone()
            };
            found.take(&message, &policy);
        }
        assert_eq!((found.read, found.delayed), (5, 4));
        let early: Vec<_> = found.early.iter().collect();
        let [(client, early)] = early[..] else { panic!("{early:?}") };
        assert_eq!((client.to_string(), early.messages), ("10.0.0.2".to_owned(), 2));
        assert_eq!(early.by_ms, 90_000 - 3);
    }
}
