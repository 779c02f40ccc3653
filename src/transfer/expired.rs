//! Delivers or discards this proxy's saved expired messages.
//!
//! A line is delivered by importing it as a new message, and leaves its file only when the import is
//! durable. The new message's id is derived from the line. After a crash between those steps, the
//! importer therefore recognizes the repeat.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use super::TransferError;
use super::import::Importer;
use super::import_source::ImportSource;
use super::peer_check::PeerCheck;
use crate::api::Merge;
use crate::api::expired::{ExpiredHandled, ExpiredTopics};
use crate::api::transfer::ImportOutcome;
use crate::config::topic_scope::TopicScope;
use crate::peers::Peers;
use crate::store::Held;
use crate::timers::export_format::{self, ImportedMessage};
use crate::timers::{ExpiryService, FileSummary, SavedLine, TimerService};
use crate::util::background::run_in_background;

const PAGE_LINES: usize = 2_000;
/// No page starts later, so that the response reaches a waiting peer in time.
const TIME_LIMIT: Duration = Duration::from_secs(15);

pub(crate) struct ExpiredMessages {
    expiry: Arc<ExpiryService>,
    importer: Arc<Importer>,
    timers: Arc<TimerService>,
    peers: Arc<Peers>,
    /// Only one request at a time rewrites files.
    permit: Semaphore,
}

impl ExpiredMessages {
    pub(crate) fn new(
        expiry: Arc<ExpiryService>,
        importer: Arc<Importer>,
        timers: Arc<TimerService>,
        peers: Arc<Peers>,
    ) -> Self {
        Self { expiry, importer, timers, peers, permit: Semaphore::new(1) }
    }

    pub(crate) async fn list(&self, topics: &TopicScope) -> io::Result<ExpiredTopics> {
        let mut all = ExpiredTopics::default();
        for file in self.expiry.summarize().await? {
            all.merge(file.contents);
        }
        all.topics.retain(|it| topics.contains(it.topic.as_bytes()));
        Ok(all)
    }

    /// Must not be cancelled, because a rewrite would then outlast the permit.
    /// The quotas apply if `caller`, the scope of the token, is limited.
    pub(crate) async fn deliver(
        &self,
        topics: &TopicScope,
        caller: &TopicScope,
    ) -> io::Result<ExpiredHandled> {
        let deadline = Instant::now() + TIME_LIMIT;
        let _permit = self.permit.acquire().await;
        let mut handled = ExpiredHandled::default();
        for file in self.closed_files(topics).await? {
            if Instant::now() >= deadline {
                handled.more = true;
                handled.remaining += file.contents.count(topics);
            } else if let Err(err) =
                self.deliver_file(&file, topics, caller, deadline, &mut handled).await
            {
                add_failure(&mut handled, &file, topics, &err);
            }
        }
        self.expiry.summarize().await?;
        Ok(handled)
    }

    /// Discards the messages that one of the `tokens` has previewed, and previews the others. Must
    /// not be cancelled.
    pub(crate) async fn discard(
        &self,
        topics: &TopicScope,
        tokens: &str,
    ) -> io::Result<ExpiredHandled> {
        let _permit = self.permit.acquire().await;
        let files = self.closed_files(topics).await?;
        let (confirmed, others) = files.split_at(count_confirmed(&files, topics, tokens));
        let mut handled = ExpiredHandled::default();
        for file in confirmed {
            match self.discard_file(file, topics).await {
                Ok(()) => handled.discarded += file.contents.count(topics),
                Err(err) => add_failure(&mut handled, file, topics, &err),
            }
        }
        if !others.is_empty() {
            handled.remaining += others.iter().map(|it| it.contents.count(topics)).sum::<u64>();
            handled.confirm = token_of(others, topics);
        }
        self.expiry.summarize().await?;
        Ok(handled)
    }

    async fn closed_files(&self, topics: &TopicScope) -> io::Result<Vec<FileSummary>> {
        let mut files = self.expiry.close_files().await?;
        files.retain(|file| file.contents.count(topics) > 0);
        Ok(files)
    }

    /// Fails for a file that cannot be read, because the preview has not counted its messages.
    async fn discard_file(&self, file: &FileSummary, topics: &TopicScope) -> io::Result<()> {
        let lines = self.expiry.read(file, topics).await?;
        self.expiry.remove(file, lines).await
    }

