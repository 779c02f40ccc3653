//! `send --from`: validates a whole backup or export file, then sends each message once.
//!
//! Only one line is in memory at a time. The file is renamed to `FILE.sent` before the first send.
//! The lines that a run has not sent go to `FILE.rest`, with which a repeated command continues.
//! That is an ordinary file of messages, so a proxy still finds its saved messages in it.

mod progress;

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};

use self::progress::{LineState, LineStates, ProgressFile};
use super::SendOutcome;
use crate::cli::commands::export_trailer::{ExportTrailer, TrailerChecker};
use crate::clock::EpochMs;
use crate::disk::{Disk, temporary};
use crate::domain::stamp::Stamp;
use crate::intercept::recurrence::Recurrence;
use crate::timers::export_format::{ExportEntry, ExportRecord};
use crate::util::line_reader::LineReader;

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

/// A line that is not a trailer.
struct MessageLine {
    number: usize,
    text: Vec<u8>,
    record: ExportRecord,
    is_export: bool,
}

/// The messages of a file, from its start. Stop after an error.
fn message_lines(
    mut file: &File,
    now_ms: EpochMs,
) -> anyhow::Result<impl Iterator<Item = anyhow::Result<MessageLine>>> {
    file.rewind()?;
    let mut lines = LineReader::new(file)?;
    let mut next = move || -> anyhow::Result<Option<MessageLine>> {
        while let Some((number, text)) = lines.next_line()? {
            let (record, is_export) = match parse(number, text, now_ms)? {
                ExportEntry::Export(record) => (record, true),
                ExportEntry::Backup(record) => (record, false),
                ExportEntry::Trailer { .. } => continue,
            };
            return Ok(Some(MessageLine { number, text: text.to_vec(), record, is_export }));
        }
        Ok(None)
    };
    Ok(std::iter::from_fn(move || next().transpose()))
}

/// The names under which the parts of a file exist.
struct Paths {
    given: PathBuf,
    sent: PathBuf,
    rest: PathBuf,
    progress: PathBuf,
}

impl Paths {
    fn of(given: &Path) -> Self {
        let [sent, rest, progress] =
            [SENT_EXTENSION, "rest", "progress"].map(|it| given.with_added_extension(it));
        Self { given: given.to_owned(), sent, rest, progress }
    }

    /// Those of the file itself, or else of what earlier runs have left of it.
    fn of_unsent(given: &Path, now_ms: EpochMs) -> anyhow::Result<Self> {
        let mut paths = Self::of(given);
        loop {
            paths.recover(now_ms)?;
            if paths.given.exists() {
                return Ok(paths);
            } else if !paths.sent.exists() {
                return Ok(Self::of(given));
            }
            paths = Self::of(&paths.rest);
        }
    }

    /// Writes the `FILE.rest` of a run that was killed.
    fn recover(&self, now_ms: EpochMs) -> anyhow::Result<()> {
        let Some(progress) = ProgressFile::open_abandoned(&self.progress)? else { return Ok(()) };
        let states = progress.read()?;
        // Before the rename, a `FILE.sent` is that of an older file.
        let was_renamed = self.sent.exists() && !(states.is_empty() && self.given.exists());
        if was_renamed {
            let name = self.sent.display();
            let file = File::open(&self.sent).with_context(|| name.to_string())?;
            let newest = validate(&file, now_ms).with_context(|| name.to_string())?;
            self.write_rest(&file, &states, &newest, now_ms)?;
            if let Some(number) = states.in_doubt() {
                note!(
                    "warning: a run ended while sending line {number} of {name}, which may arrive twice"
                );
            }
        }
        progress.remove()
    }

