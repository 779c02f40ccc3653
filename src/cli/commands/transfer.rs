//! `export`, `import` and `evacuate`: transfer held messages, one page at a time.

pub(crate) mod flags;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Read, Write, stdin, stdout};
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::{StreamExt, stream};
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::api::client::Request;
use crate::api::transfer::{
    EvacuateQuery, Evacuated, ExportQuery, ImportOutcome, ImportQuery, ImportResult,
};
use crate::api::{header, path};
use crate::cli::commands::admin::{Proxy, escaped};
use crate::clock::{Clock, SystemClock};
use crate::config::times::stamp;
use crate::timers::export_format::Entry;
use crate::util::line_reader::LineReader;
use crate::util::text::plural;

/// How long to wait for a handoff in doubt to be resolved.
const DOUBT_TIMEOUT: Duration = Duration::from_mins(10);
const PAUSE: Duration = Duration::from_secs(2);
/// An import page is full when it reaches either limit.
const LINES: usize = 5_000;
const BYTES: usize = 15 << 20;
/// Lets the proxy parse one page while it writes another.
const AT_ONCE: usize = 3;
/// Only shorter lines are parsed as a possible trailer.
const SHORT: usize = 100;
const PROGRESS: Duration = Duration::from_secs(2);
const SHOWN: usize = 10;

#[derive(Debug, Clone)]
pub(crate) enum Move {
    /// Write the matching messages to stdout.
    Export(ExportQuery),
    /// Import a file, or stdin. `again` also accepts messages that this proxy transferred away.
    Import { file: Option<PathBuf>, again: bool },
    /// Transfer all messages to the proxy with the admin address `to` (`HOST:PORT`).
    Evacuate { to: String, ids: bool },
}

/// The last line of an export. A file without it is incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct End {
    messages: usize,
    complete: bool,
}

/// Prints progress periodically.
struct Progress {
    clock: SystemClock,
    told: Duration,
    done: usize,
}

impl Progress {
    fn new() -> Self {
        Self { clock: SystemClock::new(), told: Duration::ZERO, done: 0 }
    }

    fn add(&mut self, messages: usize, what: &str) {
        self.done += messages;
        let now = self.clock.monotonic();
        if now - self.told > PROGRESS {
            self.told = now;
            note!("{} {what}, {:.0} per second", self.done, self.rate());
        }
    }

    fn rate(&self) -> f64 {
        self.done as f64 / self.clock.monotonic().as_secs_f64()
    }

    /// Like [`Self::add`], but also prints the estimated completion time.
    fn add_of(&mut self, messages: usize, what: &str, left: u64) {
        let told = self.told;
        self.add(messages, what);
        if self.told > told && left > 0 {
            let seconds = left as f64 / self.rate().max(1.0);
            let done_ms = self.clock.wall_ms() + (seconds * 1e3) as i64;
            note!("{left} remaining, estimated completion at {}", stamp(done_ms));
        }
    }
}

/// Runs the command and prints a summary.
pub(crate) async fn run(proxy: &Proxy, wanted: &Move) -> anyhow::Result<ExitCode> {
    match wanted {
        Move::Export(what) => export(proxy, what).await,
        Move::Import { file: Some(path), again } => {
            let file = File::open(path).with_context(|| path.display().to_string())?;
            import(proxy, file, &path.display().to_string(), *again).await
        }
        Move::Import { file: None, again } => import(proxy, stdin(), "stdin", *again).await,
        Move::Evacuate { to, ids } => evacuate(proxy, to, *ids).await,
    }
}

