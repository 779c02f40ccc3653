//! Gets this proxy's queue back from a standby without reloading it. The store has the queue as of
//! this directory's last entry, so only the messages in the later entries are replaced.
//!
//! This needs an unbroken history. Otherwise, and after any interruption, the messages
//! are removed and read again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::load::{LoadSource, start_load};
use super::{Tenure, TenureStatus};
use crate::clock::{EpochMs, since_boot};
use crate::journal::broker::view::{QueueView, takeover_timeout};
use crate::journal::copies::Copies;
use crate::journal::copies::changed::ChangedCopies;
use crate::journal::format::coverage::Coverage;
use crate::journal::format::entry::{Entry, PROBE};
use crate::journal::format::header::{EntryHeader, EntryKind};
use crate::journal::worker::{Cursor, Link, MissedChanges, POLL_INTERVAL, QueueContext};
use crate::overrides::Overrides;
use crate::shutdown::Stage;
use crate::store::TimerId;

/// The longest wait for a handback, in leases. The queue's new messages are not delivered
/// meanwhile.
const HANDBACK_LEASES: u32 = 8;
/// Short, because nobody delivers between the release and the claim.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const KEY_INDEX_TIMEOUT: Duration = Duration::from_secs(10);
/// The limits of a batch of records, which share one lookup and one sync.
const MAX_BATCH_RECORDS: usize = 4_096;
const MAX_BATCH_BYTES: usize = 4 << 20;

/// One attempt to get the queue back.
struct Handback {
    /// This directory's last header.
    own: EntryHeader,
}

/// Call it at the first entry that this directory has not written, if [`Tenure::may_follow`].
pub(super) async fn follow_or_give_up(
    link: &Link,
    cursor: &mut Cursor,
    missed: &mut MissedChanges,
    tenure: &mut Tenure,
) -> anyhow::Result<TenureStatus> {
    if let Some(own) = cursor.view.last.clone() {
        let own_view = QueueView::at(cursor.view.next, Some(own.clone()), since_boot());
        let handback = Handback { own: own.header };
        let result = handback.run(link, cursor, missed, tenure).await;
        link.ctx.queue.outbox.lock().stop_tracking();
        match result {
            Ok(next) => {
                *tenure = next;
                return Ok(TenureStatus::Kept);
            }
            Err(cause) if !link.ctx.is_done() => tracing::info!(
                journal = link.ctx.queue.journal,
                broker = link.ctx.queue.broker,
                cause = format!("{cause:#}"),
                "cannot keep the stored messages; reading the whole journal"
            ),
            Err(_) => {}
        }
        // The ownership file and the removal need the directory's own position.
        cursor.view = own_view;
    }
    tenure.give_up(link, cursor, missed).await
}

impl Handback {
    /// Returns the new tenure.
    async fn run(
        &self,
        link: &Link,
        cursor: &mut Cursor,
        missed: &mut MissedChanges,
        tenure: &mut Tenure,
    ) -> anyhow::Result<Tenure> {
        let (owner, is_abandoned) = self.await_owner(link).await?;
        let abandoned_at = is_abandoned.then_some(owner.sequence);
        let mut changed = self.begin_following(link, &cursor.view, missed, tenure, owner).await?;
        self.read_changes(link, cursor, &mut changed).await?;
        let latest = cursor.view.header().context("the queue is empty")?.clone();
        tenure.report_if_outdated(&link.ctx, &latest);
        changed.move_due(latest.wall_ms).await?;
        changed.check_tail().await?;
        let release = self.await_release(link, cursor, &mut changed, abandoned_at).await?;

        missed.apply(link).await?;
        changed.move_due(release.delivered_until_ms()).await?;
        link.ctx.journal.parts.overrides.merge(std::slice::from_ref(&changed.overrides)).await?;
        let (completed, start) = link.ctx.queue.end_following();
        changed.restore(completed).await?;
        let coverage = Coverage { filled: self.own.coverage.end, ..Coverage::starting_at(start) };
        let mut header = release.claimed_by(link.ctx.rng.lock().random(), coverage);
        // See `Tenure::may_follow`.
        header.was_complete_at_claim = true;
        let entry = link.append_claim(cursor, header).await?;
        let entry = entry.context("another proxy has claimed the queue")?;
        let mut next = Tenure::begin(&link.ctx, cursor, entry, false).await?;
        link.ctx.metrics.takeovers.inc();
        tracing::info!(
            journal = link.ctx.queue.journal,
            broker = link.ctx.queue.broker,
            from = release.writer,
            changed = changed.copies.len(),
            "journal taken over; the unchanged messages stay in the store"
        );
        link.ctx.queue.set_copies(Arc::clone(&changed.copies));
        let source = LoadSource {
            copies: changed.copies,
            overrides: changed.overrides,
            base_ms: Some(EpochMs::MIN),
            precedence: changed.precedence,
        };
        next.load = Some(start_load(link, source, Some(&release)));
        Ok(next)
    }

