//! `send`: a message as a producer sends it, through a proxy, to try it without a client library; and those again that an
//! operator has cancelled by a filter.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;

use crate::acl::{Account, Grant};
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::config::times::{parse_time, stamp};
use crate::metrics::Metrics;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::remoting::message_id;
use crate::remoting::properties::{NAME_END, PROPERTY_END, name};
use crate::remoting::route::{BrokerId, broker_addresses, queues};
use crate::tls::Upstream;
use crate::upstream::UpstreamError;
use crate::upstream::client::Client;
use crate::upstream::line::Line;
use crate::upstream::nameservers::{NameServerSettings, NameServers};

/// Where brokers that make topics by themselves take their settings from.
const TEMPLATE: &str = "TBW102";
/// How the name of a file ends that was sent.
const SENT: &str = "sent";
/// What is due so soon may be due when it arrives.
const SOON_MS: i64 = 5_000;
/// For a connection and for an answer: brokers wait for their disk and for a slave.
const PATIENCE: Duration = Duration::from_secs(10);
/// Codes of messages that the broker has.
const STORED: [i32; 4] = [
    response::SUCCESS,
    response::FLUSH_DISK_TIMEOUT,
    response::SLAVE_NOT_AVAILABLE,
    response::FLUSH_SLAVE_TIMEOUT,
];

/// What to send, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Errand {
    /// The `--listen` of the proxy.
    pub(crate) namesrv: String,
    /// Whether to encrypt.
    pub(crate) tls: bool,
    /// What to sign with: a key, and the file with its secret.
    pub(crate) account: Option<(String, PathBuf)>,
    pub(crate) what: What,
}

/// One message, or those of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum What {
    One(One),
    /// As a cancellation by filter leaves it.
    File(PathBuf),
}

/// A message as somebody types it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct One {
    pub(crate) topic: String,
    /// When it is to be delivered; at once if nothing is said.
    pub(crate) due: Option<String>,
    pub(crate) keys: Option<String>,
    pub(crate) tag: Option<String>,
    pub(crate) body: String,
}

/// A message on its way.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Letter {
    topic: String,
    #[serde(default)]
    queue: Option<i32>,
    #[serde(default)]
    due_ms: Option<EpochMs>,
    #[serde(default)]
    properties: BTreeMap<String, String>,
    #[serde(default)]
    body_base64: String,
}

/// Sends it, and says what became of each message.
pub(crate) async fn send(errand: &Errand) -> anyhow::Result<ExitCode> {
    let clock = SystemClock::new();
    let post = Post::of(errand)?;
    let send = async |letter: anyhow::Result<Letter>| {
        let sent = match letter {
            Ok(letter) => post.send(&letter, clock.wall_ms()).await,
            Err(err) => Err(err),
        };
        match sent {
            Ok((fate, said)) => {
                say!("{said}");
                fate
            }
            Err(err) => {
                let is_cut = matches!(err.downcast_ref(), Some(UpstreamError::Closed { .. }));
                let hint = if is_cut && !errand.tls { " (if it wants TLS: --tls)" } else { "" };
                note!("error: {err:#}{hint}");
                Fate::Left
            }
        }
    };
    let all_well = match &errand.what {
        What::One(one) => send(one.letter(clock.wall_ms())).await == Fate::Sent,
        What::File(path) => send_all(path, send).await?,
    };
    Ok(if all_well { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// What became of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Sent,
    /// Nobody took it, or nobody said so.
    Left,
    /// A broker has it before its time: no other one may go the same way.
    Early,
}

/// Sends the letters of a file, one a line, once: it has another name from then on, and what could not be sent is in a
/// file of its own.
#[expect(clippy::disallowed_methods, reason = "this is a user's file, and none of the store's")]
async fn send_all(
    path: &Path,
    send: impl AsyncFn(anyhow::Result<Letter>) -> Fate,
) -> anyhow::Result<bool> {
    let named = path.display();
    if path.extension().is_some_and(|end| end == SENT) {
        bail!("{named} has been sent: rename it if all of it is to be sent once more");
    }
    let done = path.with_added_extension(SENT);
    let file = File::open(path).with_context(|| match done.exists() {
        true => format!("{named} has been sent, and is called {} since", done.display()),
        false => named.to_string(),
    })?;
    std::fs::rename(path, &done)
        .with_context(|| format!("{named} cannot be renamed, and nothing was sent"))?;
    note!("{named} is called {} from now on, so that nobody sends it twice", done.display());
    let rest = path.with_added_extension("rest");
    let (mut sent, mut left, mut others) = (0, 0, None);
    let mut goes_on = true;
    for (at, line) in BufReader::new(file).split(b'\n').enumerate() {
        let line = line.with_context(|| named.to_string())?;
        let fate = match goes_on {
            true => {
                let letter = serde_json::from_slice(&line).map_err(|err| {
                    let is_export = err.to_string().starts_with("unknown field `id`");
                    let hint = if is_export { ": an export is for import" } else { "" };
                    anyhow!("line {}: {err}{hint}", at + 1)
                });
                send(letter).await
            }
            false => Fate::Left,
        };
        goes_on &= fate != Fate::Early;
        if fate != Fate::Left {
            sent += 1;
            continue;
        }
        left += 1;
        let others = match &mut others {
            Some(others) => others,
            None => others.insert(File::create(&rest).with_context(|| rest.display().to_string())?),
        };
        others
            .write_all(&[&line, &b"\n"[..]].concat())
            .with_context(|| rest.display().to_string())?;
    }
    match left {
        _ if sent == 0 && left > 0 => {
            std::fs::remove_file(&rest).with_context(|| rest.display().to_string())?;
            std::fs::rename(&done, path).with_context(|| done.display().to_string())?;
            note!("none of {left} was sent, and {named} has its name again");
        }
        0 => say!("{sent} sent"),
        _ => note!("{sent} sent, {left} not: send --from {} sends these", rest.display()),
    }
    Ok(left == 0 && goes_on)
}

impl One {
    fn letter(&self, now_ms: EpochMs) -> anyhow::Result<Letter> {
        let due = self.due.as_ref().map(|due| parse_time(due, now_ms)).transpose();
        let properties = [(name::KEYS, &self.keys), (name::TAGS, &self.tag)];
        let properties = properties
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value.clone()?)));
        Ok(Letter {
            topic: self.topic.clone(),
            queue: None,
            due_ms: due.context("--delay")?,
            properties: properties.collect(),
            body_base64: STANDARD.encode(&self.body),
        })
    }
}

