//! Reads a queue's entries.

use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::context::QueueContext;
use super::cursor::Cursor;
use super::link::Link;
use crate::clock::since_boot;
use crate::journal::broker::view::{LastEntry, QueueView};
use crate::journal::format::entry::{Entry, Unreadable, ValidEntry, digest, is_framed};
use crate::journal::format::header::EntryHeader;
use crate::journal::format::keys::PLAINTEXT;
use crate::util::shell::ShellCommand;

/// The most that brokers return.
const PULL_COUNT: u64 = 32;
const READ_AHEAD_ENTRIES: usize = 1_024;
/// Larger batches raise the memory that the allocator keeps.
const READ_AHEAD_BYTES: usize = 512 << 10;
/// A broker indexes an entry shortly after it has acknowledged it.
pub(super) const INDEX_LAG: Duration = Duration::from_secs(1);
const INDEX_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The search for the last valid entry ends after this many unreadable ones.
const MAX_UNREADABLE: usize = 64;

/// The entries from the view's next offset on.
pub(super) struct EntryPage {
    pub(super) entries: Vec<Entry>,
    pub(super) is_last: bool,
    /// The end of the queue at the first pull.
    pub(super) queue_end: u64,
    bytes: usize,
}

/// The next page, read while the previous one was applied.
pub(super) struct PrefetchedPage {
    pub(super) started: Duration,
    pub(super) result: anyhow::Result<Option<EntryPage>>,
}

/// The end of a queue.
pub(super) struct QueueTail {
    pub(super) min: u64,
    pub(super) max: u64,
    pub(super) last: Option<LastEntry>,
    /// An entry after `last`.
    pub(super) unreadable: Option<Unreadable>,
    /// The latest entry after `last` whose tag does not match, with its offset.
    pub(super) tag_mismatch: Option<(u64, Bytes)>,
}

impl QueueTail {
    /// Whether the queue still has the entries from its base on.
    pub(super) fn is_complete(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.header.base.offset >= self.min)
    }

    pub(super) fn is_refilling(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.header.is_refilling)
    }

    /// Whether a reader gets every pending message.
    pub(super) fn has_all_messages(&self) -> bool {
        self.is_complete() && !self.is_refilling()
    }
}

impl Link {
    /// Like [`Self::read`], with several pulls. A busy owner writes many small entries, and the
    /// copies are faster with few large batches.
    async fn read_ahead(&self, view: &QueueView) -> anyhow::Result<Option<EntryPage>> {
        let Some(mut page) = self.read(view.next).await? else { return Ok(None) };
        while !page.is_last
            && page.bytes < READ_AHEAD_BYTES
            && page.entries.len() < READ_AHEAD_ENTRIES
        {
            let offset = view.next + page.entries.len() as u64;
            // Ignore an error here: the next read reports it.
            let Ok(Some(next)) = self.read(offset).await else { break };
            page.entries.extend(next.entries);
            page.bytes += next.bytes;
            page.is_last = next.is_last;
        }
        Ok(Some(page))
    }

    /// `None` if the queue no longer has the offset `next`.
    pub(super) async fn read(&self, next: u64) -> anyhow::Result<Option<EntryPage>> {
        self.report_facts();
        let deadline = Instant::now() + INDEX_LAG;
        loop {
            let pulled = self.connection.pull(next, PULL_COUNT).await?;
            if !pulled.bodies.is_empty() || next == pulled.max {
                let is_last = next + pulled.bodies.len() as u64 >= pulled.max;
                let entries =
                    (next..).zip(&pulled.bodies).map(|(at, body)| self.open_entry(at, body));
                let entries = entries.collect();
                let bytes = pulled.bodies.iter().map(Bytes::len).sum();
                return Ok(Some(EntryPage { entries, is_last, queue_end: pulled.max, bytes }));
            } else if next < pulled.min || (next > pulled.max && Instant::now() >= deadline) {
                return Ok(None);
            } else if Instant::now() >= deadline {
                bail!("the broker does not return the entry at offset {next}");
            }
            sleep(INDEX_POLL_INTERVAL).await;
        }
    }

    /// Opens an entry, and counts it if it is foreign or unreadable.
    fn open_entry(&self, offset: u64, body: &Bytes) -> Entry {
        let entry = self.codec.open(offset, body, &self.ctx.journal.keys);
        if !matches!(entry, Entry::Invalid | Entry::Unreadable(_)) {
            return entry;
        }
        // Lock before the check. A queue that becomes known meanwhile then clears this count too.
        let mut diagnostics = self.ctx.queue.diagnostics.lock();
        if matches!(entry, Entry::Invalid) && self.is_of_other_queue(offset, body) {
            return Entry::Misplaced;
        }
        // Each entry counts once, although a blocked worker keeps reading it.
        if diagnostics.invalid_entries > 0 && offset <= diagnostics.last_invalid_offset {
            return entry;
        }
        self.ctx.metrics.invalid_entries.inc();
        diagnostics.last_invalid_offset = offset;
        diagnostics.invalid_entries += 1;
        let count = diagnostics.invalid_entries;
        drop(diagnostics);
        if count.is_power_of_two() {
            let topic = self.ctx.queue.topic();
            let broker = &self.ctx.queue.broker;
            tracing::warn!(topic, broker, offset, count, "skipping a foreign or unreadable entry");
        }
        entry
    }

