//! The record that every kind of line is read into, and the checks that all readers share.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::header::{self, as_text};
use super::json::{Line, TextMap};
use crate::clock::EpochMs;
use crate::domain::stamp::Stamp;
use crate::intercept::schedule::LONGEST_DELAY_MS;
use crate::intercept::validate;
use crate::remoting::code::request::SEND_MESSAGE;
use crate::remoting::command::Command;
use crate::remoting::header::ExtFields;
use crate::remoting::message_id;
use crate::remoting::properties::{NAME_END, PROPERTY_END, Properties, name};
use crate::remoting::route::NEW_TOPIC_QUEUES;
use crate::remoting::send::{Send, SendField};
use crate::store::{Mark, NEVER_EXPIRES, Origin};

/// The topic whose settings a broker copies when it creates a topic on demand.
pub(crate) const TEMPLATE_TOPIC: &str = "TBW102";
/// September 2001. Any smaller due time is a duration, a placeholder or in another unit.
const MIN_DUE_MS: EpochMs = 1_000_000_000_000;
/// The years 2001 to 2286, in seconds since 1970.
const EPOCH_SECONDS: std::ops::Range<EpochMs> = 1_000_000_000..10_000_000_000;
/// How far the clock may be behind that of the proxy that accepted a message.
const CLOCK_MARGIN_MS: i64 = 86_400_000;
/// Errors quote the input, which can be megabytes long.
const MAX_ERROR_BYTES: usize = 300;

/// One line of a file.
#[derive(Debug)]
pub(crate) enum ExportEntry {
    /// A message of an export file, which must end with a trailer.
    Export(ExportRecord),
    /// A message of a bulk-cancel backup, which has no trailer.
    Backup(ExportRecord),
    Trailer {
        messages: usize,
        complete: bool,
    },
}

/// A message, with any edits to its topic, queue and properties applied to the request.
#[derive(Debug)]
pub(crate) struct ExportRecord {
    pub(crate) send: Command,
    /// Takes precedence over the delay properties of the request. `None` means no delay.
    pub(crate) due_ms: Option<EpochMs>,
    /// Absent from old backups.
    pub(super) source: Option<RecordSource>,
}

/// What the proxy that held a message knew about it, besides the request.
#[derive(Debug)]
pub(super) struct RecordSource {
    pub(super) id: String,
    pub(super) accepted_ms: EpochMs,
    pub(super) broker: String,
    pub(super) ordered: bool,
    pub(super) is_series: bool,
    pub(super) client: String,
    pub(super) marks: String,
    pub(super) seal: Option<String>,
}

impl ExportEntry {
    /// Errors name the field; the caller adds the line number.
    pub(crate) fn parse(text: &[u8], now_ms: EpochMs) -> anyhow::Result<Self> {
        Line::parse(text).and_then(|line| Self::from_line(line, now_ms)).map_err(shorten)
    }

    fn from_line(mut line: Line<'_>, now_ms: EpochMs) -> anyhow::Result<Self> {
        if line.messages.is_some() || line.complete.is_some() {
            let messages = line.messages.take();
            let complete = line.complete.take();
            ensure!(
                line == Line::default(),
                "`messages` and `complete` belong on a line of their own"
            );
            let messages = required(messages, "messages")?;
            return Ok(Self::Trailer { messages, complete: required(complete, "complete")? });
        }
        let is_export = line.id.is_some() && line.queue.is_none() && line.properties.is_none();
        ExportRecord::from_line(line, now_ms).map(if is_export {
            Self::Export
        } else {
            Self::Backup
        })
    }
}

/// [`ExportRecord::public_id`] from these two fields of a line.
pub(crate) fn public_id(id: &str, marks: &str) -> String {
    let original = marks.split(' ').filter_map(Origin::read).find(|it| it.id.is_unique());
    original.map_or_else(|| id.to_owned(), |it| message_id::short(it.id.0))
}

