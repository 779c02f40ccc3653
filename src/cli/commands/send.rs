//! `send`: sends one message through a proxy without a client library, or restores the messages of
//! a backup or export file.

mod file;
mod named;
pub(super) mod producer;
pub(super) mod stock_broker;
mod timer_keys;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use futures_util::FutureExt;
use rand::RngExt;

use self::file::ValidatedFile;
use self::producer::Producer;
use crate::app::Signals;
use crate::cli::text::escaped;
use crate::cli::value_parsers::{delay, duration_within, one_of, schedule_name};
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::config::DEFAULT_LISTEN;
use crate::config::times::parse_time;
use crate::intercept::name_report::Replaceable;
use crate::intercept::recurrence::Recurrence;
use crate::intercept::schedule::NameMode;
use crate::remoting::code::response::TOPIC_NOT_EXIST;
use crate::remoting::message_id;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::SendField;
use crate::timers::export_format::ExportRecord;
use crate::util::random::new_rng;

const NOT_A_PROXY: &str = "nothing was sent: --namesrv does not respond as a timer proxy, and a \
    broker would deliver this message at once; use the proxy's --listen address";
const DEFAULT_BODY: &str = "test message";
/// The values of `--mode`. A series is requested with `--repeat`.
const MODES: [NameMode; 3] = [NameMode::Replace, NameMode::Keep, NameMode::Cancel];

/// The flags of `send`.
#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    /// Name server address of the proxy (its --listen), or the URL of an address server that lists
    /// proxies.
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "ROCKETMQ_TIMER_PROXY_LISTEN",
        hide_env_values = true,
        default_value = DEFAULT_LISTEN
    )]
    namesrv: String,

    /// Topic to send to. Required unless --from is given.
    #[arg(long, required_unless_present = "from")]
    topic: Option<String>,

    /// Delivery time: a duration from now (30s), a date (2026-12-20T03:30:00+08:00), or Unix
    /// milliseconds [default: no delay].
    #[arg(long, value_name = "TIME", conflicts_with = "from", value_parser = delay)]
    delay: Option<String>,

    /// Message keys, separated by spaces.
    #[arg(long, conflicts_with = "from")]
    keys: Option<String>,

    /// Message tag.
    #[arg(long, conflicts_with = "from")]
    tag: Option<String>,

    /// SCHEDULE_NAME of the message, which replaces the topic's pending message of that name. It
    /// replaces a series only with --repeat or --mode replace. For an extra occurrence, use `run`.
    #[arg(long, conflicts_with = "from", value_parser = schedule_name)]
    name: Option<String>,

    /// What to do with the pending message of --name [default: replace].
    #[arg(long, requires = "name", value_parser = one_of(MODES.map(|it| (it.as_str(), it))))]
    mode: Option<NameMode>,

    /// Repeat the message at this interval (30s) or by this cron expression ('0 9 * * MON-FRI').
    /// --delay sets the earliest occurrence.
    #[arg(long, value_name = "RULE", requires = "name", conflicts_with = "mode")]
    repeat: Option<String>,
    /// Time zone of a cron expression, such as Asia/Shanghai.
    #[arg(long, requires = "repeat")]
    zone: Option<String>,
    /// Time after which the series has no occurrence, in the forms of --delay.
    #[arg(long, value_name = "TIME", requires = "repeat", value_parser = delay)]
    until: Option<String>,
    /// Save the message to a file instead of delivering it later than this after its due time.
    #[arg(long, value_name = "DURATION", conflicts_with = "from", value_parser = duration_within(("1ms", "3660d")))]
    expire: Option<Duration>,

    /// Message body. If empty, a placeholder is sent: stock consumers cannot read an empty body.
    #[arg(long, default_value = "", conflicts_with = "from")]
    body: String,

    /// Send all messages in this cancel backup or export file, even if they are still held. The
    /// file is validated first, then renamed to FILE.sent. Unsent lines are written to FILE.rest.
    /// After an interruption, repeat the command to continue. It also sends a file of expired
    /// messages. A named message or a series is skipped if its name is pending. A stock 5.x broker
    /// gets what its timers can hold.
    #[arg(long, value_name = "FILE", conflicts_with = "topic")]
    from: Option<PathBuf>,

    #[command(flatten)]
    connection: ProducerArgs,
}

// No doc comment: clap would use it as the description of the command.
#[derive(Debug, Args)]
pub(crate) struct ProducerArgs {
    /// Connect with TLS. Does not verify the server's certificate or present a client certificate.
    #[arg(long)]
    tls: bool,

    /// Access key for signing requests, if the brokers have ACL enabled.
    #[arg(long, value_name = "KEY", requires = "secret_key_file")]
    access_key: Option<String>,

    /// File that contains only the secret key for --access-key.
    #[arg(long, value_name = "FILE", requires = "access_key")]
    secret_key_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    Sent,
    /// Not stored, as intended: its name is pending, or it is a series that is over.
    Skipped,
    /// Rejected, or not acknowledged.
    Failed,
    /// Stored, but not replicated or synced. An older message of its name may still arrive.
    Unconfirmed,
    /// A broker stored it before its due time, or without applying its name.
    Early,
}

