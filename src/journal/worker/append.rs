//! Appends entries. One is in flight at a time, and each names the offset that it must get.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::context::QueueContext;
use super::cursor::Cursor;
use super::link::Link;
use super::slave_wait::Stored;
use crate::clock::since_boot;
use crate::journal::broker::view::{LastEntry, QueueView};
use crate::journal::format::coverage::Coverage;
use crate::journal::format::entry::{ANY_OFFSET, Entry, ValidEntry, digest};
use crate::journal::format::header::{Base, EntryHeader, EntryKind};
use crate::journal::format::keys::JournalKey;
use crate::shutdown::Stage;

/// Reading an entry costs a broker about as much as this many bytes.
const MIN_ENTRY_COST: u64 = 1_024;
/// How long a misplaced entry may take to become readable.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest pause after consecutive misplaced entries. A renamed broker's topic has several
/// writers, which could otherwise misplace each other's entries in lockstep. The queue of a former
/// name pauses less, because it must get its few entries past a busy one.
const MAX_COLLISION_PAUSE: Duration = Duration::from_millis(10);
const MAX_RENAMED_COLLISION_PAUSE: Duration = Duration::from_millis(2);

/// A valid entry.
pub(super) struct Appended {
    /// See [`Stored::is_replicated`].
    pub(super) is_replicated: bool,
    /// When it was sent, on the [`since_boot`] clock.
    pub(super) sent: Duration,
}

impl QueueContext {
    /// A base at the next entry.
    pub(super) fn next_base(&self, view: &QueueView, key_id: u32) -> Base {
        let last = view.header();
        Base {
            offset: view.next,
            sequence: last.map_or(0, |it| it.sequence.wrapping_add(1)),
            written: last.map_or(0, |it| it.written),
            wall_ms: self.journal.wall_ms(),
            key_id,
            has_cancels: true,
        }
    }

    /// Makes readers discard their copies and start at the next entry.
    pub(super) fn start_generation(
        &self,
        view: &QueueView,
        header: &mut EntryHeader,
        key: &JournalKey,
    ) {
        header.generation = self.rng.lock().random();
        header.base = self.next_base(view, key.id);
        header.is_refilling = false;
    }

    /// Fills in the fields that describe the entry itself.
    fn stamp(&self, view: &QueueView, header: &mut EntryHeader, records: &[u8]) {
        let last = view.header();
        let settings = &self.journal.settings;
        header.sequence = last.map_or(0, |it| it.sequence.wrapping_add(1));
        header.changes = last.map_or(0, |it| it.changes).wrapping_add((!records.is_empty()).into());
        header.written =
            last.map_or(0, |it| it.written).wrapping_add(MIN_ENTRY_COST.max(records.len() as u64));
        header.records_changes = true;
        header.is_empty = header.is_loaded && self.is_store_empty();
        header.process = self.journal.process.id;
        header.wall_ms = self.journal.wall_ms();
        header.lease_ms = settings.lease.as_millis() as u32;
        header.writer.clone_from(&settings.name);
        if self.may_clear_awaits_backfill(header) {
            header.awaits_backfill = false;
        } else if self.queue.is_own() && header.awaits_backfill {
            header.was_complete_at_claim |= header.coverage.is_backfilled();
        }
    }

    /// The count is too low during a recovery, and omits the messages that cannot be read.
    fn is_store_empty(&self) -> bool {
        let store = self.journal.store();
        self.queues.is_counted.load(Ordering::Acquire)
            && store.pending() == 0
            && store.check_none_set_aside().is_ok()
    }

    pub(super) fn may_clear_awaits_backfill(&self, header: &EntryHeader) -> bool {
        self.queue.is_own() && header.awaits_backfill && !self.queues.may_have_unclaimed_messages()
    }

    /// Unless it is forced, a claim has the key and version of the entry before it. So the writer of
    /// that entry can read it, as long as it has the key.
    pub(super) fn may_skip_unreadable(&self, view: &QueueView) -> bool {
        let has_key = |id| self.journal.keys.get(id).is_some();
        view.last.as_ref().is_some_and(|last| has_key(last.key_id))
    }

    /// The key that the current owner can read.
    pub(super) fn owners_key(&self, view: &QueueView) -> JournalKey {
        let keys = &self.journal.keys;
        let owners = view.last.as_ref().and_then(|last| keys.get(last.key_id));
        owners.unwrap_or_else(|| keys.current())
    }

    pub(super) fn mark_refilling(
        &self,
        view: &QueueView,
        header: &mut EntryHeader,
        key: &JournalKey,
        stored_end: u64,
    ) {
        if header.base.offset >= view.next {
            self.start_generation(view, header, key);
        }
        header.is_refilling = true;
        header.coverage = Coverage::starting_at(stored_end);
    }
}