    /// Copies the messages that remain to be sent, and returns their number.
    fn write_rest(
        &self,
        file: &File,
        states: &LineStates,
        newest: &HighestStamps,
        now_ms: EpochMs,
    ) -> anyhow::Result<usize> {
        let (disk, draft) = (Disk::default(), temporary(&self.rest));
        let write = || {
            let rest = disk.create(&draft)?;
            let mut writer = BufWriter::new(&rest);
            let (mut count, mut needs_trailer) = (0, false);
            for line in message_lines(file, now_ms)? {
                let MessageLine { number, text, record, is_export } = line?;
                // The rest may lack the message that has replaced it.
                if !states.is_done(number) && !newest.has_replaced(&record, now_ms) {
                    count += 1;
                    needs_trailer |= is_export;
                    writer.write_all(&text)?;
                    writeln!(writer)?;
                }
            }
            if needs_trailer {
                writeln!(writer, "{}", trailer(count))?;
            }
            writer.flush()?;
            if count > 0 {
                disk.publish(&rest, &self.rest)?;
            }
            anyhow::Ok(count)
        };
        let count = write();
        // It is gone if it was published.
        drop(fs::remove_file(&draft));
        count.with_context(|| format!("cannot write {}", self.rest.display()))
    }
}

#[derive(Default)]
struct Tally {
    sent: usize,
    skipped: usize,
    failed: usize,
    /// How many of the sent lines got code 10, 11 or 12.
    unconfirmed: usize,
    stop: Option<Stop>,
}

impl Tally {
    fn add(&mut self, outcome: SendOutcome) {
        match outcome {
            SendOutcome::Failed => self.failed += 1,
            SendOutcome::Skipped => self.skipped += 1,
            SendOutcome::Sent | SendOutcome::Unconfirmed | SendOutcome::Early => self.sent += 1,
        }
        self.unconfirmed += usize::from(outcome == SendOutcome::Unconfirmed);
        if outcome == SendOutcome::Early {
            self.stop = Some(Stop::DeliveredEarly);
        }
    }
}

/// Why a run has ended before the last line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Interrupted,
    /// A message was delivered early, and the following ones would be too.
    DeliveredEarly,
}

/// A file whose lines are all valid.
pub(super) struct ValidatedFile {
    paths: Paths,
    file: File,
    is_empty: bool,
    newest: HighestStamps,
    now_ms: EpochMs,
}

impl ValidatedFile {
    /// Opens the file, or what earlier runs have not sent of it.
    pub(super) fn open(given: &Path, now_ms: EpochMs) -> anyhow::Result<Self> {
        if given.extension().is_some_and(|extension| extension == SENT_EXTENSION) {
            bail!(
                "{} was already sent, at least in part; leave out .sent to continue, or rename it \
                 to send all its messages again",
                given.display()
            );
        }
        let paths = Paths::of_unsent(given, now_ms)?;
        let (name, rest) = (paths.given.display(), paths.rest.display());
        ensure!(
            paths.given.exists() || !paths.sent.exists(),
            "{name} was already sent and renamed to {}",
            paths.sent.display()
        );
        let metadata = fs::metadata(&paths.given).with_context(|| name.to_string())?;
        ensure!(metadata.is_file(), "{name} is not a regular file: save the messages to one first");
        ensure!(!paths.rest.exists(), "{rest} is left from an earlier run: move it away first");
        if paths.given != given {
            note!("continuing with {name}, which an earlier run has left");
        }
        let file = File::open(&paths.given).with_context(|| name.to_string())?;
        let newest =
            validate(&file, now_ms).with_context(|| format!("nothing was sent: {name}"))?;
        Ok(Self { paths, file, is_empty: metadata.len() == 0, newest, now_ms })
    }