    /// Whether the queue still has the view's last entry. A failover can lose or replace entries.
    pub(super) async fn verify_view(
        &self,
        view: &mut QueueView,
        index_lag: Duration,
    ) -> anyhow::Result<bool> {
        let Some(last) = &view.last else { return Ok(false) };
        let deadline = Instant::now() + index_lag;
        let is_intact = loop {
            let pulled = self.connection.pull(last.offset, 1).await?;
            match pulled.bodies.first() {
                Some(body) => break digest(body) == last.digest,
                None if last.offset < pulled.min || Instant::now() >= deadline => break false,
                None => sleep(INDEX_POLL_INTERVAL * 10).await,
            }
        };
        if is_intact {
            view.rewind_to_last();
        }
        Ok(is_intact)
    }

    /// Like [`Self::verify_view`], but the last entry may have expired, if no later one has. That is
    /// enough for copies, whereas an owner must then write its messages again.
    pub(super) async fn verify_copied_view(&self, view: &mut QueueView) -> anyhow::Result<bool> {
        if self.verify_view(view, INDEX_LAG).await? {
            return Ok(true);
        }
        let Some(last) = &view.last else { return Ok(false) };
        let (min, _) = self.connection.bounds().await?;
        let is_continued = last.offset + 1 == min;
        if is_continued {
            view.rewind_to_last();
        }
        Ok(is_continued)
    }

    /// Searches backwards for the last valid entry.
    pub(super) async fn read_tail(&self) -> anyhow::Result<QueueTail> {
        let (min, max) = self.connection.bounds().await?;
        let mut tail = QueueTail { min, max, last: None, unreadable: None, tag_mismatch: None };
        let mut end = max;
        let mut count = 1;
        let mut unreadable = 0;
        while end > tail.min && unreadable < MAX_UNREADABLE {
            let start = end.saturating_sub(count).max(tail.min);
            let mut bodies = Vec::new();
            while start + (bodies.len() as u64) < end && start >= tail.min {
                let next = start + bodies.len() as u64;
                let pulled = self.connection.pull(next, end - next).await?;
                if pulled.bodies.is_empty() && pulled.min <= next {
                    bail!("the broker does not return the entry at offset {next}");
                }
                tail.min = tail.min.max(pulled.min);
                bodies.extend(pulled.bodies);
            }
            if start < tail.min {
                continue;
            }
            for (index, body) in bodies.iter().enumerate().rev() {
                let offset = start + index as u64;
                match self.codec.open(offset, body, &self.ctx.journal.keys) {
                    Entry::Valid(entry) => {
                        let ValidEntry { digest, key_id, header, .. } = *entry;
                        tail.last = Some(LastEntry { offset, digest, key_id, header });
                        return Ok(tail);
                    }
                    Entry::Unreadable(why) => {
                        tail.unreadable.get_or_insert(why);
                        unreadable += 1;
                    }
                    Entry::Invalid if is_framed(body) => {
                        tail.tag_mismatch.get_or_insert_with(|| (offset, body.clone()));
                    }
                    Entry::HandbackRequest(_) | Entry::Misplaced | Entry::Invalid => {}
                }
            }
            end = start;
            count = (count * 2).min(PULL_COUNT);
        }
        Ok(tail)
    }

    pub(super) async fn fetch_page(&self, view: &QueueView) -> PrefetchedPage {
        let started = since_boot();
        PrefetchedPage { started, result: self.read_ahead(view).await }
    }

    /// Where the queue ends, if the broker has lost changes that it may have acknowledged.
    pub(super) fn find_truncation(&self, view: &QueueView, tail: &QueueTail) -> Option<u64> {
        let known = view.header()?;
        let last = &tail.last.as_ref()?.header;
        let is_behind = last.lineage == known.lineage && last.changes < known.changes;
        (self.facts().may_lose_entries() && is_behind).then_some(tail.max)
    }
}

impl QueueContext {
    /// Whether the queue's proxy has asked the writer of this entry for the queue.
    pub(super) fn is_handback_requested(&self, cursor: &Cursor, header: &EntryHeader) -> bool {
        !self.queue.is_own() && cursor.asked_owner == Some(header.owner)
    }

    pub(super) fn explain(&self, unreadable: Unreadable) -> String {
        let cause = match unreadable {
            Unreadable::Version(version) => {
                format!("are from a newer release (version {version}): upgrade this proxy")
            }
            Unreadable::Key(PLAINTEXT) => "are not encrypted, and so are not trusted with \
                --access-key: start their writer with the same account, which rewrites them"
                .to_owned(),
            Unreadable::Key(_) if !self.journal.keys.has_account() => {
                "are encrypted: set the --access-key and --secret-key-file of their writer"
                    .to_owned()
            }
            Unreadable::Key(id) => format!(
                "have the unknown key {id:08x}: add their writer's secret to --journal-old-secrets"
            ),
        };
        format!("some entries {cause}. {}", self.force_hint())
    }

    pub(super) fn explain_deleted_entries(&self, owner: &str) -> String {
        format!(
            "the broker has deleted entries, and {owner} has their messages: start it on its \
             directory. {}",
            self.force_hint()
        )
    }

    pub(super) fn force_hint(&self) -> String {
        let take_over = ShellCommand::new("journal").flag("--force-takeover", &self.queue.journal);
        format!(
            "To go on without them, run `{take_over}`, which can lose messages or restore \
             cancelled ones"
        )
    }

    pub(super) fn is_writer(&self, header: &EntryHeader) -> bool {
        header.writer == self.journal.settings.name
    }
}
