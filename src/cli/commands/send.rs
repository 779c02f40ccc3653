//! `send`: sends one message through a proxy without a client library, or restores the messages of
//! a backup or export file.

mod file;
mod producer;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};

use self::producer::Producer;
use crate::cli::text::escaped;
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::config::times::parse_time;
use crate::intercept::schedule::NameMode;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::SendField;
use crate::timers::export_format::ExportRecord;

/// What to send, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SendOptions {
    /// The `--listen` of the proxy, or the URL of an address server.
    pub(crate) namesrv: String,
    /// Whether to connect with TLS.
    pub(crate) tls: bool,
    /// The access key and the path of the secret key file.
    pub(crate) account: Option<(String, PathBuf)>,
    pub(crate) input: SendInput,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SendInput {
    Single(SingleMessage),
    /// A bulk-cancel backup or an export.
    File(PathBuf),
}

/// A message given on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SingleMessage {
    pub(crate) topic: String,
    /// The unparsed due time; `None` for no delay.
    pub(crate) due: Option<String>,
    pub(crate) keys: Option<String>,
    pub(crate) tag: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) mode: Option<NameMode>,
    pub(crate) expire: Option<Duration>,
    pub(crate) body: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendOutcome {
    Sent,
    /// Rejected, or not acknowledged.
    Failed,
    /// Stored, but not replicated or synced. An older message of its name may still arrive.
    Unconfirmed,
    /// A broker stored it before its due time, or without applying its name.
    Early,
}

/// Sends the messages and prints the outcome of each.
pub(crate) async fn send(options: &SendOptions) -> anyhow::Result<ExitCode> {
    let clock = SystemClock::new();
    let mut producer = Producer::new(options).await?;
    let mut send = async |record, location: &str| match producer.send(record, clock.wall_ms()).await
    {
        Ok((outcome, description)) => {
            say!("{}", escaped(&description));
            outcome
        }
        Err(err) => {
            note!("error: {location}{}", escaped(&format!("{err:#}")));
            SendOutcome::Failed
        }
    };
    let succeeded = match &options.input {
        SendInput::Single(message) => {
            send(message.record(clock.wall_ms())?, "").await == SendOutcome::Sent
        }
        SendInput::File(path) => {
            let send = async |record, number| {
                send(for_restore(record, clock.wall_ms()), &format!("line {number}: ")).await
            };
            file::send_all(path, clock.wall_ms(), send).await?
        }
    };
    Ok(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A saved message is older than the pending message of its name, and so must not replace it. One
/// that has expired is sent as an ordinary message, unless a wrong clock made it expire.
fn for_restore(mut record: ExportRecord, now_ms: EpochMs) -> ExportRecord {
    let properties = record.properties();
    let restored = if record.has_expired(now_ms) {
        properties.without(&name::SCHEDULE)
    } else if properties.get(name::SCHEDULE_NAME).is_some() {
        let others = properties.without(&[name::SCHEDULE_MODE]);
        Properties::new(&others).with_entries(&[(name::SCHEDULE_MODE, NameMode::Keep.as_str())])
    } else {
        return record;
    };
    record.set(SendField::Properties, restored);
    record
}

impl SingleMessage {
    fn record(&self, now_ms: EpochMs) -> anyhow::Result<ExportRecord> {
        let mut record = ExportRecord::new(&self.topic, self.body.clone().into(), now_ms);
        if let Some(due) = &self.due {
            // As for any producer, a past date means no delay and a negative delay is an error.
            ensure!(
                !due.trim().starts_with('-'),
                "--delay: {due} is negative; use 0s for no delay"
            );
            record.due_ms = Some(parse_time(due, now_ms).context("--delay")?);
        }
        let expire_ms = self.expire.map(|lateness| lateness.as_millis().to_string());
        let properties = [
            (name::KEYS, self.keys.as_deref()),
            (name::TAGS, self.tag.as_deref()),
            (name::SCHEDULE_NAME, self.name.as_deref()),
            (name::SCHEDULE_MODE, self.mode.map(NameMode::as_str)),
            (name::SCHEDULE_EXPIRE_MS, expire_ms.as_deref()),
        ];
        let properties = properties.into_iter().filter_map(|(name, value)| Some((name, value?)));
        record.set_properties(properties).map_err(anyhow::Error::msg)?;
        Ok(record)
    }
}