    async fn deliver_file(
        &self,
        file: &FileSummary,
        topics: &TopicScope,
        caller: &TopicScope,
        deadline: Instant,
        handled: &mut ExpiredHandled,
    ) -> io::Result<()> {
        let selected = self.expiry.read(file, topics).await?;
        let mut done = Vec::new();
        let mut remaining = 0;
        for page in selected.chunks(PAGE_LINES) {
            if Instant::now() >= deadline {
                handled.more = true;
                remaining += page.len();
                continue;
            }
            let (page, _restore) = self.expiry.begin_restore(file, page.to_vec()).await?;
            remaining += page.len();
            match self.import(page.iter().map(|line| line.text.clone()).collect(), caller).await {
                Ok(outcomes) => {
                    let imported = count_outcomes(page, outcomes, handled);
                    remaining -= imported.len();
                    done.extend(imported);
                }
                Err(err) => handled.add_reason(err.to_string()),
            }
        }
        if !done.is_empty() {
            self.expiry.remove(file, done).await?;
        }
        handled.remaining += remaining as u64;
        Ok(())
    }

    /// One outcome for each line.
    async fn import(
        &self,
        lines: Vec<Bytes>,
        caller: &TopicScope,
    ) -> Result<Vec<ImportOutcome>, TransferError> {
        let timers = Arc::clone(&self.timers);
        let (body, errors) = run_in_background(move || renew_all(&lines, &timers)).await?;
        // The line proves that no proxy has the new message, unless one says so.
        let source = ImportSource::File { again: true };
        let peers = PeerCheck { peers: self.peers.fan_out(), ignores_missing: true };
        let results =
            Arc::clone(&self.importer).import(body, source, peers, caller.clone()).await?;
        let mut results = results.into_iter();
        let mut outcomes = Vec::with_capacity(errors.len());
        for error in errors {
            outcomes.push(match error {
                Some(cause) => ImportOutcome::Refused(cause),
                None => results.next().map_or(ImportOutcome::Undecided, |it| it.outcome),
            });
        }
        Ok(outcomes)
    }
}

/// Returns the lines that may leave their file.
fn count_outcomes(
    lines: Vec<SavedLine>,
    outcomes: Vec<ImportOutcome>,
    handled: &mut ExpiredHandled,
) -> Vec<SavedLine> {
    let mut done = Vec::new();
    for (line, outcome) in lines.into_iter().zip(outcomes) {
        match outcome {
            ImportOutcome::Held(_) => {
                handled.queued += 1;
                done.push(line);
            }
            ImportOutcome::Known(_) => {
                handled.skipped += 1;
                done.push(line);
            }
            ImportOutcome::Refused(cause) => handled.add_reason(cause),
            ImportOutcome::Undecided => {
                handled.add_reason("the disk or a peer has not confirmed it; retry".to_owned());
            }
        }
    }
    done
}

fn add_failure(
    handled: &mut ExpiredHandled,
    file: &FileSummary,
    topics: &TopicScope,
    err: &io::Error,
) {
    handled.remaining += file.contents.count(topics);
    handled.add_reason(format!("cannot read or update {}: {err}", file.path.display()));
}

/// The body of an import, and for each line why the body lacks it.
fn renew_all(lines: &[Bytes], timers: &TimerService) -> (Bytes, Vec<Option<String>>) {
    let mut body = Vec::new();
    let mut errors = Vec::with_capacity(lines.len());
    for line in lines {
        match renew(line, timers) {
            Ok(renewed) => {
                body.extend_from_slice(&renewed);
                errors.push(None);
            }
            Err(err) => errors.push(Some(format!("a line is not a valid message: {err}"))),
        }
    }
    (body.into(), errors)
}

/// The line of the new message. The importer would skip the saved one, which has completed.
fn renew(line: &[u8], timers: &TimerService) -> anyhow::Result<Vec<u8>> {
    let account = timers.settings.account.as_deref();
    let now_ms = timers.now_ms();
    let ImportedMessage { origins, mut hold, .. } = export_format::read(line, account, now_ms)?;
    // The first origin is the same at each proxy that has saved the message.
    let origin = origins.first().map_or("", |it| it.mark.as_str());
    let id = export_format::derived_id(origin.as_bytes());
    hold.renew_after_expiry(now_ms);
    let mut renewed = Vec::new();
    export_format::write_backup(&Held { id, hold }, account, &mut renewed)?;
    Ok(renewed)
}

/// Identifies these closed files as they are now, and the topics.
fn token_of(files: &[FileSummary], topics: &TopicScope) -> String {
    let mut hasher = Xxh3::new();
    hasher.update(format!("{topics:?}").as_bytes());
    for file in files {
        hasher.update(file.path.as_os_str().as_encoded_bytes());
        hasher.update(&file.len.to_le_bytes());
    }
    format!("{}-{:016x}", files.len(), hasher.digest())
}

/// How many of the oldest files one of the tokens covers. The other tokens are those of peers.
fn count_confirmed(files: &[FileSummary], topics: &TopicScope, tokens: &str) -> usize {
    for token in tokens.split(',') {
        let count = token.split_once('-').and_then(|(count, _)| count.parse::<usize>().ok());
        if let Some(previewed) = count.and_then(|count| files.get(..count))
            && token_of(previewed, topics) == token
        {
            return previewed.len();
        }
    }
    0
}