/// Sends the messages and prints the outcome of each.
pub(crate) async fn send(options: &SendArgs) -> anyhow::Result<ExitCode> {
    let clock = SystemClock::new();
    let mut producer = Producer::new(&options.namesrv, &options.connection).await?;
    // A failed connection is reported for each message.
    producer.is_for_stock_brokers =
        options.from.is_some() && matches!(producer.nameservers.is_proxy().await, Ok(false));
    let unknown_topic = match &options.topic {
        Some(topic) if is_unknown(&producer, topic).await => Some(topic),
        _ => None,
    };
    let mut try_send = async |record: ExportRecord| {
        let needs_proxy = options.from.is_none()
            && (options.name.is_some() || record.due_ms > Some(clock.wall_ms()));
        let prepared = match options.from {
            Some(_) => producer.prepare(record, clock.wall_ms()).await?,
            None => producer.prepare_for_any_queue(record, clock.wall_ms()).await?,
        };
        // After the route lookup, so that this asks the server that has responded to it.
        ensure!(!needs_proxy || producer.nameservers.is_proxy().await?, NOT_A_PROXY);
        producer.send(prepared, clock.wall_ms()).await
    };
    let mut send = async |record, location: &str| match try_send(record).await {
        Ok((outcome, description)) => {
            say!("{}", escaped(&description));
            outcome
        }
        Err(err) => {
            note!("error: {location}{}", escaped(&format!("{err:#}")));
            SendOutcome::Failed
        }
    };
    let succeeded = match &options.from {
        None => {
            let outcome = send(options.record(clock.wall_ms())?, "").await;
            matches!(outcome, SendOutcome::Sent | SendOutcome::Skipped)
        }
        Some(path) => {
            let send = async |record, number| {
                send(for_restore(record, clock.wall_ms()), &format!("line {number}: ")).await
            };
            let file = ValidatedFile::open(path, clock.wall_ms())?;
            // Until here, a signal ends the process at once.
            let mut signals = Signals::listen()?;
            file.send_all(send, || signals.stop_requested().now_or_never().is_some()).await?
        }
    };
    if succeeded && let Some(topic) = unknown_topic {
        note!("warning: topic {} did not exist; check its spelling", escaped(topic));
    }
    Ok(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A send to such a topic succeeds if the brokers create topics.
async fn is_unknown(producer: &Producer, topic: &str) -> bool {
    let route = producer.nameservers.route_via_one_proxy(topic.as_bytes()).await;
    route.is_ok_and(|it| it.header.code == TOPIC_NOT_EXIST)
}

/// A saved message is older than the pending message of its name, and so must not replace it. One
/// that has expired is sent as an ordinary message, unless a wrong clock made it expire.
fn for_restore(mut record: ExportRecord, now_ms: EpochMs) -> ExportRecord {
    if let Ok(rule) = Recurrence::of_registration(&record.send.header) {
        record.due_ms = rule.start_ms;
        Replaceable::Nothing.add_to(&mut record.send.header);
        return record;
    }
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
    if record.properties().get(name::SCHEDULE_NAME).is_some() {
        Replaceable::Nothing.add_to(&mut record.send.header);
    }
    record
}

fn new_unique_key() -> String {
    message_id::unique_key(new_rng().random())
}

impl SendArgs {
    /// The message that the flags describe. Clap requires `--topic` unless `--from` is given.
    fn record(&self, now_ms: EpochMs) -> anyhow::Result<ExportRecord> {
        let topic = self.topic.as_deref().unwrap_or_default();
        let body = if self.body.is_empty() { DEFAULT_BODY } else { &self.body };
        let mut record = ExportRecord::new(topic, body.to_owned().into(), now_ms);
        let due_ms = self.delay.as_ref().map(|it| parse_time(it, now_ms));
        record.due_ms = due_ms.transpose().context("--delay")?;
        let expire_ms = self.expire.map(|lateness| lateness.as_millis().to_string());
        let until = self.until.as_ref().map(|it| parse_time(it, now_ms).map(|ms| ms.to_string()));
        let until = until.transpose().context("--until")?;
        let mode = if self.repeat.is_some() { Some(NameMode::Repeat) } else { self.mode };
        let unique_key = new_unique_key();
        let properties = [
            (name::UNIQ_KEY, Some(unique_key.as_str())),
            (name::KEYS, self.keys.as_deref()),
            (name::TAGS, self.tag.as_deref()),
            (name::SCHEDULE_NAME, self.name.as_deref()),
            (name::SCHEDULE_MODE, mode.map(NameMode::as_str)),
            (name::SCHEDULE_REPEAT, self.repeat.as_deref()),
            (name::SCHEDULE_ZONE, self.zone.as_deref()),
            (name::SCHEDULE_UNTIL, until.as_deref()),
            (name::SCHEDULE_EXPIRE_MS, expire_ms.as_deref()),
        ];
        let properties = properties.into_iter().filter_map(|(name, value)| Some((name, value?)));
        record.set_properties(properties)?;
        if self.name.is_some() {
            // With the name of a series and no mode, the user nearly always means `run`.
            let limit = if mode.is_some() { Replaceable::Anything } else { Replaceable::Single };
            limit.add_to(&mut record.send.header);
        }
        Ok(record)
    }
}
