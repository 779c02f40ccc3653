//! `send --from`: validates a whole backup or export file, then sends each message once.
//!
//! The file is read twice, so that only one line is in memory at a time. It is renamed to
//! `FILE.sent` before the first send, and the lines that were not sent go to `FILE.rest`.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};

use super::SendOutcome;
use crate::cli::commands::export_trailer::{ExportTrailer, TrailerChecker};
use crate::clock::EpochMs;
use crate::domain::stamp::Stamp;
use crate::intercept::recurrence::Recurrence;
use crate::timers::export_format::{ExportEntry, ExportRecord};
use crate::util::line_reader::LineReader;
use crate::util::shell::ShellCommand;

const SENT_EXTENSION: &str = "sent";

/// The highest stamp of each name. An export during a replace has the older message too.
#[derive(Debug, Default)]
struct HighestStamps(HashMap<u128, Stamp>);

impl HighestStamps {
    /// Expired messages are sent without their names.
    fn name_of(record: &ExportRecord, now_ms: EpochMs) -> Option<(u128, Stamp)> {
        if record.has_expired(now_ms) {
            return None;
        }
        record.name_and_stamp()
    }

    fn add(&mut self, record: &ExportRecord, now_ms: EpochMs) {
        if let Some((name, stamp)) = Self::name_of(record, now_ms) {
            let highest = self.0.entry(name).or_default();
            *highest = stamp.max(*highest);
        }
    }

    fn has_replaced(&self, record: &ExportRecord, now_ms: EpochMs) -> bool {
        Self::name_of(record, now_ms).is_some_and(|(name, stamp)| self.0.get(&name) > Some(&stamp))
    }
}

#[derive(Default)]
struct SendProgress {
    sent: usize,
    skipped: usize,
    unsent: usize,
    /// How many of the sent lines got code 10, 11 or 12.
    unconfirmed: usize,
    /// The number of the last line that was sent.
    last_sent: usize,
    /// A message was delivered early, and the following ones would be too.
    stopped: bool,
}

/// Calls `send` with each record and its line number. Returns whether all were sent as intended.
#[expect(clippy::disallowed_methods, reason = "renames a user's file, not a store file")]
pub(super) async fn send_all(
    path: &Path,
    now_ms: EpochMs,
    mut send: impl AsyncFnMut(ExportRecord, usize) -> SendOutcome,
) -> anyhow::Result<bool> {
    let name = path.display();
    let (done, rest) =
        (path.with_added_extension(SENT_EXTENSION), path.with_added_extension("rest"));
    if path.extension().is_some_and(|extension| extension == SENT_EXTENSION) {
        bail!("{name} was already sent; rename it to send all its messages again");
    }
    let metadata = fs::metadata(path).with_context(|| match done.exists() {
        true => format!("{name} was already sent and renamed to {}", done.display()),
        false => name.to_string(),
    })?;
    ensure!(metadata.is_file(), "{name} is not a regular file: save the messages to one first");
    ensure!(!rest.exists(), "{} is left from an earlier run: move it away first", rest.display());
    let mut file = File::open(path).with_context(|| name.to_string())?;
    let newest = validate(&file, now_ms).with_context(|| format!("nothing was sent: {name}"))?;
    file.rewind().with_context(|| name.to_string())?;

    fs::rename(path, &done).with_context(|| format!("nothing was sent: cannot rename {name}"))?;
    note!("renamed {name} to {} to prevent sending it twice", done.display());
    let mut progress = SendProgress::default();
    let send = async |record: ExportRecord, number| {
        if newest.has_replaced(&record, now_ms) {
            say!("not stored: line {number} is replaced by a later message of its name");
            return SendOutcome::Skipped;
        } else if is_finished_series(&record, now_ms) {
            say!("not stored: line {number} is a series with no occurrence left");
            return SendOutcome::Skipped;
        }
        send(record, number).await
    };
    let result = send_lines(file, &rest, now_ms, send, &mut progress).await;
    let SendProgress { sent, skipped, unsent, unconfirmed, last_sent, stopped } = progress;
    if sent == 0 && (unsent > 0 || result.is_err()) {
        fs::rename(&done, path).with_context(|| done.display().to_string())?;
        if rest.exists() {
            fs::remove_file(&rest).with_context(|| rest.display().to_string())?;
        }
        note!("0 sent, {unsent} not sent; renamed the file back to {name}");
        return result.map(|()| false);
    }
    result.with_context(|| format!("{sent} sent, none after line {last_sent}"))?;
    if metadata.len() == 0 {
        note!("warning: {name} is empty; the export that wrote it may have failed");
    }
    let counts = match skipped {
        0 => format!("{sent} sent"),
        _ => format!("{sent} sent, {skipped} skipped"),
    };
    match unsent {
        0 => say!("{counts}"),
        _ => {
            let retry = ShellCommand::new("send").flag("--from", &rest.to_string_lossy());
            note!("{counts}, {unsent} not sent; retry with {retry}");
        }
    }
    if unconfirmed > 0 {
        note!(
            "{unconfirmed} are stored but unconfirmed; run `status`, and check any names with `find --name`"
        );
    }
    Ok(unsent == 0 && unconfirmed == 0 && !stopped)
}

/// A proxy would reject it, however often it is sent.
fn is_finished_series(record: &ExportRecord, now_ms: EpochMs) -> bool {
    let rule = Recurrence::of_registration(&record.send.header);
    rule.is_ok_and(|it| it.until_ms.is_some() && it.next_after(now_ms).is_none())
}