/// The way to a broker.
struct Post {
    nameservers: NameServers,
    metrics: Metrics,
    line: Line,
}

impl Post {
    fn of(errand: &Errand) -> anyhow::Result<Self> {
        let metrics = Metrics::new();
        let settings = NameServerSettings::default();
        let tls = errand.tls.then(Upstream::to_anybody).transpose()?.map(Arc::new);
        let account = errand.account.as_ref().map(|(key, file)| Account::read(key, file));
        let line = Line { tls, account: account.transpose()?.map(Arc::new) };
        let namesrv = std::slice::from_ref(&errand.namesrv);
        let nameservers = NameServers::over(namesrv, settings, metrics.clone(), line.clone());
        Ok(Self { nameservers, metrics, line })
    }

    async fn send(&self, letter: &Letter, now_ms: EpochMs) -> anyhow::Result<(Fate, String)> {
        let (address, queue) = self.queue_of(letter).await?;
        let properties = letter.properties()?;
        let [queue, now] = [i64::from(queue), now_ms].map(|number| number.to_string());
        let ext = [
            ("producerGroup", "rocketmq-timer-proxy"),
            ("topic", &letter.topic),
            ("defaultTopic", TEMPLATE),
            ("defaultTopicQueueNums", "4"),
            ("queueId", &queue),
            ("sysFlag", "0"),
            ("bornTimestamp", &now),
            ("flag", "0"),
            ("properties", &properties),
            ("reconsumeTimes", "0"),
            ("unitMode", "false"),
        ];
        let body = STANDARD.decode(&letter.body_base64).context("bodyBase64")?;
        let client = Client::connect_over(&address, PATIENCE, &self.metrics, &self.line).await?;
        let send = Command::request(request::SEND_MESSAGE, &ext, Bytes::from(body));
        let send = client.signed(send, Some(Grant::for_operator()));
        let answer = client.request(send, PATIENCE).await?;
        if !STORED.contains(&answer.header.code) {
            bail!("refused with code {}: {}", answer.header.code, remark(&answer));
        }
        let id = answer.header.ext.get("msgId").map(|id| String::from_utf8_lossy(id).into_owned());
        let id = id.unwrap_or_default();
        let due = letter.due_ms.filter(|_| message_id::decode(&id).is_some());
        let is_early = letter.due_ms.is_some_and(|due_ms| due_ms > now_ms + SOON_MS);
        Ok(match due {
            Some(due_ms) => (Fate::Sent, format!("held until {}  id {id}", stamp(due_ms))),
            None if is_early => {
                let why = "--namesrv is to be the --listen of a timer proxy, and that one has to hold this topic (--mode, --hold-topics)";
                (Fate::Early, format!("delivered at once, before its time  id {id}: {why}"))
            }
            None => (Fate::Sent, format!("sent at once  id {id}")),
        })
    }

