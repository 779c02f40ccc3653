//! `migrate`: exports a page of messages, sends them to a 5.x cluster, and cancels them here.
//!
//! A message is cancelled only after a broker has confirmed it, so a failure loses none. What is
//! still pending is what remains to be done.

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::FutureExt;
use hyper::Method;
use tokio::time::sleep;

use super::export_pages::ExportPages;
use super::{RETRY_INTERVAL, TransferProgress};
use crate::api::changes::Outcome;
use crate::api::client::Request;
use crate::api::path;
use crate::api::status::{Topic, Topics};
use crate::api::transfer::ExportQuery;
use crate::app::Signals;
use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::send::producer::Producer;
use crate::cli::commands::send::stock_broker::Unsupported;
use crate::cli::commands::send::{ProducerArgs, SendOutcome};
use crate::cli::text::{Text, escaped};
use crate::clock::{Clock, EpochMs};
use crate::config::units::Millis;
use crate::remoting::code::request::GET_BROKER_CLUSTER_INFO;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::route::broker_addresses;
use crate::remoting::send::{Send, SendField, is_retry_topic};
use crate::timers::export_format::{ExportEntry, ExportRecord};
use crate::timers::text;
use crate::util::text::plural;

/// The most messages that a killed command leaves both here and at the brokers.
const PAGE_MESSAGES: usize = 500;
/// The proxy could deliver a message that is due sooner before it is cancelled.
const MIN_DELAY_MS: i64 = 60_000;
/// They outlast a restart or a takeover.
const CANCEL_ATTEMPTS: usize = 25;

// No doc comment: clap would use it as the description of the command.
#[derive(Debug, Args)]
pub(crate) struct MigrateArgs {
    /// Name server of the 5.x cluster.
    #[arg(long, value_name = "HOST:PORT")]
    to: String,
    /// Move only this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Also move messages that have a name, an expiry or an order. They lose these, and can no
    /// longer be cancelled or replaced by name.
    #[arg(long)]
    as_plain: bool,
    /// Move the messages. Without it, nothing is changed.
    #[arg(long)]
    confirm: bool,
    #[command(flatten)]
    connection: ProducerArgs,
}

struct Migration<'a> {
    options: &'a MigrateArgs,
    producer: Producer,
    /// The topics that are paused or rate limited.
    restricted: Vec<Topic>,
    progress: TransferProgress,
    moved: usize,
    /// The ids of the messages that a broker has, and that are not cancelled yet.
    uncancelled: Vec<String>,
    has_failed: bool,
}