    /// Calls `send` with each record and its line number, until `is_interrupted`. Returns whether
    /// all were sent as intended.
    #[expect(clippy::disallowed_methods, reason = "renames a user's file, not a store file")]
    pub(super) async fn send_all(
        self,
        send: impl AsyncFnMut(ExportRecord, usize) -> SendOutcome,
        is_interrupted: impl FnMut() -> bool,
    ) -> anyhow::Result<bool> {
        let Self { paths, file, newest, now_ms, .. } = &self;
        let name = paths.given.display();
        let progress = ProgressFile::create(&paths.progress).context("nothing was sent")?;
        if let Err(err) = fs::rename(&paths.given, &paths.sent) {
            progress.remove()?;
            return Err(err).context(format!("nothing was sent: cannot rename {name}"));
        }
        note!("renamed {name} to {} to prevent sending it twice", paths.sent.display());

        let mut tally = Tally::default();
        let result = self.send_lines(send, is_interrupted, &progress, &mut tally).await;
        let has_rest = tally.failed > 0 || tally.stop.is_some();
        if tally.sent == 0 && (has_rest || result.is_err()) {
            fs::rename(&paths.sent, &paths.given)
                .with_context(|| paths.sent.display().to_string())?;
            progress.remove()?;
            note!("0 sent; renamed the file back to {name}");
            return result.map(|()| false);
        }
        let unsent = result.and_then(|()| match has_rest {
            true => paths.write_rest(file, &progress.read()?, newest, *now_ms),
            false => Ok(0),
        });
        let unsent = unsent
            .with_context(|| format!("{} sent; repeat the command to continue", tally.sent))?;
        progress.remove()?;
        self.report(&tally, unsent);
        Ok(unsent == 0 && tally.unconfirmed == 0 && tally.stop != Some(Stop::DeliveredEarly))
    }

    async fn send_lines(
        &self,
        mut send: impl AsyncFnMut(ExportRecord, usize) -> SendOutcome,
        mut is_interrupted: impl FnMut() -> bool,
        progress: &ProgressFile,
        tally: &mut Tally,
    ) -> anyhow::Result<()> {
        let now_ms = self.now_ms;
        for line in message_lines(&self.file, now_ms)? {
            let MessageLine { number, record, .. } = line?;
            if is_interrupted() {
                tally.stop = Some(Stop::Interrupted);
                break;
            }
            let outcome = if self.newest.has_replaced(&record, now_ms) {
                say!("not stored: line {number} is replaced by a later message of its name");
                SendOutcome::Skipped
            } else if is_finished_series(&record, now_ms) {
                say!("not stored: line {number} is a series with no occurrence left");
                SendOutcome::Skipped
            } else {
                progress.set(number, LineState::Sending)?;
                send(record, number).await
            };
            tally.add(outcome);
            let has_failed = outcome == SendOutcome::Failed;
            progress.set(number, if has_failed { LineState::Unsent } else { LineState::Done })?;
            if tally.stop.is_some() {
                break;
            }
        }
        Ok(())
    }

    fn report(&self, &Tally { sent, skipped, unconfirmed, stop, .. }: &Tally, unsent: usize) {
        if self.is_empty {
            let name = self.paths.given.display();
            note!("warning: {name} is empty; the export that wrote it may have failed");
        }
        let counts = match skipped {
            0 => format!("{sent} sent"),
            _ => format!("{sent} sent, {skipped} skipped"),
        };
        if unsent == 0 {
            say!("{counts}");
        } else if stop == Some(Stop::Interrupted) {
            note!("interrupted: {counts}, {unsent} not sent; repeat the command to continue");
        } else {
            let rest = self.paths.rest.display();
            note!("{counts}, {unsent} not sent and saved in {rest}; repeat the command to retry");
        }
        if unconfirmed > 0 {
            note!(
                "{unconfirmed} are stored but unconfirmed; run `status`, and check any names with `find --name`"
            );
        }
    }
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

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::FutureExt;

    use super::*;

    const NOW: EpochMs = 1_800_000_000_000;
    const EXPORT: &str = include_str!("../../../../tests/suite/compat/89519ed/no-acl.export.jsonl");

    async fn send_all(
        path: &Path,
        send: impl AsyncFnMut(ExportRecord, usize) -> SendOutcome,
    ) -> anyhow::Result<bool> {
        ValidatedFile::open(path, NOW)?.send_all(send, || false).await
    }

    fn id_of(record: &ExportRecord) -> String {
        record.local_id().unwrap().to_owned()
    }

    fn exported_ids() -> Vec<String> {
        let id = |line: &str| match parse(0, line.as_bytes(), NOW).unwrap() {
            ExportEntry::Export(record) => Some(id_of(&record)),
            _ => None,
        };
        EXPORT.lines().filter_map(id).collect()
    }