/// Evacuates one page, and waits while its handoff is in doubt.
async fn hand_off(proxy: &Proxy, query: &EvacuateQuery) -> anyhow::Result<Evacuated> {
    let (clock, mut doubt) = (SystemClock::new(), None);
    loop {
        let response = proxy.send(Request::new(Method::POST, path::EVACUATE).query(query)).await;
        let problem = match response
            .context("the evacuation is incomplete; retry when the proxy is running again")?
            .json()
        {
            Ok(page) => return Ok(page),
            Err(problem) => problem,
        };
        // Release 89519ed reports the doubt only once, and relies on this loop.
        let is_open = problem.status() == StatusCode::GATEWAY_TIMEOUT
            || doubt.is_some() && problem.status().is_server_error();
        let detail = escaped(&problem.detail);
        if !is_open || clock.monotonic() > DOUBT_TIMEOUT {
            bail!("{detail}");
        } else if doubt.as_ref() != Some(&detail) {
            note!("waiting: {}", doubt.insert(detail));
        }
        sleep(PAUSE).await;
    }
}

async fn export(proxy: &Proxy, what: &ExportQuery) -> anyhow::Result<ExitCode> {
    if stdout().is_terminal() {
        bail!("export writes to stdout; redirect it to a file, as in export > timers.jsonl");
    }
    let (mut out, mut progress) = (BufWriter::new(stdout().lock()), Progress::new());
    let mut query = what.clone();
    let excluded = loop {
        let page = proxy.send(Request::get(path::EXPORT).query(&query)).await?;
        out.write_all(page.bytes()?).context("cannot write to stdout")?;
        progress.add(memchr::memchr_iter(b'\n', page.bytes()?).count(), "exported");
        query.after = page.header(header::NEXT);
        if query.after.is_none() {
            break page.header(header::EXCLUDES);
        }
    };
    let end = End { messages: progress.done, complete: true };
    writeln!(out, "{}", serde_json::to_string(&end)?).context("cannot write to stdout")?;
    out.flush().context("cannot write to stdout")?;
    note!("exported {}", plural(progress.done, "message"));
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
struct Taken {
    held: usize,
    known: usize,
    ended: usize,
    refused: usize,
}

async fn import(
    proxy: &Proxy,
    file: impl Read,
    name: &str,
    again: bool,
) -> anyhow::Result<ExitCode> {
    let request = Request::new(Method::POST, path::IMPORT)
        .query(&ImportQuery { again: again.then_some(true) });
    let (mut taken, mut progress) = (Taken::default(), Progress::new());
    let mut pages = Pages { lines: LineReader::new(file), read: 0, end: None, is_backup: false };
    {
        let asked = stream::iter(std::iter::from_fn(|| pages.next().transpose()));
        let asked = asked.map(|page| async {
            let (numbers, lines) = page.with_context(|| name.to_owned())?;
            let response = proxy.send(request.clone().body(lines)).await?;
            anyhow::Ok((numbers, ImportResult::parse_all(response.bytes()?)))
        });
        let mut asked = pin!(asked.buffered(AT_ONCE));
        while let Some(said) = asked.next().await {
            let (numbers, results) = said.with_context(|| {
                let done = taken.held + taken.known + taken.ended;
                format!("the import stopped after {} and is safe to retry", plural(done, "message"))
            })?;
            taken.note(&numbers, results);
            progress.add(numbers.len(), "processed");
        }
    }
    let Taken { held, known, ended, refused } = taken;
    note!("{held} imported, {known} already held, {refused} rejected");
    if ended > 0 {
        note!(
            "{ended} skipped: already delivered or cancelled by this proxy, or duplicated in the \
             file. To restore cancelled messages, use send --from"
        );
    }
    let Pages { read, end, is_backup, .. } = pages;
    let lacks = end.map(|end| end.messages.saturating_sub(read)).or(is_backup.then_some(0));
    let is_whole = lacks == Some(0);
    match lacks {
        Some(0) => {}
        Some(lacks) => note!(
            "{name} is incomplete: it has {} fewer than its last line states. Imported messages \
             remain held",
            plural(lacks, "message")
        ),
        None => note!(
            "{name} is incomplete: the last line, with the message count, is missing. Imported \
             messages remain held"
        ),
    }
    Ok(if refused == 0 && is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Splits a file into import pages.
struct Pages<R: Read> {
    lines: LineReader<R>,
    /// The number of messages read so far.
    read: usize,
    end: Option<End>,
    /// A cancel backup has no trailer.
    is_backup: bool,
}

impl<R: Read> Pages<R> {
    /// Returns the line numbers and the bytes of the next page, or `None` at end of file.
    fn next(&mut self) -> io::Result<Option<(Vec<usize>, Vec<u8>)>> {
        let (mut numbers, mut page) = (Vec::new(), Vec::new());
        while numbers.len() < LINES && page.len() < BYTES {
            let Some((number, line)) = self.lines.next_line()? else { break };
            if line.len() < SHORT
                && let Ok(end) = serde_json::from_slice(line)
            {
                self.end = Some(end);
            } else {
                if self.read == 0 && numbers.is_empty() {
                    self.is_backup = matches!(
                        Entry::parse(line, SystemClock::new().wall_ms()),
                        Ok(Entry::Backup(_))
                    );
                }
                numbers.push(number);
                page.extend_from_slice(line);
                page.push(b'\n');
            }
        }
        self.read += numbers.len();
        Ok((!numbers.is_empty()).then_some((numbers, page)))
    }
}

impl Taken {
    fn note(&mut self, numbers: &[usize], results: Vec<ImportResult>) {
        for (number, ImportResult { id, outcome }) in numbers.iter().zip(results) {
            match outcome {
                ImportOutcome::Held(new) => {
                    self.held += 1;
                    say!("{id} {new}");
                }
                ImportOutcome::Known(Some(new)) => {
                    self.known += 1;
                    say!("{id} {new}");
                }
                ImportOutcome::Known(None) => self.ended += 1,
                ImportOutcome::Refused(cause) => self.refuse(*number, &cause),
                ImportOutcome::Undecided => {
                    self.refuse(*number, "the disk write is unconfirmed; retry the import")
                }
            }
        }
    }

    fn refuse(&mut self, number: usize, cause: &str) {
        self.refused += 1;
        if self.refused <= SHOWN {
            note!("line {number}: {}", escaped(cause));
        }
    }
}

async fn evacuate(proxy: &Proxy, to: &str, ids: bool) -> anyhow::Result<ExitCode> {
    let (mut progress, mut refused) = (Progress::new(), BTreeMap::<String, usize>::new());
    let mut after = None;
    // New messages may arrive meanwhile, so repeat until a full pass transfers none.
    let mut moved = 0;
    loop {
        let given =
            hand_off(proxy, &EvacuateQuery { to: to.to_owned(), after, limit: None }).await?;
        for [old, new] in given.ids.iter().filter(|_| ids) {
            say!("{old} {new}");
        }
        if given.twice > 0 {
            bail!(
                "this proxy's disk failed, leaving {} in both proxies; to avoid duplicates, stop \
                 this proxy and never start it on this data directory again",
                plural(given.twice, "message")
            );
        }
        for refusal in &given.refused {
            *refused.entry(escaped(&refusal.why)).or_default() += 1;
        }
        moved += given.moved;
        progress.add_of(given.moved, "transferred", given.pending);
        // Stop if the target rejects a whole page, for example because its disk is full.
        let takes_none = given.moved == 0 && !given.refused.is_empty();
        after = given.next;
        // A proxy that is shutting down transfers later messages itself before it exits.
        let rest_follows = given.stopping && after.is_none();
        if takes_none || rest_follows || after.is_none() && (moved == 0 || !refused.is_empty()) {
            note!(
                "transferred {} to {to}, {} remaining at this proxy",
                plural(progress.done, "message"),
                given.pending
            );
            for (why, messages) in refused.iter().take(SHOWN) {
                note!("{messages} not transferred: {why}");
            }
            if rest_follows {
                note!("the proxy is shutting down and will transfer new messages before it exits");
            }
            let is_done = refused.is_empty() && (given.pending == 0 || rest_follows);
            return Ok(if is_done { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        if after.is_none() {
            moved = 0;
        }
    }
}
