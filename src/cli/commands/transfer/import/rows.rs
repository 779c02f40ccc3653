//! Imports the rows of a dump, one page at a time.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use hyper::{Method, StatusCode};

use super::pages::{self, LineResult, MAX_PAGE_BYTES, status_of};
use super::report::Report;
use super::summary::DumpSummary;
use crate::acl::ProxyAccount;
use crate::api::client::Request;
use crate::api::path;
use crate::api::rows::{DUMP_TOO_OLD, RowsQuery};
use crate::api::transfer::ImportedLine;
use crate::app::Signals;
use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::transfer::TransferProgress;
use crate::cli::commands::transfer::dump::{Dump, DumpRow};
use crate::clock::EpochMs;
use crate::timers::export_format::Row;
use crate::util::text::plural;

const MAX_PAGE_ROWS: usize = 2_000;
/// With the rest of its page, a row must fit in one request.
const MAX_ROW_BYTES: usize = 64 << 20;
/// The next page is ready when the proxy has finished one.
const MAX_IN_FLIGHT_PAGES: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overdue {
    Deliver,
    Skip,
}

pub(super) struct RowOptions {
    pub(super) query: RowsQuery,
    pub(super) overdue: Option<Overdue>,
    pub(super) account: Option<Arc<ProxyAccount>>,
    /// The start of the command. A row that becomes due later is not overdue.
    pub(super) now_ms: EpochMs,
}

struct PageRow {
    line: usize,
    name: Option<String>,
    /// Set if the row is not sent.
    result: Option<ImportedLine>,
}

/// The results of the rows that were sent, and a warning.
type PageResults = anyhow::Result<(Vec<ImportedLine>, Option<String>)>;

pub(super) async fn import(
    proxy: &AdminOptions,
    dump: &Dump,
    name: &str,
    options: &RowOptions,
) -> anyhow::Result<ExitCode> {
    let is_dry_run = options.query.dry_run == Some(true);
    let summary = DumpSummary::of(dump.rows(), options.now_ms).with_context(|| name.to_owned())?;
    if is_dry_run {
        say!("format: {}", dump.describe_format());
        summary.print();
    }
    ensure!(!summary.is_too_old || options.query.again == Some(true), DUMP_TOO_OLD);
    if summary.overdue > 0 && options.overdue.is_none() {
        let choice = format!(
            "{} overdue: add --overdue deliver to deliver them at once, or --overdue skip",
            plural(summary.overdue, "row")
        );
        ensure!(is_dry_run, "nothing was imported; {choice}");
        note!("note: {choice}");
    }
    if summary.unnamed > 0 {
        let rows = plural(summary.unnamed, "row");
        note!("note: {rows} without a name; a cancel since the dump may not stop such a row");
    }
    let mut report = Report::new(summary.total, is_dry_run);
    let pager = Pager { rows: dump.rows(), summary: &summary, options };
    let result = send_all(proxy, pager, &mut report).await;
    report.print();
    result?;
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// After a failure or a signal, it starts no more pages, and waits for those that are running.
async fn send_all(
    proxy: &AdminOptions,
    mut pager: Pager<'_>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let request = Request::new(Method::POST, path::IMPORT_ROWS).query(&pager.options.query);
    let (mut signals, mut progress) = (Signals::listen()?, TransferProgress::new());
    let mut running = FuturesOrdered::new();
    let (mut failure, mut is_interrupted) = (None, false);
    loop {
        while failure.is_none()
            && !is_interrupted
            && running.len() < MAX_IN_FLIGHT_PAGES
            && let Some((rows, body)) = pager.next_page()?
        {
            running.push_back(send_page(proxy, &request, rows, body));
        }
        tokio::select! {
            page = running.next() => {
                let Some((rows, results)) = page else { break };
                let count = rows.len();
                failure = failure.or(record(rows, results, report).err());
                progress.add(count, "processed", Some(report.remaining() as u64));
            }
            _ = signals.stop_requested() => {
                ensure!(!is_interrupted, "interrupted again; the proxy may still import the running pages");
                note!("interrupted; waiting for the running pages");
                is_interrupted = true;
            }
        }
    }
    failure.map_or(Ok(()), Err)
}

async fn send_page(
    proxy: &AdminOptions,
    request: &Request,
    rows: Vec<PageRow>,
    body: Vec<u8>,
) -> (Vec<PageRow>, PageResults) {
    if body.is_empty() {
        return (rows, Ok((Vec::new(), None)));
    }
    (rows, pages::send(proxy, request, body.into()).await)
}

/// Fails if the next page would probably fail too.
fn record(rows: Vec<PageRow>, results: PageResults, report: &mut Report) -> anyhow::Result<()> {
    let (results, outcome) = match results {
        Ok((results, warning)) => {
            warning.iter().for_each(|warning| report.warn(warning));
            let is_stuck = !results.is_empty() && results.iter().all(LineResult::is_undecided);
            (results, if is_stuck { Err(anyhow!("a whole page stayed undecided")) } else { Ok(()) })
        }
        Err(err) => match status_of(&err) {
            Some(StatusCode::NOT_FOUND) => {
                return Err(anyhow!("this proxy is too old to import rows; upgrade it"));
            }
            // The request has had no effect.
            Some(status) if status.is_client_error() => return Err(err),
            _ => (Vec::new(), Err(err)),
        },
    };
    let mut results = results.iter();
    for PageRow { line, name, result } in rows {
        match result.as_ref().or_else(|| results.next()) {
            Some(result) => report.add(line, name.as_deref(), result),
            None => report.add_without_response(),
        }
    }
    outcome
}

/// The second pass over a dump.
struct Pager<'a> {
    rows: Box<dyn Iterator<Item = anyhow::Result<DumpRow>> + 'a>,
    summary: &'a DumpSummary,
    options: &'a RowOptions,
}