    #[tokio::test]
    async fn an_interrupted_command_continues_when_it_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a");
        fs::write(&file, EXPORT).unwrap();
        let sent = RefCell::new(Vec::new());
        for (limit, is_complete) in [(0, false), (2, false), (2, false), (5, false), (99, true)] {
            let send = async |record: ExportRecord, _| {
                sent.borrow_mut().push(id_of(&record));
                SendOutcome::Sent
            };
            let opened = ValidatedFile::open(&file, NOW).unwrap();
            let result = opened.send_all(send, || sent.borrow().len() == limit).await;
            assert_eq!(result.unwrap(), is_complete, "{limit}");
        }
        assert_eq!(sent.into_inner(), exported_ids());
        assert_eq!(fs::read_to_string(dir.path().join("a.sent")).unwrap(), EXPORT);
        let err = send_all(&file, async |_, _| SendOutcome::Sent).await.unwrap_err();
        let expected = format!("{0} was already sent and renamed to {0}.sent", file.display());
        assert_eq!(format!("{err:#}"), expected);
    }

    #[tokio::test]
    async fn a_killed_command_continues_with_its_failed_and_unanswered_lines() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a");
        fs::write(&file, EXPORT).unwrap();
        let mut killed = Box::pin(send_all(&file, async |_, number| match number {
            2 => SendOutcome::Failed,
            4 => std::future::pending().await,
            _ => SendOutcome::Sent,
        }));
        assert!(killed.as_mut().now_or_never().is_none());
        let err = send_all(&file, async |_, _| SendOutcome::Sent).await.unwrap_err().to_string();
        assert!(err.starts_with("another run is sending this file"), "{err}");
        drop(killed);

        let mut sent = Vec::new();
        let send = async |record: ExportRecord, _| {
            sent.push(id_of(&record));
            SendOutcome::Sent
        };
        assert!(send_all(&file, send).await.unwrap());
        let ids = exported_ids();
        assert_eq!(sent, [&ids[1..2], &ids[3..]].concat());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "only a.sent and a.rest.sent");
    }

    #[tokio::test]
    async fn a_kill_before_the_rename_does_not_revive_an_older_file() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [("a", EXPORT), ("a.sent", EXPORT), ("a.progress", "")] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        assert!(send_all(&dir.path().join("a"), async |_, _| SendOutcome::Sent).await.unwrap());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn an_unconfirmed_line_fails_the_command_but_is_not_offered_again() {
        let dir = tempfile::tempdir().unwrap();
        let [file, rest] = ["a", "a.rest"].map(|name| dir.path().join(name));
        fs::write(&file, EXPORT).unwrap();
        assert!(!send_all(&file, async |_, _| SendOutcome::Unconfirmed).await.unwrap());
        assert!(!file.exists() && !rest.exists());
    }

    #[tokio::test]
    async fn unsent_lines_are_kept_in_a_file_that_can_be_sent() {
        let dir = tempfile::tempdir().unwrap();
        let [file, rest, last] = ["a", "a.rest", "a.rest.rest"].map(|name| dir.path().join(name));
        fs::write(&file, EXPORT).unwrap();
        assert!(!send_all(&file, async |_, _| SendOutcome::Failed).await.unwrap());
        assert!(file.exists() && !rest.exists());

        let send =
            async |_, number| if number <= 2 { SendOutcome::Failed } else { SendOutcome::Sent };
        assert!(!send_all(&file, send).await.unwrap());
        fs::write(&file, EXPORT).unwrap();
        let err = send_all(&file, send).await.unwrap_err().to_string();
        assert!(err.contains("left from an earlier run"), "{err}");

        assert!(!send_all(&rest, async |_, _| SendOutcome::Early).await.unwrap());
        let expected = format!("{}\n{}\n", EXPORT.lines().nth(1).unwrap(), trailer(1));
        assert_eq!(
            fs::read_to_string(&last).unwrap(),
            expected,
            "must stop after an early delivery"
        );
        assert!(send_all(&last, async |_, _| SendOutcome::Sent).await.unwrap());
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