fn parse(number: usize, line: &[u8], now_ms: EpochMs) -> anyhow::Result<ExportEntry> {
    ExportEntry::parse(line, now_ms).map_err(|err| anyhow!("line {number}: {err}"))
}

fn trailer(messages: usize) -> String {
    format!(r#"{{"messages":{messages},"complete":true}}"#)
}

/// Checks every line, and that no export in the file is truncated.
fn validate(file: impl Read, now_ms: EpochMs) -> anyhow::Result<HighestStamps> {
    let mut newest = HighestStamps::default();
    let mut lines = LineReader::new(file)?;
    let mut checker = TrailerChecker::default();
    while let Some((number, line)) = lines.next_line()? {
        let entry = parse(number, line, now_ms)?;
        match entry {
            ExportEntry::Backup(ref record) | ExportEntry::Export(ref record) => {
                newest.add(record, now_ms);
                checker.add_message(|| matches!(entry, ExportEntry::Backup(_)));
            }
            ExportEntry::Trailer { messages, complete } => {
                let line = trailer(checker.messages());
                let remedy = format!("to send it anyway, change that line to {line}");
                let checked = checker.add_trailer(number, ExportTrailer { messages, complete });
                checked.map_err(|defect| anyhow!("the file is incomplete: {defect}; {remedy}"))?;
            }
        }
    }
    ensure!(
        !checker.needs_trailer(),
        "the export lacks its last line and may be truncated; to send it anyway, append {}",
        trailer(checker.messages())
    );
    Ok(newest)
}

async fn send_lines(
    file: File,
    rest: &Path,
    now_ms: EpochMs,
    mut send: impl AsyncFnMut(ExportRecord, usize) -> SendOutcome,
    progress: &mut SendProgress,
) -> anyhow::Result<()> {
    let keep = |line: &[u8]| {
        let file = File::options().create(true).append(true).open(rest);
        let written = file.and_then(|mut file| file.write_all(&[line, b"\n"].concat()));
        written.with_context(|| rest.display().to_string())
    };
    let mut lines = LineReader::new(file)?;
    let mut needs_trailer = false;
    while let Some((number, line)) = lines.next_line()? {
        let (record, is_export) = match parse(number, line, now_ms)? {
            ExportEntry::Export(record) => (record, true),
            ExportEntry::Backup(record) => (record, false),
            ExportEntry::Trailer { .. } => continue,
        };
        let outcome =
            if progress.stopped { SendOutcome::Failed } else { send(record, number).await };
        progress.stopped |= outcome == SendOutcome::Early;
        progress.unconfirmed += usize::from(outcome == SendOutcome::Unconfirmed);
        if outcome == SendOutcome::Failed {
            progress.unsent += 1;
            needs_trailer |= is_export;
            keep(line)?;
        } else if outcome == SendOutcome::Skipped {
            progress.skipped += 1;
        } else {
            progress.sent += 1;
            progress.last_sent = number;
        }
    }
    if needs_trailer {
        keep(trailer(progress.unsent).as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: EpochMs = 1_800_000_000_000;
    const EXPORT: &str = include_str!("../../../../tests/suite/compat/89519ed/no-acl.export.jsonl");

    #[tokio::test]
    async fn an_unconfirmed_line_fails_the_command_but_is_not_offered_again() {
        let dir = tempfile::tempdir().unwrap();
        let [file, rest] = ["a", "a.rest"].map(|name| dir.path().join(name));
        fs::write(&file, EXPORT).unwrap();
        assert!(!send_all(&file, NOW, async |_, _| SendOutcome::Unconfirmed).await.unwrap());
        assert!(!file.exists() && !rest.exists());
    }

    #[tokio::test]
    async fn unsent_lines_are_kept_in_a_file_that_can_be_sent() {
        let dir = tempfile::tempdir().unwrap();
        let [file, rest, last] = ["a", "a.rest", "a.rest.rest"].map(|name| dir.path().join(name));
        fs::write(&file, EXPORT).unwrap();
        assert!(!send_all(&file, NOW, async |_, _| SendOutcome::Failed).await.unwrap());
        assert!(file.exists() && !rest.exists());

        let send =
            async |_, number| if number <= 2 { SendOutcome::Failed } else { SendOutcome::Sent };
        assert!(!send_all(&file, NOW, send).await.unwrap());
        let err = send_all(&file, NOW, send).await.unwrap_err().to_string();
        assert!(err.contains("was already sent and renamed"), "{err}");
        fs::write(&file, EXPORT).unwrap();
        let err = send_all(&file, NOW, send).await.unwrap_err().to_string();
        assert!(err.contains("left from an earlier run"), "{err}");

        assert!(!send_all(&rest, NOW, async |_, _| SendOutcome::Early).await.unwrap());
        let expected = format!("{}\n{}\n", EXPORT.lines().nth(1).unwrap(), trailer(1));
        assert_eq!(
            fs::read_to_string(&last).unwrap(),
            expected,
            "must stop after an early delivery"
        );
        assert!(send_all(&last, NOW, async |_, _| SendOutcome::Sent).await.unwrap());
    }

    #[test]
    fn a_truncated_export_is_rejected_with_the_remedy() {
        let (first, others) = EXPORT.split_once('\n').unwrap();
        for (text, count) in [(first, 1), (others, 14), (&format!("{first}\n{EXPORT}"), 16)] {
            let err = validate(text.as_bytes(), NOW).unwrap_err().to_string();
            assert!(err.ends_with(&trailer(count)), "{err}");
        }
        validate(EXPORT.repeat(2).as_bytes(), NOW).unwrap();
    }
}
