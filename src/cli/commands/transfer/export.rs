//! `export`: writes pending messages to stdout, and continues after an interruption.

use std::fs::File;
use std::io::{IsTerminal, Write, stdout};
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Args;
use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::TransferProgress;
use super::export_pages::{Coverage, ExportPages, ExportPosition};
use super::exported_set::ExportedSet;
use crate::api::client::Request;
use crate::api::path;
use crate::api::problem::Problem;
use crate::api::selection::SelectionQuery;
use crate::api::status::{Condition, ConditionCode, Status};
use crate::app::Signals;
use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::export_trailer::ExportTrailer;
use crate::cli::selection_flags::SelectionArgs;
use crate::clock::{Clock, SystemClock};
use crate::config::times::{parse_time, stamp};
use crate::util::base64_json;
use crate::util::permissions::close_to_others;
use crate::util::text::plural;

const WRITE_FAILED: &str = "cannot write to stdout";
/// The restart of a proxy moves each of its queues twice.
const MAX_RESTARTS: usize = 10;
const RESTART_PAUSE: Duration = Duration::from_secs(1);

// No doc comment: clap would use it as the description of the command.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Export only this proxy's messages, not those of its peers.
    #[arg(long)]
    local: bool,
    /// Continue an interrupted export, with the token that it has printed. Append the output to the
    /// same file with >>.
    #[arg(long, value_name = "TOKEN", conflicts_with_all = ["SelectionArgs", "local"])]
    resume: Option<String>,
}

/// Where an interrupted export continues.
#[derive(Debug, Serialize, Deserialize)]
struct ResumeToken {
    position: ExportPosition,
    messages: usize,
    file_bytes: u64,
}

impl ResumeToken {
    fn encode(&self) -> String {
        base64_json::encode(self)
    }

    /// `file_bytes` is the size of the output. The count in the last line covers all of it.
    fn decode(text: &str, file_bytes: Option<u64>) -> anyhow::Result<Self> {
        let Some(token) = base64_json::decode::<Self>(text.trim()) else {
            bail!("--resume needs the whole token that the interrupted export has printed");
        };
        ensure!(
            file_bytes == Some(token.file_bytes),
            "--resume must append with >> to the file that the interrupted export has left, which \
             had {} bytes; if that file has changed, export again without --resume",
            token.file_bytes
        );
        Ok(token)
    }
}

pub(super) async fn run(proxy: &AdminOptions, args: ExportArgs) -> anyhow::Result<ExitCode> {
    let mut out = open_output()?;
    let (position, mut messages) = match &args.resume {
        Some(text) => {
            let token = ResumeToken::decode(text, file_bytes(&out))?;
            (token.position, token.messages)
        }
        None => {
            let coverage = if args.local { Coverage::Local } else { Coverage::Group };
            (ExportPosition::start(coverage, with_fixed_send_times(args.selection.into())?), 0)
        }
    };
    let (mut pages, mut progress) =
        (ExportPages::new(proxy, position, None), TransferProgress::new());
    // A signal also ends the reader of a pipe, so only a file can be continued.
    let mut signals = file_bytes(&out).map(|_| Signals::listen()).transpose()?;
    let (mut exported, mut restarts) = (ExportedSet::default(), 0);
    // A resumed export does not know what its file has.
    let may_restart = !args.local && args.resume.is_none();
    let result = loop {
        let lines = match next_page(&mut pages, signals.as_mut()).await {
            Ok(Some(lines)) if may_restart => exported.add(&lines)?.into(),
            Ok(Some(lines)) => lines,
            Ok(None) => break Ok(()),
            Err(err) if !pages.position.has_begun() && restarts == 0 => return Err(err),
            Err(err) if may_restart && restarts < MAX_RESTARTS && is_group_changing(&err) => {
                note!("the group has changed; reading it again, without repeating a message");
                pages.position.rewind();
                restarts += 1;
                sleep(RESTART_PAUSE).await;
                continue;
            }
            Err(err) => break Err(err),
        };
        out.write_all(&lines).context(WRITE_FAILED)?;
        let count = memchr::memchr_iter(b'\n', &lines).count();
        messages += count;
        progress.add(count, "exported", None);
    };
    let count = plural(messages, "message");
    if let Err(err) = &result
        && is_temporary(err)
        && restarts == 0
        && let Some(file_bytes) = file_bytes(&out)
    {
        let token = ResumeToken { position: pages.position, messages, file_bytes }.encode();
        bail!(
            "exported only {count}: {err:#}. To continue, append to the same file: export \
             --resume {token} >> FILE"
        );
    }
    let trailer = serde_json::to_string(&ExportTrailer { messages, complete: result.is_ok() })?;
    out.write_all(format!("{trailer}\n").as_bytes()).context(WRITE_FAILED)?;
    result.with_context(|| format!("exported only {count}"))?;
    note!("exported {count}");
    if let Some(warning) = pages.warning.filter(|_| messages == 0) {
        note!("warning: {warning}");
    }
    if let Some(peers) = pages.excluded {
        note!("the export has only this proxy's messages, not those of its peers: {peers}");
    }
    note_series_pauses(proxy, pages.position.topic()).await;
    Ok(ExitCode::SUCCESS)
}

