//! `export`, `import`, `evacuate` and `migrate`: transfer held messages, one page at a time.

pub(crate) mod dump;
mod export;
mod export_pages;
mod exported_set;
mod flags;
mod import;
mod migrate;
mod takeover;
mod undo;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use hyper::{Method, StatusCode};
use tokio::time::sleep;

pub(crate) use self::flags::TransferCommand;
use self::takeover::{await_load, is_loading};
use crate::api::client::Request;
use crate::api::path;
use crate::api::transfer::{EvacuateQuery, Evacuated};
use crate::cli::commands::admin::AdminOptions;
use crate::cli::text::{Text, escaped};
use crate::clock::{Clock, SystemClock};
use crate::util::text::plural;

/// How long to wait for a handoff in doubt to be resolved.
const DOUBT_TIMEOUT: Duration = Duration::from_mins(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const MAX_ERRORS_SHOWN: usize = 10;

/// Prints progress periodically.
struct TransferProgress {
    clock: SystemClock,
    last_report: Duration,
    done: usize,
}

impl TransferProgress {
    fn new() -> Self {
        Self { clock: SystemClock::new(), last_report: Duration::ZERO, done: 0 }
    }

    /// If messages are known to remain, it also prints the estimated completion time.
    fn add(&mut self, messages: usize, verb: &str, remaining: Option<u64>) {
        self.done += messages;
        let now = self.clock.monotonic();
        if now - self.last_report > PROGRESS_INTERVAL {
            self.last_report = now;
            let rate = self.done as f64 / now.as_secs_f64();
            note!("{} {verb}, {rate:.0} per second", self.done);
            if let Some(remaining @ 1..) = remaining {
                let seconds = remaining as f64 / rate.max(1.0);
                let done_ms = self.clock.wall_ms() + (seconds * 1e3) as i64;
                note!("{remaining} remaining, estimated completion at {}", Text::time(done_ms));
            }
        }
    }
}

/// Runs the command and prints a summary.
pub(crate) async fn run(
    proxy: &AdminOptions,
    command: TransferCommand,
) -> anyhow::Result<ExitCode> {
    match command {
        TransferCommand::Export(args) => export::run(proxy, args).await,
        TransferCommand::Import(args) => import::run(proxy, &args).await,
        TransferCommand::Undo(args) => undo::run(proxy, args).await,
        TransferCommand::Evacuate { to } => evacuate(proxy, &to).await,
        TransferCommand::Migrate(options) => migrate::run(proxy, &options).await,
    }
}

/// Evacuates one page, and waits while its handoff is in doubt. Also returns whether a takeover was
/// loading messages meanwhile.
async fn hand_off(
    proxy: &AdminOptions,
    query: &EvacuateQuery,
) -> anyhow::Result<(Evacuated, bool)> {
    let (clock, mut doubt) = (SystemClock::new(), None);
    loop {
        let response = proxy.send(Request::new(Method::POST, path::EVACUATE).query(query)).await;
        let response = response
            .context("the evacuation is incomplete; retry when the proxy is running again")?;
        let problem = match response.json() {
            Ok(page) => return Ok((page, is_loading(&response))),
            Err(problem) => problem,
        };
        let is_open = problem.status() == StatusCode::GATEWAY_TIMEOUT;
        let detail = escaped(&problem.detail);
        if !is_open || clock.monotonic() > DOUBT_TIMEOUT {
            bail!("{detail}");
        } else if doubt.as_ref() != Some(&detail) {
            note!("waiting: {}", doubt.insert(detail));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn evacuate(proxy: &AdminOptions, to: &str) -> anyhow::Result<ExitCode> {
    /// While producers keep sending, every pass may find new messages.
    const MAX_PASSES: u32 = 10;
    let (mut progress, mut rejected) = (TransferProgress::new(), BTreeMap::<String, usize>::new());
    let mut after = None;
    // New messages may arrive meanwhile, so repeat until a full pass transfers none.
    let mut moved = 0;
    let mut pass = 1;
    loop {
        let (page, was_loading) =
            hand_off(proxy, &EvacuateQuery { to: to.to_owned(), after, limit: None }).await?;
        let (losses, refused): (Vec<_>, Vec<_>) =
            page.refused.iter().partition(|it| it.id.is_empty());
        for rejection in &refused {
            *rejected.entry(escaped(&rejection.why)).or_default() += 1;
        }
        moved += page.moved;
        progress.add(page.moved, "transferred", Some(page.pending));
        // Stop if the target rejects a whole page, for example because its disk is full.
        let all_rejected = page.moved == 0 && !refused.is_empty();
        let has_failed = !rejected.is_empty() || !losses.is_empty();
        after = page.next;
        // A proxy that is shutting down transfers later messages itself before it exits.
        let rest_follows = page.stopping && after.is_none() && !was_loading;
        // A series can advance between its listing and its transfer.
        let is_done = moved == 0 && page.pending == 0 && !was_loading;
        let is_last_pass = is_done || has_failed || pass == MAX_PASSES;
        if all_rejected || rest_follows || after.is_none() && is_last_pass {
            note!(
                "transferred {} to {to}, {} remaining at this proxy",
                plural(progress.done, "message"),
                page.pending
            );
            for (why, messages) in rejected.iter().take(MAX_ERRORS_SHOWN) {
                note!("{messages} not transferred: {why}");
            }
            losses.iter().for_each(|loss| note!("not transferred: {}", escaped(&loss.why)));
            page.warning.iter().for_each(|warning| note!("warning: {}", escaped(warning)));
            if rest_follows {
                note!("the proxy is shutting down and will transfer new messages before it exits");
            } else if was_loading {
                note!("a takeover is still loading messages; run `journal`, and evacuate again");
            } else if !has_failed && page.pending > 0 {
                note!(
                    "the remaining messages are new or are being delivered; move the clients to \
                     another proxy, and evacuate again"
                );
            }
            let is_done = !has_failed && ((page.pending == 0 && !was_loading) || rest_follows);
            return Ok(if is_done { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        if after.is_none() {
            if was_loading {
                await_load(proxy).await?;
            }
            moved = 0;
            pass += 1;
        }
    }
}