    /// Returns the last header, and whether its writer has been silent for the takeover timeout.
    /// Requests go on meanwhile as if the broker were down, because the store is unchanged.
    async fn await_owner(&self, link: &Link) -> anyhow::Result<(EntryHeader, bool)> {
        let mut first = None;
        let mut next_probe = Duration::ZERO;
        loop {
            ensure!(!link.ctx.is_done(), "the proxy is stopping");
            let tail = link.read_tail().await?;
            ensure!(tail.has_all_messages(), "the broker has deleted or lost entries");
            let latest = tail.last.context("the queue is empty")?.header;
            self.check_successor(&link.ctx, &latest)?;
            let now = since_boot();
            let (sequence, since) = *first.get_or_insert((latest.sequence, now));
            let has_lease = link.ctx.journal.wall_ms() < latest.delivered_until_ms();
            if has_lease || latest.kind == EntryKind::Release || latest.sequence != sequence {
                return Ok((latest, false));
            }
            let lease = latest.lease().max(link.ctx.journal.settings.lease);
            if now >= since + takeover_timeout(lease) {
                return Ok((latest, true));
            }
            link.ctx.queue.begin_waiting();
            link.ctx.set_problem(Some(format!("waiting for {}, which is silent", latest.writer)));
            if now >= next_probe {
                // The silence counts only while the broker accepts writes.
                next_probe = now + lease / 5;
                link.connection.append(Bytes::from_static(PROBE), false).await?;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn begin_following(
        &self,
        link: &Link,
        view: &QueueView,
        missed: &mut MissedChanges,
        tenure: &mut Tenure,
        latest: EntryHeader,
    ) -> anyhow::Result<ChangedCopies> {
        let context = Arc::clone(&link.ctx.journal);
        let store = context.store();
        store.rejection().map_or(Ok(()), Err)?;
        ensure!(link.ctx.has_room_for_handback(), "the disk has too little room");
        store.check_none_set_aside()?;
        store.wait_ready(Instant::now() + KEY_INDEX_TIMEOUT).await?;
        missed.begin(link, tenure.last_own_entry(view), self.own.coverage.end).await?;
        let table = context.host.files.create_table(link.ctx.queue.table_name()).await?;

        // From now on, the store lacks messages that the queue has.
        tenure.state.is_loaded = false;
        tenure.state.add_process(&context.process);
        tenure.save(&link.ctx, view).await?;
        link.ctx.queue.begin_following(&latest.writer, TimerId(self.own.coverage.end));
        link.ctx.set_problem(None);
        Ok(ChangedCopies {
            context,
            queue: Arc::clone(&link.ctx.queue),
            copies: Arc::new(Copies::new(table)),
            overrides: Overrides::default(),
            unjournaled_from: self.own.coverage.end,
            journaled_completions: std::mem::take(&mut tenure.journaled_completions),
            owner: latest.writer,
            precedence: None,
        })
    }

    /// Fails unless a standby wrote `header`, and took over everything this directory journaled.
    fn check_successor(&self, ctx: &QueueContext, header: &EntryHeader) -> anyhow::Result<()> {
        ensure!(!ctx.is_writer(header), "another data directory has used this journal name");
        let is_continued = header.generation == self.own.generation
            && !header.is_refilling
            && header.coverage_of(self.own.owner) == Some(self.own.coverage);
        ensure!(is_continued, "the journal queue does not match this directory's last entry");
        ensure!(header.base.sequence <= self.own.sequence, "the queue has been compacted");
        Ok(())
    }

    /// Reads to the end of the queue.
    async fn read_changes(
        &self,
        link: &Link,
        cursor: &mut Cursor,
        changed: &mut ChangedCopies,
    ) -> anyhow::Result<()> {
        let mut records = Vec::new();
        let mut bytes = 0;
        loop {
            ensure!(!link.ctx.is_done(), "the proxy is stopping");
            let page = link.read(cursor.view.next).await?.context("the queue has lost entries")?;
            for entry in page.entries {
                cursor.note_handback_request(&entry);
                if let Entry::Valid(valid) = &entry {
                    self.check_successor(&link.ctx, &valid.header)?;
                    changed.owner.clone_from(&valid.header.writer);
                }
                let observed = cursor.view.observe(entry, since_boot()).unwrap_or_default();
                ensure!(cursor.view.unreadable.is_none(), "an entry is unreadable");
                ensure!(!observed.follows_gap, "an entry is missing");
                bytes += observed.records.len();
                records.extend(observed.decode().context("an entry is corrupt")?);
            }
            if page.is_last {
                return changed.apply(records).await;
            } else if records.len() >= MAX_BATCH_RECORDS || bytes >= MAX_BATCH_BYTES {
                changed.apply(std::mem::take(&mut records)).await?;
                bytes = 0;
            }
        }
    }

    /// Requests the handback, and returns the last header once the queue may be claimed. Does not
    /// wait if the last sequence number is `abandoned_at`.
    async fn await_release(
        &self,
        link: &Link,
        cursor: &mut Cursor,
        changed: &mut ChangedCopies,
        abandoned_at: Option<u64>,
    ) -> anyhow::Result<EntryHeader> {
        let lease = link.ctx.journal.settings.lease;
        let deadline = since_boot() + lease * HANDBACK_LEASES;
        let mut next_request = Duration::ZERO;
        loop {
            self.read_changes(link, cursor, changed).await?;
            let now = since_boot();
            ensure!(
                link.ctx.journal.parts.stopping.stage() == Stage::Running,
                "the proxy is stopping"
            );
            let last = cursor.view.header().context("the queue is empty")?;
            if last.kind == EntryKind::Release || abandoned_at == Some(last.sequence) {
                return Ok(last.clone());
            }
            ensure!(cursor.view.silent_for(now) < lease, "{} is silent", changed.owner);
            ensure!(now < deadline, "{} keeps the queue", changed.owner);
            // Ask only after the owner's backfill, because it does not release the queue earlier.
            if now >= next_request && last.coverage.is_backfilled() {
                link.ctx.journal.store().rejection().map_or(Ok(()), Err)?;
                next_request = now + lease;
                link.request_handback(&cursor.view).await?;
            }
            sleep(RELEASE_POLL_INTERVAL).await;
        }
    }
}
