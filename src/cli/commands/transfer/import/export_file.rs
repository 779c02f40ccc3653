//! Imports an export or a backup, one page at a time.

use std::io::{self, Read};
use std::pin::pin;
use std::process::ExitCode;

use anyhow::Context;
use futures_util::{StreamExt, stream};
use hyper::Method;

use super::pages::{self, MAX_PAGE_BYTES};
use super::report::UNCONFIRMED;
use crate::api::client::Request;
use crate::api::path;
use crate::api::transfer::{ImportOutcome, ImportQuery, ImportResult};
use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::export_trailer::{ExportTrailer, TrailerChecker};
use crate::cli::commands::transfer::{MAX_ERRORS_SHOWN, TransferProgress};
use crate::cli::text::escaped;
use crate::clock::{Clock, SystemClock};
use crate::timers::export_format::ExportEntry;
use crate::util::line_reader::LineReader;
use crate::util::text::plural;

const MAX_PAGE_LINES: usize = 5_000;
/// Lets the proxy parse one page while it writes another.
const MAX_IN_FLIGHT_PAGES: usize = 3;
/// Only shorter lines are parsed as a possible trailer.
const MAX_TRAILER_BYTES: usize = 100;

/// The number of imported lines with each outcome.
#[derive(Debug, Default)]
struct ImportCounts {
    held: usize,
    known: usize,
    skipped: usize,
    rejected: usize,
}

pub(super) async fn import(
    proxy: &AdminOptions,
    file: impl Read,
    name: &str,
    query: &ImportQuery,
) -> anyhow::Result<ExitCode> {
    let request = Request::new(Method::POST, path::IMPORT).query(query);
    let (mut counts, mut progress) = (ImportCounts::default(), TransferProgress::new());
    let mut pager = ImportPager::new(LineReader::new(file).with_context(|| name.to_owned())?);
    {
        let responses = stream::iter(std::iter::from_fn(|| pager.next().transpose()));
        let responses = responses.map(|page| async {
            let (numbers, lines) = page.with_context(|| name.to_owned())?;
            let (results, _) = pages::send::<ImportResult>(proxy, &request, lines.into()).await?;
            anyhow::Ok((numbers, results))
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
    if skipped > 0 && query.restore_replaced.is_none() {
        note!(
            "to bring back those whose successors an operator has cancelled, add --restore-replaced"
        );
    }
    let defect = pager.defect();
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
        for (number, ImportResult { id, outcome, reason }) in numbers.iter().zip(results) {
            if let Some(remark) = reason.as_ref().filter(|_| outcome != ImportOutcome::Undecided) {
                note!("line {number}: {}", escaped(remark));
            }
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
                    let cause = reason.as_deref().unwrap_or(UNCONFIRMED);
                    self.reject(*number, &format!("{cause}; retry the import"));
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

#[cfg(test)]
mod tests {
    use super::*;

    const EXPORT: &str =
        include_str!("../../../../../tests/suite/compat/89519ed/no-acl.export.jsonl");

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
