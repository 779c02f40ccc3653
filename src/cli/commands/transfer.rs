//! `export`, `import`, `evacuate` and `migrate`: transfer held messages, one page at a time.

pub(crate) mod dump;
mod export_pages;
mod flags;
mod migrate;
mod takeover;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Read, Write, stdin, stdout};
use std::os::fd::AsFd;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::{StreamExt, stream};
use hyper::{Method, StatusCode};
use tokio::time::sleep;

use self::export_pages::ExportPages;
pub(crate) use self::flags::TransferCommand;
use self::takeover::{await_load, is_loading};
use crate::api::client::Request;
use crate::api::path;
use crate::api::selection::SelectionQuery;
use crate::api::status::{ConditionCode, Status};
use crate::api::transfer::{EvacuateQuery, Evacuated, ImportOutcome, ImportQuery, ImportResult};
use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::export_trailer::{ExportTrailer, TrailerChecker};
use crate::cli::text::{Text, escaped};
use crate::clock::{Clock, SystemClock};
use crate::config::times::{parse_time, stamp};
use crate::timers::export_format::ExportEntry;
use crate::util::line_reader::LineReader;
use crate::util::permissions::close_to_others;
use crate::util::text::plural;

/// How long to wait for a handoff in doubt to be resolved.
const DOUBT_TIMEOUT: Duration = Duration::from_mins(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The limits of an import page. A larger line gets its own page.
const MAX_PAGE_LINES: usize = 5_000;
const MAX_PAGE_BYTES: usize = 15 << 20;
/// Lets the proxy parse one page while it writes another.
const MAX_IN_FLIGHT_PAGES: usize = 3;
/// Only shorter lines are parsed as a possible trailer.
const MAX_TRAILER_BYTES: usize = 100;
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
        TransferCommand::Export { selection } => export(proxy, selection.into()).await,
        TransferCommand::Import { file, again, ignore_peers } => {
            let [again, ignore_peers] = [again, ignore_peers].map(|it| it.then_some(true));
            let query = ImportQuery { again, ignore_peers };
            let Some(path) = file.filter(|path| path != "-") else {
                return import(proxy, stdin(), "stdin", &query).await;
            };
            let file = File::open(&path).with_context(|| path.display().to_string())?;
            import(proxy, file, &path.display().to_string(), &query).await
        }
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

async fn export(proxy: &AdminOptions, mut selection: SelectionQuery) -> anyhow::Result<ExitCode> {
    if stdout().is_terminal() {
        bail!("export writes to stdout; redirect it to a file, as in export > timers.jsonl");
    }
    // The shell has created the file. Some file systems have no modes, and the export is still due.
    let output = stdout().as_fd().try_clone_to_owned().map(File::from);
    if let Err(err) = output.and_then(|file| close_to_others(&file)) {
        note!("note: other users can read the output, whose mode cannot be changed: {err}");
    }
    let (mut out, mut progress) = (BufWriter::new(stdout().lock()), TransferProgress::new());
    let now_ms = SystemClock::new().wall_ms();
    // Every page must have the same send times.
    for time in [&mut selection.sent_from, &mut selection.sent_to].into_iter().flatten() {
        *time = stamp(parse_time(time, now_ms)?);
    }
    let mut pages = ExportPages::new(proxy, selection, None);
    let result = loop {
        let lines = match pages.next().await {
            Ok(Some(lines)) => lines,
            Ok(None) => break Ok(pages.excluded),
            Err(err) if !pages.has_begun => return Err(err),
            Err(err) => break Err(err),
        };
        out.write_all(&lines).context("cannot write to stdout")?;
        progress.add(memchr::memchr_iter(b'\n', &lines).count(), "exported", None);
    };
    let trailer = ExportTrailer { messages: progress.done, complete: result.is_ok() };
    writeln!(out, "{}", serde_json::to_string(&trailer)?).context("cannot write to stdout")?;
    out.flush().context("cannot write to stdout")?;
    let excluded =
        result.with_context(|| format!("exported only {}", plural(progress.done, "message")))?;
    note!("exported {}", plural(progress.done, "message"));
    let status = proxy.send(Request::get(path::STATUS)).await;
    if let Ok(status) = status.and_then(|it| Ok(it.json::<Status>()?))
        && status.conditions.iter().any(|it| it.code == ConditionCode::SeriesPaused)
    {
        note!(
            "the export lacks the pauses of series, which `status` lists; set them before an import"
        );
    }
    if let Some(peers) = excluded {
        note!(
            "PARTIAL: the export has only this proxy's messages. Export each of its peers too: \
             {peers}"
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// The number of imported lines with each outcome.
#[derive(Debug, Default)]
struct ImportCounts {
    held: usize,
    known: usize,
    skipped: usize,
    rejected: usize,
}

async fn import(
    proxy: &AdminOptions,
    file: impl Read,
    name: &str,
    query: &ImportQuery,
) -> anyhow::Result<ExitCode> {
    let request = Request::new(Method::POST, path::IMPORT).query(query);
    let (mut counts, mut progress) = (ImportCounts::default(), TransferProgress::new());
    let mut pages = ImportPager::new(LineReader::new(file).with_context(|| name.to_owned())?);
    {
        let responses = stream::iter(std::iter::from_fn(|| pages.next().transpose()));
        let responses = responses.map(|page| async {
            let (numbers, lines) = page.with_context(|| name.to_owned())?;
            let response = proxy.send(request.clone().body(lines)).await?;
            anyhow::Ok((numbers, ImportResult::parse_all(response.bytes()?)))
        });
        let mut responses = pin!(responses.buffered(MAX_IN_FLIGHT_PAGES));
        while let Some(result) = responses.next().await {
            let (numbers, results) = result.with_context(|| {
                let done = counts.held + counts.known + counts.skipped;
                format!(
                    "the import stopped after {}; repeating it creates no duplicates",
                    plural(done, "message")
                )
            })?;
            counts.record(&numbers, results);
            progress.add(numbers.len(), "processed", None);
        }
    }
    let ImportCounts { held, known, skipped, rejected } = counts;
    note!("{held} imported, {known} already held, {rejected} rejected");
    if skipped > 0 {
        note!(
            "{skipped} skipped: already delivered or cancelled, or duplicated in the \
             file. To send some of them again, copy only their lines to a new file, append the \
             line {{\"messages\":COUNT,\"complete\":true}}, and pass that file to send --from"
        );
    }
    let defect = pages.defect();
    if let Some(defect) = &defect {
        note!("{name} is incomplete: {defect}. Imported messages remain held");
    }
    Ok(if rejected == 0 && defect.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Splits a file into import pages.
struct ImportPager<R: Read> {
    lines: LineReader<R>,
    checker: TrailerChecker,
    is_empty: bool,
    /// The first trailer that does not match its export.
    defect: Option<String>,
    /// The line that did not fit the previous page. It starts the next page.
    overflow: (Vec<usize>, Vec<u8>),
}

impl<R: Read> ImportPager<R> {
    fn new(lines: LineReader<R>) -> Self {
        let checker = TrailerChecker::default();
        Self { lines, checker, is_empty: true, defect: None, overflow: Default::default() }
    }

    /// Why the file is incomplete. Call it after the last page.
    fn defect(self) -> Option<String> {
        if self.defect.is_none() && (self.is_empty || self.checker.needs_trailer()) {
            return Some("the last line, with the message count, is missing".to_owned());
        }
        self.defect
    }

    /// Returns the line numbers and the bytes of the next page, or `None` at end of file.
    fn next(&mut self) -> io::Result<Option<(Vec<usize>, Vec<u8>)>> {
        let (mut numbers, mut page) = std::mem::take(&mut self.overflow);
        while numbers.len() < MAX_PAGE_LINES && page.len() < MAX_PAGE_BYTES {
            let Some((number, line)) = self.lines.next_line()? else { break };
            self.is_empty = false;
            if line.len() < MAX_TRAILER_BYTES
                && let Ok(trailer) = serde_json::from_slice::<ExportTrailer>(line)
            {
                let defect = self.checker.add_trailer(number, trailer).err();
                self.defect = self.defect.take().or(defect);
            } else {
                self.checker.add_message(|| {
                    let entry = ExportEntry::parse(line, SystemClock::new().wall_ms());
                    matches!(entry, Ok(ExportEntry::Backup(_)))
                });
                if !page.is_empty() && page.len() + line.len() >= MAX_PAGE_BYTES {
                    self.overflow = (vec![number], [line, b"\n"].concat());
                    break;
                }
                numbers.push(number);
                page.extend_from_slice(line);
                page.push(b'\n');
            }
        }

        if numbers.is_empty() {
            return Ok(None);
        }
        Ok(Some((numbers, page)))
    }
}

impl ImportCounts {
    fn record(&mut self, numbers: &[usize], results: Vec<ImportResult>) {
        for (number, ImportResult { id, outcome, .. }) in numbers.iter().zip(results) {
            match outcome {
                ImportOutcome::Held(new) => {
                    self.held += 1;
                    say!("{} {new}", escaped(&id));
                }
                ImportOutcome::Known(Some(new)) => {
                    self.known += 1;
                    say!("{} {new}", escaped(&id));
                }
                ImportOutcome::Known(None) => self.skipped += 1,
                ImportOutcome::Refused(cause) => self.reject(*number, &cause),
                ImportOutcome::Undecided => {
                    self.reject(*number, "the disk write is unconfirmed; retry the import")
                }
            }
        }
    }

    fn reject(&mut self, number: usize, cause: &str) {
        self.rejected += 1;
        if self.rejected <= MAX_ERRORS_SHOWN {
            note!("line {number}: {}", escaped(cause));
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    const EXPORT: &str = include_str!("../../../tests/suite/compat/89519ed/no-acl.export.jsonl");

    #[test]
    fn a_line_that_would_overfill_a_page_starts_the_next() {
        let lens = [9, MAX_PAGE_BYTES, 9, MAX_PAGE_BYTES - 11, 9];
        let text = lens.map(|len| "x".repeat(len)).join("\n");
        let mut pager = ImportPager::new(LineReader::new(text.as_bytes()).unwrap());
        let pages = std::iter::from_fn(|| pager.next().unwrap());
        let numbers: Vec<_> = pages.map(|(numbers, _)| numbers).collect();
        assert_eq!(numbers, [&[1][..], &[2], &[3, 4], &[5]]);
    }

    #[test]
    fn each_export_in_a_file_is_checked_against_its_own_trailer() {
        let defect = |text: String| {
            let mut pages = ImportPager::new(LineReader::new(text.as_bytes()).unwrap());
            while pages.next().unwrap().is_some() {}
            pages.defect().unwrap_or_default()
        };
        let (first, others) = EXPORT.split_once('\n').unwrap();
        assert_eq!(defect(EXPORT.repeat(2)), "");
        let mismatch =
            |line, read| format!("line {line} counts 15 messages, but the export has {read}");
        assert_eq!(defect(format!("{EXPORT}{others}")), mismatch(31, 14));
        assert_eq!(defect(format!("{first}\n{EXPORT}")), mismatch(17, 16));
        assert!(defect(format!("{EXPORT}{first}")).ends_with("is missing"));
        let marked = EXPORT.replace(r#""complete":true"#, r#""complete":false"#);
        assert_eq!(defect(marked), "line 16 marks the export as incomplete");
    }
}