pub(super) async fn run(proxy: &AdminOptions, options: &MigrateArgs) -> anyhow::Result<ExitCode> {
    let mut producer = Producer::new(&options.to, &options.connection).await?;
    ensure!(!producer.nameservers.is_proxy().await?, "--to is a proxy; for that, use `evacuate`");
    producer.is_for_stock_brokers = true;
    check_brokers(&mut producer).await.context("nothing was moved")?;
    let Topics { topics: mut restricted } = proxy.send(Request::get(path::TOPICS)).await?.json()?;
    restricted.retain(|it| it.paused.is_some() || it.limit.is_some());
    let mut migration = Migration {
        options,
        producer,
        restricted,
        progress: TransferProgress::new(),
        moved: 0,
        uncancelled: Vec::new(),
        has_failed: false,
    };
    let result = migration.run(proxy).await;
    let staying = migration.progress.done - migration.moved;
    let counts = format!("{}; staying at the proxy: {staying}", plural(migration.moved, "message"));
    match options.confirm {
        true => note!("moved {counts}"),
        false => note!("would move {counts}; repeat with --confirm"),
    }
    result?;
    Ok(if migration.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Shows the timers of each master, and fails unless one has them.
async fn check_brokers(producer: &mut Producer) -> anyhow::Result<()> {
    let request = Command::request(GET_BROKER_CLUSTER_INFO, &[], "".into());
    let response = producer.nameservers.request(request).await?;
    let brokers = broker_addresses(&response.body).context("--to is not a name server")?;
    let mut has_timers = false;
    for (broker, address) in brokers.iter().filter(|(it, _)| it.id == 0) {
        let timers = producer.timers(address).await?;
        has_timers |= timers.is_ok();
        let limit = timers.map(|it| Millis(it.max_delay_ms.into()));
        let verdict = limit.map_or_else(|it| it.0, |it| format!("delays of up to {it}"));
        note!("{}", escaped(&format!("broker {}: {verdict}", broker.name)));
    }
    ensure!(has_timers, "--to lists no broker that can hold the messages");
    Ok(())
}

impl Migration<'_> {
    async fn run(&mut self, proxy: &AdminOptions) -> anyhow::Result<()> {
        let (topic, limit) = (self.options.topic.clone(), Some(PAGE_MESSAGES));
        let mut pages = ExportPages::new(proxy, ExportQuery { topic, limit, ..<_>::default() });
        // From here on, an interrupt waits for the cancels of the current page.
        let mut signals = Signals::listen()?;
        while let Some(lines) = pages.next().await? {
            let sent = self.send_page(&lines).await;
            self.cancel_sent(proxy).await?;
            sent?;
            let is_interrupted = signals.stop_requested().now_or_never().is_some();
            ensure!(!is_interrupted, "interrupted; repeat the command to continue");
        }
        if let Some(peers) = pages.excluded {
            note!("PARTIAL: these are only this proxy's messages. Repeat it at each peer: {peers}");
        }
        Ok(())
    }

    async fn send_page(&mut self, lines: &[u8]) -> anyhow::Result<()> {
        for line in lines.split(|byte| *byte == b'\n').filter(|it| !it.is_empty()) {
            let now_ms = self.progress.clock.wall_ms();
            let ExportEntry::Export(record) = ExportEntry::parse(line, now_ms)? else {
                bail!("the proxy's export has a line that is not a message");
            };
            let topic = text(Send::of(&record.send.header).context("not a send request")?.topic());
            let (id, due_ms) = (record.public_id().unwrap_or_default(), record.due_ms);
            match self.send(record, &topic, now_ms).await.map_err(anyhow::Error::downcast) {
                Ok(()) => {
                    self.moved += 1;
                    self.uncancelled.extend(self.options.confirm.then_some(id));
                }
                Err(Ok(Unsupported(reason))) => {
                    let due = Text::time(due_ms.unwrap_or(now_ms));
                    say!("stays  {id}  {due}  {}  {}", escaped(&topic), escaped(&reason));
                }
                Err(Err(err)) => {
                    return Err(err.context(format!("{id} stays, but may have been sent")));
                }
            }
            self.progress.add(1, "read", None);
        }
        Ok(())
    }

    /// Fails with [`Unsupported`] if the message stays, and the others can go on.
    async fn send(
        &mut self,
        mut record: ExportRecord,
        topic: &str,
        now_ms: EpochMs,
    ) -> anyhow::Result<()> {
        if let Some(reason) = self.reason_to_stay(&record, topic, now_ms) {
            bail!(Unsupported(reason.to_owned()));
        }
        record.set(SendField::Properties, record.properties().without(&name::SCHEDULE));
        let prepared = self.producer.prepare(record, now_ms).await?;
        if self.options.confirm {
            let result = self.producer.send(prepared, now_ms).await;
            self.has_failed |= result.is_err();
            let (outcome, description) = result?;
            ensure!(outcome == SendOutcome::Sent, description);
        }
        Ok(())
    }

    fn reason_to_stay(
        &self,
        record: &ExportRecord,
        topic: &str,
        now_ms: EpochMs,
    ) -> Option<&'static str> {
        let has = |name| record.properties().get(name).is_some();
        if has(name::SCHEDULE_REPEAT) {
            Some("5.x has no series")
        } else if is_retry_topic(topic.as_bytes()) {
            Some("it is a consumer's retry")
        } else if record.due_ms < Some(now_ms + MIN_DELAY_MS) {
            Some("it is due within a minute")
        } else if self.restricted.iter().any(|it| it.topic == topic) {
            Some("its topic is paused or rate limited")
        } else if !self.options.as_plain
            && (record.is_ordered() || name::SCHEDULE.into_iter().any(has))
        {
            Some("it has a name, an expiry or an order; see --as-plain")
        } else {
            None
        }
    }

    async fn cancel_sent(&mut self, proxy: &AdminOptions) -> anyhow::Result<()> {
        for _ in 0..CANCEL_ATTEMPTS {
            let Err(err) = self.try_cancel(proxy).await else { return Ok(()) };
            let cause = format!("{err:#}");
            note!("waiting to cancel the messages that were sent: {}", escaped(&cause));
            sleep(RETRY_INTERVAL).await;
        }
        let ids = self.uncancelled.join(" ");
        bail!("a broker has these messages; cancel them here first, or they arrive twice: {ids}")
    }

    async fn try_cancel(&mut self, proxy: &AdminOptions) -> anyhow::Result<()> {
        if self.uncancelled.is_empty() {
            return Ok(());
        }
        let request =
            Request::new(Method::POST, path::BULK_CANCEL).body(self.uncancelled.join("\n"));
        let results = text(proxy.send(request).await?.bytes()?);
        let outcomes = results.lines().filter_map(|line| line.split_once(' '));
        for (outcome, id) in outcomes.filter(|(it, _)| *it != Outcome::Undecided.as_str()) {
            self.uncancelled.retain(|it| it != id);
            if outcome != Outcome::Cancelled.as_str() {
                self.has_failed = true;
                note!("{}", escaped(&format!("{id} may arrive twice: its cancel says {outcome}")));
            }
        }
        ensure!(self.uncancelled.is_empty(), "the cancel is undecided; run `status`");
        Ok(())
    }
}