impl ExportRecord {
    /// A message with a producer's default header and no delay.
    pub(crate) fn new(topic: &str, body: Bytes, now_ms: EpochMs) -> Self {
        let ext = [
            ("producerGroup", "rocketmq-timer-proxy"),
            ("topic", topic),
            ("defaultTopic", TEMPLATE_TOPIC),
            ("defaultTopicQueueNums", &NEW_TOPIC_QUEUES.to_string()),
            ("queueId", "0"),
            ("sysFlag", "0"),
            ("bornTimestamp", &now_ms.to_string()),
            ("flag", "0"),
            ("properties", ""),
            ("reconsumeTimes", "0"),
            ("unitMode", "false"),
        ];
        Self { send: Command::request(SEND_MESSAGE, &ext, body), due_ms: None, source: None }
    }

    fn marks(&self) -> impl Iterator<Item = Mark<'_>> {
        Mark::all(self.source.as_ref().map_or(&[], |source| source.marks.as_bytes()))
    }

    /// Whether this line comes from a file in `expired/`. False if the message is not due yet,
    /// which means that a wrong clock expired it.
    pub(crate) fn has_expired(&self, now_ms: EpochMs) -> bool {
        self.due_ms.is_none_or(|due_ms| due_ms <= now_ms)
            && self.marks().any(|mark| mark == Mark::Expiry(NEVER_EXPIRES))
    }

    /// The hash of its topic and name, and its stamp.
    pub(crate) fn name_and_stamp(&self) -> Option<(u128, Stamp)> {
        let send = Send::of(&self.send.header)?;
        let given = send.properties().get(name::SCHEDULE_NAME)?;
        let stamp = self.marks().find_map(|mark| match mark {
            Mark::Stamp(stamp) => Some(stamp),
            _ => None,
        });
        Some((xxh3_128(&[send.topic(), given].join(&b' ')), stamp?))
    }

    fn from_line(mut line: Line<'_>, now_ms: EpochMs) -> anyhow::Result<Self> {
        let topic = required(line.topic.take(), "topic")?;
        let due_ms = line.due_ms.take().map(|due_ms| check_due(due_ms, now_ms)).transpose()?;
        let queue = line.queue.take();
        let properties = line.properties.take();
        let body = take_body(&mut line)?;
        // An old backup has no fields besides those taken above.
        let mut record = if line == Line::default() {
            check_topic(&topic)?;
            Self { due_ms, ..Self::new(&topic, body.unwrap_or_default(), now_ms) }
        } else {
            let body = body.context("missing field `body` or `bodyBase64`")?;
            Self::with_source(line, required(due_ms, "dueMs")?, body)?
        };

        // Fields that were not edited keep their bytes, which a signature or seal may cover.
        let send = Send::of(&record.send.header).context("code: not the code of a send request")?;
        let queue = queue.filter(|queue| *queue != send.queue_id());
        let properties = properties.filter(|TextMap(listed)| {
            let TextMap(original) = listed_properties(send.properties());
            let by_name = |all: &[(Bytes, Bytes)]| all.iter().cloned().collect::<BTreeMap<_, _>>();
            by_name(listed) != by_name(&original)
        });
        if as_text(send.topic()) != topic {
            // Check only an edited topic, because some brokers accept names that fail the check.
            check_topic(&topic)?;
            record.set(SendField::Topic, topic);
        }
        if let Some(queue) = queue {
            record.set(SendField::QueueId, queue.to_string());
        }
        if let Some(TextMap(properties)) = properties {
            record.set_properties(properties)?;
        }
        validate::check(&record.send, "")?;
        Ok(record)
    }

    fn with_source(mut line: Line<'_>, due_ms: EpochMs, body: Bytes) -> anyhow::Result<Self> {
        let header = header::from_line(&mut line);
        let source = RecordSource {
            id: required(line.id, "id")?,
            accepted_ms: required(line.accepted_ms, "acceptedMs")?,
            broker: required(line.broker, "broker")?,
            ordered: line.ordered.unwrap_or_default(),
            is_series: line.series.unwrap_or_default(),
            client: line.client.unwrap_or_default(),
            marks: line.marks.unwrap_or_default(),
            seal: line.seal,
        };
        let send = Command { header: header?, ..Command::request(0, &[], body) };
        Ok(Self { send, due_ms: Some(due_ms), source: Some(source) })
    }

    /// The id that users know it by. Unlike the line's `id`, it outlasts a takeover or a handback.
    pub(crate) fn public_id(&self) -> Option<String> {
        self.source.as_ref().map(|source| public_id(&source.id, &source.marks))
    }

    /// Its id at the proxy that has exported it.
    pub(crate) fn local_id(&self) -> Option<&str> {
        self.source.as_ref().map(|source| source.id.as_str())
    }

    pub(crate) fn is_ordered(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.ordered)
    }

    /// The broker that the message was held for.
    pub(crate) fn broker(&self) -> Option<&str> {
        self.source.as_ref().map(|source| source.broker.as_str())
    }

    pub(crate) fn set(&mut self, field: SendField, value: impl Into<Bytes>) {
        self.send.header.set_field(field, value);
    }

    pub(crate) fn properties(&self) -> Properties<'_> {
        self.send.header.properties()
    }

    /// Replaces all properties.
    pub(crate) fn set_properties<T: AsRef<[u8]>>(
        &mut self,
        properties: impl IntoIterator<Item = (T, T)>,
    ) -> anyhow::Result<()> {
        let mut text = Vec::new();
        for (name, value) in properties {
            let name = name.as_ref();
            let value = value.as_ref();
            check_property(name, value)?;
            text.extend([name, &[NAME_END], value, &[PROPERTY_END]].concat());
        }
        self.set(SendField::Properties, text);
        Ok(())
    }
}

