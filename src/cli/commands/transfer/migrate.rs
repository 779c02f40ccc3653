//! `migrate`: moves pending messages to the timers of a 5.x cluster, one page of an export at a time.
//!
//! The proxy reserves a page's messages before they are sent, so that it neither delivers nor
//! changes them. The report of the sends completes them as transferred, or puts them back.

mod reservation;
mod stay_rules;

use std::collections::HashSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::FutureExt;
use tokio::time::Instant;

use self::stay_rules::StayRules;
use super::TransferProgress;
use super::export_pages::{Coverage, ExportPages, ExportPosition};
use crate::api::selection::SelectionQuery;
use crate::api::transfer::{ExportedMessage, MigrationReport};
use crate::app::Signals;
use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::send::ProducerArgs;
use crate::cli::commands::send::producer::pipeline::SendResult;
use crate::cli::commands::send::producer::{PreparedSend, Producer};
use crate::cli::commands::send::stock_broker::Unsupported;
use crate::cli::text::{Text, escaped};
use crate::clock::{Clock, EpochMs};
use crate::config::units::Millis;
use crate::remoting::code::request::GET_BROKER_CLUSTER_INFO;
use crate::remoting::code::response;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::route::broker_addresses;
use crate::remoting::send::{Send, SendField};
use crate::timers::export_format::{ExportEntry, ExportRecord};
use crate::timers::text;
use crate::util::text::plural;

/// The most messages that a killed command leaves in doubt.
const PAGE_MESSAGES: usize = 1_000;
/// No send of a page starts later. From 30 s on, an operator can take its messages back.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);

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
    /// Move the messages. Without it, the command only tests the brokers' timers.
    #[arg(long)]
    confirm: bool,
    #[command(flatten)]
    connection: ProducerArgs,
}

struct Migration<'a> {
    proxy: &'a AdminOptions,
    options: &'a MigrateArgs,
    producer: Producer,
    rules: StayRules,
    signals: Signals,
    progress: TransferProgress,
    moved: usize,
    staying: usize,
    /// Messages that have changed between their export and their reservation.
    changed: usize,
    has_rejections: bool,
}

/// A message of the export.
struct Candidate {
    local_id: String,
    public_id: String,
    topic: String,
    due_ms: EpochMs,
}