/// Stdout without a buffer, so that its size always matches the pages that are written.
fn open_output() -> anyhow::Result<File> {
    if stdout().is_terminal() {
        bail!("export writes to stdout; redirect it to a file, as in export > timers.jsonl");
    }
    let file = File::from(stdout().as_fd().try_clone_to_owned().context(WRITE_FAILED)?);
    // The shell has created the file. Some file systems have no modes, and the export is still due.
    if let Err(err) = close_to_others(&file) {
        note!("note: other users can read the output, whose mode cannot be changed: {err}");
    }
    Ok(file)
}

/// `None` unless the output is a regular file.
fn file_bytes(out: &File) -> Option<u64> {
    out.metadata().ok().filter(std::fs::Metadata::is_file).map(|it| it.len())
}

/// Every page must have the same send times.
fn with_fixed_send_times(mut selection: SelectionQuery) -> anyhow::Result<SelectionQuery> {
    let now_ms = SystemClock::new().wall_ms();
    for time in [&mut selection.sent_from, &mut selection.sent_to].into_iter().flatten() {
        *time = stamp(parse_time(time, now_ms)?);
    }
    Ok(selection)
}

/// A signal abandons the request, which can be repeated.
async fn next_page(
    pages: &mut ExportPages<'_>,
    signals: Option<&mut Signals>,
) -> anyhow::Result<Option<Bytes>> {
    let Some(signals) = signals else { return pages.next().await };
    tokio::select! {
        biased;
        page = pages.next() => page,
        _ = signals.stop_requested() => Err(anyhow!("interrupted")),
    }
}

/// Whether messages have changed owners, or a peer has stopped responding.
fn is_group_changing(err: &anyhow::Error) -> bool {
    let statuses = [StatusCode::GONE, StatusCode::SERVICE_UNAVAILABLE];
    err.downcast_ref::<Problem>().is_some_and(|it| statuses.contains(&it.status()))
}

/// Whether the same page may succeed later: after a signal, no response, a wrong token or status 503.
fn is_temporary(err: &anyhow::Error) -> bool {
    let statuses =
        [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::SERVICE_UNAVAILABLE];
    err.downcast_ref::<Problem>().is_none_or(|it| statuses.contains(&it.status()))
}

fn is_series_pause_in(condition: &Condition, topic: Option<&str>) -> bool {
    condition.code == ConditionCode::SeriesPaused
        && (topic.is_none() || condition.params.topic.as_deref() == topic)
}

async fn note_series_pauses(proxy: &AdminOptions, topic: Option<&str>) {
    let status = proxy.send(Request::get(path::STATUS)).await;
    if let Ok(status) = status.and_then(|it| Ok(it.json::<Status>()?))
        && status.conditions.iter().any(|it| is_series_pause_in(it, topic))
    {
        note!(
            "the export lacks the pauses of series, which `status` lists; set them before an import"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::ConditionParams;

    #[test]
    fn only_the_series_pauses_of_the_exported_topics_count() {
        let params = ConditionParams { topic: Some("Jobs".into()), ..ConditionParams::default() };
        let paused = ConditionCode::SeriesPaused.about(params);
        let counts = [None, Some("Jobs"), Some("Orders")].map(|it| is_series_pause_in(&paused, it));
        assert_eq!(counts, [true, true, false]);
    }

    #[test]
    fn a_token_continues_only_the_file_that_it_was_printed_for() {
        let selection = SelectionQuery::of_range(Some("Orders".into()), None, None);
        let position = ExportPosition::start(Coverage::Group, selection);
        let text = ResumeToken { position, messages: 7, file_bytes: 900 }.encode();
        assert_eq!(ResumeToken::decode(&text, Some(900)).unwrap().encode(), text);
        let error = |text: &str, bytes| ResumeToken::decode(text, bytes).unwrap_err().to_string();
        for bytes in [None, Some(0), Some(901)] {
            assert!(error(&text, bytes).contains("must append with >>"), "{bytes:?}");
        }
        assert!(error(&text[..text.len() - 4], Some(900)).contains("the whole token"));
    }
}