    /// The address of a broker with the topic, and one of its queues.
    async fn queue_of(&self, letter: &Letter) -> anyhow::Result<(String, i32)> {
        let mut route = self.nameservers.route(letter.topic.as_bytes()).await?;
        if route.header.code == response::TOPIC_NOT_EXIST {
            // Brokers may make it.
            route = self.nameservers.route(TEMPLATE.as_bytes()).await?;
        }
        if route.header.code != response::SUCCESS {
            bail!("no route of topic {}: {}", letter.topic, remark(&route));
        }
        let addresses = broker_addresses(&route.body)?;
        let all = queues(&route.body)?;
        let taker = all.iter().filter(|queues| queues.takes_messages()).find_map(|queues| {
            let is_master = |broker: &BrokerId| broker.id == 0 && broker.name == queues.broker;
            let master = addresses.iter().find(|(broker, _)| is_master(broker))?;
            Some((master.1, queues.write_queues))
        });
        let (address, count) =
            taker.with_context(|| format!("no broker takes messages of topic {}", letter.topic))?;
        Ok((address.clone(), letter.queue.unwrap_or_default().max(0) % count))
    }
}

impl Letter {
    /// As they are written in a request. The time is said once, whatever it was said by before.
    fn properties(&self) -> anyhow::Result<String> {
        const TIMES: [&str; 5] = [
            name::DELAY,
            name::START_DELIVER_TIME,
            name::TIMER_DELAY_MS,
            name::TIMER_DELAY_SEC,
            name::TIMER_DELIVER_MS,
        ];
        let due = self.due_ms.map(|due_ms| (name::START_DELIVER_TIME, due_ms.to_string()));
        let due = due.iter().map(|(name, value)| (*name, value));
        let others = self.properties.iter().map(|(name, value)| (name.as_str(), value));
        let mut text = String::new();
        for (name, value) in others.filter(|(name, _)| !TIMES.contains(name)).chain(due) {
            let is_plain = |text: &str| !text.bytes().any(|b| b == NAME_END || b == PROPERTY_END);
            if !is_plain(name) || !is_plain(value) {
                bail!("{name:?}: no property may have the bytes 1 and 2 in it");
            }
            text.extend([name, "\u{1}", value, "\u{2}"]);
        }
        Ok(text)
    }
}

fn remark(answer: &Command) -> String {
    String::from_utf8_lossy(answer.header.remark.as_deref().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_could_not_be_sent_is_left_beside_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("orders.jsonl");
        std::fs::write(&file, "{\"topic\": \"a\"}\n{\"topic\": \"b\"}\n\u{ff}{\n").unwrap();
        let send = async |letter: anyhow::Result<Letter>| match letter {
            Ok(letter) if letter.topic == "a" => Fate::Sent,
            _ => Fate::Left,
        };
        assert!(!send_all(&file, send).await.unwrap());
        let rest = dir.path().join("orders.jsonl.rest");
        assert_eq!(std::fs::read_to_string(&rest).unwrap(), "{\"topic\": \"b\"}\n\u{ff}{\n");
        let again = send_all(&file, async |_| Fate::Sent).await.unwrap_err().to_string();
        assert!(again.contains("has been sent, and is called"), "{again}");
        assert!(!send_all(&rest, async |_| Fate::Early).await.unwrap());
        let others = dir.path().join("orders.jsonl.rest.rest");
        assert_eq!(
            std::fs::read_to_string(&others).unwrap(),
            "\u{ff}{\n",
            "none after an early one"
        );
        assert!(send_all(&others, async |_| Fate::Sent).await.unwrap());
    }

    #[test]
    fn a_cancelled_message_is_sent_with_its_time_said_once() {
        let line = r#"{"topic": "T", "queue": 3, "dueMs": 1800000000000,
            "properties": {"DELAY": "3", "KEYS": "order-7", "UNIQ_KEY": "AC"}, "bodyBase64": "eA=="}"#;
        let letter: Letter = serde_json::from_str(line).unwrap();
        let properties =
            "KEYS\u{1}order-7\u{2}UNIQ_KEY\u{1}AC\u{2}__STARTDELIVERTIME\u{1}1800000000000\u{2}";
        assert_eq!(letter.properties().unwrap(), properties);
        let odd = BTreeMap::from([("KEYS".to_owned(), "a\u{2}DELAY\u{1}3".to_owned())]);
        assert!(Letter { properties: odd, ..letter }.properties().is_err());
    }
}