pub(super) async fn run(proxy: &AdminOptions, options: &MigrateArgs) -> anyhow::Result<ExitCode> {
    let mut producer = Producer::new(&options.to, &options.connection).await?;
    ensure!(!producer.nameservers.is_proxy().await?, "--to is a proxy; for that, use `evacuate`");
    producer.is_for_stock_brokers = true;
    check_brokers(&mut producer).await.context("nothing was moved")?;
    if options.confirm {
        reservation::reserve(proxy, &options.to, Vec::new()).await.context("nothing was moved")?;
    }
    let mut migration = Migration {
        proxy,
        options,
        producer,
        rules: StayRules::fetch(proxy, options.as_plain).await?,
        // From here on, an interrupt waits for the report of the current page.
        signals: Signals::listen()?,
        progress: TransferProgress::new(),
        moved: 0,
        staying: 0,
        changed: 0,
        has_rejections: false,
    };
    let result = migration.run().await;
    if result.is_ok() && migration.progress.done == 0 {
        migration.check_topic().await?;
    }
    let Migration { moved, staying, changed, has_rejections, .. } = migration;
    let counts = format!("{}; staying at the proxy: {staying}", plural(moved, "message"));
    match options.confirm {
        true => note!("moved {counts}"),
        false => note!("would move {counts}; repeat with --confirm"),
    }
    if changed > 0 {
        note!("cancelled or changed meanwhile: {changed}; a repetition moves those still pending");
    }
    result?;
    Ok(if has_rejections { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Tests and shows the timers of each master, and fails unless one works.
async fn check_brokers(producer: &mut Producer) -> anyhow::Result<()> {
    let request = Command::request(GET_BROKER_CLUSTER_INFO, &[], "".into());
    let cluster = producer.nameservers.request(request).await?;
    let brokers = broker_addresses(&cluster.body).context("--to is not a name server")?;
    let masters = Vec::from_iter(brokers.iter().filter(|(it, _)| it.id == 0));
    let addresses = Vec::from_iter(masters.iter().map(|(_, address)| address.as_str()));
    producer.test_timers(&addresses).await?;
    let mut has_timers = false;
    for (broker, address) in masters {
        let timers = producer.timers(address).await?;
        has_timers |= timers.is_ok();
        let verdict = match timers.map(|it| (it.max_delay_ms, it.max_retained_delay_ms())) {
            Ok((max_ms, Some(retained_ms))) if retained_ms < max_ms => {
                let limit = Millis(retained_ms.into());
                format!("delays of up to {limit}, because of its fileReservedTime")
            }
            Ok((max_ms, _)) => format!("delays of up to {}", Millis(max_ms.into())),
            Err(Unsupported(cause)) => cause,
        };
        note!("{}", escaped(&format!("broker {}: {verdict}", broker.name)));
    }
    ensure!(has_timers, "--to lists no broker that can hold the messages");
    Ok(())
}

impl Migration<'_> {
    async fn run(&mut self) -> anyhow::Result<()> {
        let selection = SelectionQuery::of_range(self.options.topic.clone(), None, None);
        let start = ExportPosition::start(Coverage::Local, selection);
        let mut pages = ExportPages::new(self.proxy, start, Some(PAGE_MESSAGES));
        while let Some(lines) = pages.next().await? {
            let page = self.prepare_page(&lines).await?;
            if !self.options.confirm {
                self.moved += page.len();
            } else if !page.is_empty() {
                self.move_page(page).await?;
            }
            let is_interrupted = self.signals.stop_requested().now_or_never().is_some();
            ensure!(!is_interrupted, "interrupted; repeat the command to continue");
        }
        if let Some(peers) = pages.excluded {
            note!("PARTIAL: these are only this proxy's messages. Repeat it at each peer: {peers}");
        }
        Ok(())
    }

    /// For a run without messages. A topic that has moved completely is known at the target.
    async fn check_topic(&self) -> anyhow::Result<()> {
        let Some(topic) = &self.options.topic else { return Ok(()) };
        let route = self.producer.nameservers.route(topic.as_bytes()).await?;
        ensure!(
            route.header.code == response::SUCCESS,
            "--topic {topic:?} has no pending message here, and does not exist at --to; check its \
             spelling with `topics`"
        );
        Ok(())
    }

    /// Returns the messages that can move, and lists the others. Changes nothing.
    async fn prepare_page(
        &mut self,
        lines: &[u8],
    ) -> anyhow::Result<Vec<(Candidate, PreparedSend)>> {
        let mut page = Vec::new();
        for line in lines.split(|byte| *byte == b'\n').filter(|it| !it.is_empty()) {
            let now_ms = self.progress.clock.wall_ms();
            let ExportEntry::Export(record) = ExportEntry::parse(line, now_ms)? else {
                bail!("the proxy's export has a line that is not a message");
            };
            let candidate = Candidate {
                local_id: record.local_id().unwrap_or_default().to_owned(),
                public_id: record.public_id().unwrap_or_default(),
                topic: text(Send::of(&record.send.header).context("not a send request")?.topic()),
                due_ms: record.due_ms.unwrap_or(now_ms),
            };
            let prepared = self.prepare(record, &candidate.topic, now_ms).await;
            match prepared.map_err(anyhow::Error::downcast) {
                Ok(send) => page.push((candidate, send)),
                Err(Ok(Unsupported(reason))) => self.list_staying(&candidate, &reason),
                Err(Err(err)) => return Err(err),
            }
            self.progress.add(1, "read", None);
        }
        Ok(page)
    }

    /// Fails with [`Unsupported`] if the message stays, and the others can go on.
    async fn prepare(
        &mut self,
        mut record: ExportRecord,
        topic: &str,
        now_ms: EpochMs,
    ) -> anyhow::Result<PreparedSend> {
        if let Some(reason) = self.rules.reason_to_stay(&record, topic, now_ms) {
            bail!(Unsupported(reason.to_owned()));
        }
        record.set(SendField::Properties, record.properties().without(&name::SCHEDULE));
        self.producer.prepare(record, now_ms).await
    }

    fn list_staying(&mut self, message: &Candidate, reason: &str) {
        self.staying += 1;
        let Candidate { public_id, topic, due_ms, .. } = message;
        let due = Text::time(*due_ms);
        say!("stays  {public_id}  {due}  {}  {}", escaped(topic), escaped(reason));
    }

    async fn move_page(&mut self, page: Vec<(Candidate, PreparedSend)>) -> anyhow::Result<()> {
        let wanted = page
            .iter()
            .map(|(it, _)| ExportedMessage { id: it.local_id.clone(), due_ms: it.due_ms })
            .collect();
        let reserved = reservation::reserve(self.proxy, &self.options.to, wanted).await?;
        let deadline = Instant::now() + SEND_TIMEOUT;
        let ids: HashSet<_> = reserved.ids.into_iter().collect();
        self.changed += page.len().saturating_sub(ids.len());
        if ids.is_empty() {
            return Ok(());
        }
        let (messages, sends): (Vec<_>, Vec<_>) =
            page.into_iter().filter(|(it, _)| ids.contains(&it.local_id)).unzip();
        let results = self.producer.send_all(&sends, deadline).await;

        let mut report = MigrationReport {
            reservation: reserved.reservation,
            moved: Vec::new(),
            kept: Vec::new(),
        };
        for (message, result) in messages.iter().zip(&results) {
            match result {
                SendResult::Stored => report.moved.push(message.local_id.clone()),
                SendResult::Unknown(_) => {}
                _ => report.kept.push(message.local_id.clone()),
            }
        }
        // Report before printing, because a closed or stalled output must not leave doubt.
        reservation::complete(self.proxy, &report, &mut self.signals).await?;
        self.moved += report.moved.len();
        self.list_failures(&messages, results)
    }

    /// Fails if the next page would probably fail too.
    fn list_failures(
        &mut self,
        messages: &[Candidate],
        results: Vec<SendResult>,
    ) -> anyhow::Result<()> {
        let mut unknown = Vec::new();
        let mut stop_cause = None;
        for (message, result) in messages.iter().zip(results) {
            match result {
                SendResult::Stored => {}
                SendResult::Rejected(cause) => {
                    self.has_rejections = true;
                    self.list_staying(message, &cause);
                }
                SendResult::Busy(cause) | SendResult::NotSent(cause) => {
                    self.list_staying(message, &cause);
                    stop_cause.get_or_insert(cause);
                }
                SendResult::Unknown(cause) => unknown.push(cause),
            }
        }
        if let Some(cause) = unknown.first() {
            let count = plural(unknown.len(), "message");
            bail!("{count} in doubt ({}). {}", escaped(cause), reservation::REMEDY);
        }
        if let Some(cause) = stop_cause {
            bail!("{}; check the brokers, and repeat the command", escaped(&cause));
        }
        Ok(())
    }
}