impl Link {
    /// Appends one entry. `None`: another entry that may be valid came first, and is the view's
    /// next one.
    pub(super) async fn append(
        &self,
        cursor: &mut Cursor,
        (mut header, records): (EntryHeader, &[u8]),
        key: &JournalKey,
        wait: bool,
    ) -> anyhow::Result<Option<Appended>> {
        self.report_facts();
        let mut is_retry = false;
        loop {
            // The lease starts before the time in the header, so a successor never underestimates it.
            let sent = since_boot();
            let expected = cursor.view.next;
            self.ctx.stamp(&cursor.view, &mut header, records);
            let body =
                self.codec.seal(expected, (&header, records), key, &mut *self.ctx.rng.lock());
            let body = body.context("cannot encrypt an entry")?;
            let digest = digest(&body);
            self.ctx.metrics.written_bytes.inc_by(body.len() as u64);
            let Stored { offset, is_replicated } =
                cursor.slave_wait.store(self, (body, expected), wait).await?;
            if offset == expected {
                // The records need not be assembled: they come from this proxy.
                let entry = ValidEntry { key_id: key.id, digest, header, records: Bytes::new() };
                cursor.view.observe(Entry::Valid(Box::new(entry)), since_boot());
                return Ok(Some(Appended { is_replicated, sent }));
            } else if offset < expected {
                bail!("the queue has lost entries: it ends at offset {offset}, not {expected}");
            }
            if std::mem::replace(&mut is_retry, true) {
                sleep(self.collision_pause()).await;
            }
            if !self.skip_to(cursor, offset + 1).await? {
                return Ok(None);
            }
        }
    }

    /// `None` if another entry came first.
    pub(super) async fn append_claim(
        &self,
        cursor: &mut Cursor,
        mut header: EntryHeader,
    ) -> anyhow::Result<Option<LastEntry>> {
        header.part = 0;
        header.is_last_part = true;
        cursor.unfinished_claim = Some(header.owner);
        self.ctx.queue.begin_handover();
        let appended =
            self.append(cursor, (header, &[]), &self.ctx.owners_key(&cursor.view), true).await?;
        Ok(appended.and(cursor.view.last.clone()))
    }

    fn collision_pause(&self) -> Duration {
        let max = match self.location {
            Some(_) => MAX_RENAMED_COLLISION_PAUSE,
            None => MAX_COLLISION_PAUSE,
        };
        max.mul_f64(self.ctx.rng.lock().random())
    }

    /// Reads to the end of the queue, and at least up to `end`. Returns false at the first entry that may be valid.
    async fn skip_to(&self, cursor: &mut Cursor, end: u64) -> anyhow::Result<bool> {
        let mut deadline = Instant::now() + READ_BACK_TIMEOUT;
        let mut is_at_end = false;
        while cursor.view.next < end || !is_at_end {
            let page = self.read(cursor.view.next).await?.context("the queue has lost entries")?;
            is_at_end = page.is_last;
            if !page.entries.is_empty() {
                deadline = Instant::now() + READ_BACK_TIMEOUT;
            } else if Instant::now() < deadline {
                sleep(Duration::from_millis(2)).await;
            } else {
                bail!("the broker does not return the entry at offset {}", cursor.view.next);
            }
            for entry in page.entries {
                match entry {
                    Entry::Valid(_) | Entry::Unreadable(_) => return Ok(false),
                    _ => cursor.note_handback_request(&entry),
                }
                cursor.view.observe(entry, since_boot());
            }
        }
        Ok(true)
    }

    /// The owner finds the request when its next entry is misplaced.
    pub(super) async fn request_handback(&self, view: &QueueView) -> anyhow::Result<()> {
        if self.ctx.journal.parts.stopping.stage() != Stage::Running {
            return Ok(());
        }
        let Some(last) = view.header() else { return Ok(()) };
        let mut header = EntryHeader { kind: EntryKind::HandbackRequest, ..last.clone() };
        self.ctx.queue.begin_handover();
        self.ctx.stamp(view, &mut header, &[]);
        let key = self.ctx.owners_key(view);
        let body = self.codec.seal(ANY_OFFSET, (&header, &[]), &key, &mut *self.ctx.rng.lock());
        self.connection.append(body.context("cannot encrypt an entry")?, false).await.map(drop)
    }

    /// Whether the base has expired, is about to, or has a former key.
    pub(super) fn is_base_outdated(&self, view: &QueueView, header: &EntryHeader) -> bool {
        let age = Duration::from_millis(self.ctx.journal.wall_ms().abs_diff(header.base.wall_ms));
        self.ctx.queue.state().has_expired_base()
            || age >= self.facts().compaction_period()
            || header.base.key_id != view.last.as_ref().map_or(0, |last| last.key_id)
    }

    /// Whether a pass can still be postponed to keep the journal's copies of corrupt messages. Once
    /// the broker deletes the base, the copies of all older messages are lost.
    pub(super) fn can_keep_base(&self, header: &EntryHeader) -> bool {
        let age = Duration::from_millis(self.ctx.journal.wall_ms().abs_diff(header.base.wall_ms));
        age < 2 * self.facts().compaction_period() && !self.ctx.queue.state().has_expired_base()
    }
}