pub(super) fn check_property(name: &[u8], value: &[u8]) -> anyhow::Result<()> {
    if name.iter().chain(value).any(|byte| [NAME_END, PROPERTY_END].contains(byte)) {
        let name = String::from_utf8_lossy(name);
        bail!("properties: {name:?} must not contain the bytes 1 and 2");
    }
    Ok(())
}

/// The `properties` of a backup line. A duplicate name has its last value, as on a broker.
pub(super) fn listed_properties(properties: Properties<'_>) -> TextMap {
    let unique: ExtFields =
        properties.iter().map(|(name, value)| (as_text(name), as_text(value))).collect();
    TextMap(unique.iter().map(|(name, value)| (name.clone(), value.clone())).collect())
}

pub(super) fn shorten(err: anyhow::Error) -> anyhow::Error {
    let text = err.to_string();
    match text.len() > MAX_ERROR_BYTES {
        true => anyhow!("{}...", &text[..text.floor_char_boundary(MAX_ERROR_BYTES)]),
        false => err,
    }
}

fn required<T>(value: Option<T>, name: &str) -> anyhow::Result<T> {
    value.with_context(|| format!("missing field `{name}`"))
}

fn take_body(line: &mut Line<'_>) -> anyhow::Result<Option<Bytes>> {
    match (line.body.take(), line.body_base64.take()) {
        (None, None) => Ok(None),
        (Some(text), None) => Ok(Some(text.into_owned().into())),
        (None, Some(text)) => match STANDARD.decode(text) {
            Ok(body) => Ok(Some(body.into())),
            Err(err) => bail!("bodyBase64: {err}"),
        },
        (Some(_), Some(_)) => bail!("give `body` or `bodyBase64`, not both"),
    }
}

pub(super) fn check_topic(topic: &str) -> anyhow::Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"%|-_".contains(&byte);
    if topic.is_empty() || !topic.bytes().all(is_allowed) {
        bail!("topic: {topic:?} is not a name of letters, digits and % | - _");
    }
    Ok(())
}

pub(super) fn check_due(due_ms: EpochMs, now_ms: EpochMs) -> anyhow::Result<EpochMs> {
    let problem = if EPOCH_SECONDS.contains(&due_ms) {
        "looks like a time in seconds"
    } else if due_ms < MIN_DUE_MS {
        "is before September 2001"
    } else if due_ms.saturating_sub(now_ms) > LONGEST_DELAY_MS + CLOCK_MARGIN_MS {
        "is more than 3660 days ahead"
    } else {
        return Ok(due_ms);
    };
    bail!("dueMs: {due_ms} {problem}; expected milliseconds since 1970, not a delay")
}