impl Pager<'_> {
    /// The rows of the next page, and the lines of those that are sent. `None` at the end.
    fn next_page(&mut self) -> anyhow::Result<Option<(Vec<PageRow>, Vec<u8>)>> {
        let (mut rows, mut body) = (Vec::new(), Vec::new());
        while rows.len() < MAX_PAGE_ROWS
            && body.len() < MAX_PAGE_BYTES
            && let Some(DumpRow { line, row }) = self.rows.next().transpose()?
        {
            let name = row.as_ref().ok().and_then(Row::name).map(str::to_owned);
            let encoded =
                row.map_err(ImportedLine::rejected).and_then(|row| self.encode(line, row));
            let result = encoded.map(|text| body.extend(text)).err();
            rows.push(PageRow { line, name, result });
        }
        Ok(if rows.is_empty() { None } else { Some((rows, body)) })
    }

    /// The line for the proxy, or the result of a row that is not sent.
    fn encode(&self, line: usize, mut row: Row) -> Result<Vec<u8>, ImportedLine> {
        let RowOptions { overdue, account, now_ms, .. } = self.options;
        if let Some(other) = self.summary.replacing_line(line, &row) {
            return Err(ImportedLine::skipped(format!("line {other} has the same name")));
        }
        if *overdue == Some(Overdue::Skip) && row.due_ms <= *now_ms {
            return Err(ImportedLine::skipped("it is overdue"));
        }
        if let Some(account) = account {
            row.sign(account, *now_ms).map_err(ImportedLine::rejected)?;
        }
        let mut text = serde_json::to_vec(&row).map_err(ImportedLine::rejected)?;
        if text.len() > MAX_ROW_BYTES {
            let limit = MAX_ROW_BYTES >> 20;
            return Err(ImportedLine::rejected(format!("it is larger than {limit} MiB")));
        }
        text.push(b'\n');
        Ok(text)
    }
}
