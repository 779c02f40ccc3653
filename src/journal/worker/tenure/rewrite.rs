//! Appends pending messages that are read from the store, between the live changes.
//!
//! - A catch-up appends the records that the outbox has not kept. Live changes wait for it.
//! - A backfill appends those from before the claim.
//! - A compaction pass appends all of them, and then moves the base to its first entry.
//!
//! A backfill and a pass first append the cancels that are not due yet, so that a successor can keep
//! an import from restoring them.
//!
//! A separate task lists each page. It is appended after every change that was stored before the
//! listing ended, and without the messages that have changed since it began. So it never restores
//! a completed message, and never misses one that was rescheduled across its cursor.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::FutureExt;
use tokio_util::task::AbortOnDropHandle;

use crate::clock::{EpochMs, since_boot};
use crate::journal::broker::view::QueueView;
use crate::journal::format::header::{Base, EntryHeader};
use crate::journal::format::record::{put_cancel, put_hold};
use crate::journal::queue::outbox::{Batch, is_loaded_copy};
use crate::journal::worker::{Link, POLL_INTERVAL, QueueContext};
use crate::store::{CancelRecord, Held, Lsn, MessageKey, PageOrder, Place, StoredRecord};
use crate::task::spawn_boxed;

/// A pass starts when a replay would read this many times the pending bytes, plus the slack.
const MAX_REPLAY_FACTOR: u64 = 3;
const REPLAY_SLACK_BYTES: u64 = 64 << 20;
/// A page below this size is appended whatever the broker's disk usage.
const NEGLIGIBLE_BYTES: usize = 1 << 20;
/// How often the queue's first offset is checked, in leases.
const EXPIRY_CHECK_LEASES: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// With the position at which it is complete.
    CatchUp(u64),
    Backfill(u64),
    Compaction,
    Cancels,
}

#[derive(Default)]
struct Page {
    messages: VecDeque<(Lsn, Held)>,
    cancels: Vec<CancelRecord>,
    /// For cancels, only the due time counts.
    next: Option<Place>,
    /// The page waits until the queue has the records before this position.
    stored_end: u64,
}

/// The rewrite progress that the header does not record. It is kept across reconnects.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RewriteProgress {
    /// The base and the cursor of the current pass.
    pass: Option<(Base, Option<Place>)>,
    /// The records from this position on reach the queue after that base.
    pass_start: u64,
    /// The due time from which cancels remain to be appended.
    cancels_from_ms: Option<EpochMs>,
    /// Whether the current backfill has started to append the cancels.
    has_backfill_cancels: bool,
}

#[derive(Default)]
pub(super) struct Rewriter {
    listing: Option<(Purpose, AbortOnDropHandle<anyhow::Result<Page>>)>,
    page: Option<(Purpose, Page)>,
    /// The messages with a change in the queue since the listing began.
    changed: HashSet<MessageKey>,
    /// It includes the batch that is being appended.
    pub(super) progress: RewriteProgress,
    /// Enforces the rate limit, and the delay after a failed listing.
    not_before: Duration,
    expiry_check: Option<AbortOnDropHandle<anyhow::Result<(u64, u64)>>>,
    next_expiry_check: Duration,
}

impl Rewriter {
    pub(super) fn resume(progress: RewriteProgress) -> Self {
        Self { progress, ..Self::default() }
    }

    pub(super) fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    pub(super) fn is_compacting(&self) -> bool {
        self.progress.pass.is_some()
    }

    pub(super) fn next_append(&self) -> Option<Duration> {
        self.page.as_ref().map(|_| self.not_before)
    }

    /// Adds messages of the page to the batch, and their progress to the header.
    pub(super) fn fill(
        &mut self,
        batch: &mut Batch,
        header: &mut EntryHeader,
        part_bytes: usize,
        rate: u64,
    ) {
        if self.listing.is_some() || self.page.is_some() {
            self.changed.extend(&batch.keys);
        }
        let now = since_boot();
        if now < self.not_before {
            return;
        }
        let Some((purpose, page)) = &mut self.page else { return };
        let is_catch_up = matches!(*purpose, Purpose::CatchUp(_));
        if !is_catch_up && header.coverage.end < page.stored_end {
            return;
        }
        // Producers wait for a batch with live changes, so it gets only a little more.
        let start = batch.records.len();
        let budget = if start == 0 { part_bytes * 3 / 4 } else { part_bytes / 8 };
        while batch.records.len() - start <= budget
            && let Some((lsn, Held { id, hold })) = page.messages.pop_front()
        {
            let key = MessageKey::of(id, &hold);
            let is_in_queue = match purpose {
                Purpose::CatchUp(_) => is_loaded_copy(&StoredRecord::new(lsn, id, &hold)),
                // Advances land ahead of the cursor, so rewriting them might never end.
                Purpose::Compaction => {
                    hold.is_series() && lsn.0 != id.0 && lsn.0 >= self.progress.pass_start
                }
                Purpose::Backfill(_) | Purpose::Cancels => false,
            };
            if !is_in_queue && !self.changed.contains(&key) {
                put_hold(&mut batch.records, key, &hold);
            }
            if let (Purpose::Compaction, Some((_, cursor))) = (*purpose, &mut self.progress.pass) {
                *cursor = Some((hold.due_ms, lsn));
            }
        }
        while batch.records.len() - start <= budget
            && let Some(cancel) = page.cancels.pop()
        {
            put_cancel(&mut batch.records, &cancel);
        }
        if !is_catch_up {
            let bytes = (batch.records.len() - start) as f64;
            self.not_before = now + Duration::from_secs_f64(bytes / rate as f64);
        }
        let next_lsn = page.messages.front().map(|(lsn, _)| lsn.0);
        let position = |end| next_lsn.or(page.next.map(|(_, lsn)| lsn.0 + 1)).unwrap_or(end);
        match (*purpose, &mut self.progress.pass) {
            (Purpose::CatchUp(end), _) => header.coverage.end = position(end),
            (Purpose::Backfill(end), _) => header.coverage.filled = position(end),
            (Purpose::Compaction, Some((base, cursor))) if next_lsn.is_none() => match page.next {
                Some(next) => *cursor = Some(next),
                None => (header.base, self.progress.pass) = (*base, None),
            },
            (Purpose::Compaction, _) => {}
            (Purpose::Cancels, _) if !page.cancels.is_empty() => return,
            (Purpose::Cancels, _) => {
                self.progress.cancels_from_ms = page.next.map(|(due_ms, _)| due_ms)
            }
        }
        if next_lsn.is_none() {
            self.page = None;
            self.changed = HashSet::new();
        }
    }

    /// Starts and collects listings. Returns whether a pass starts with the next entry.
    pub(super) fn poll(
        &mut self,
        link: &Link,
        view: &QueueView,
        is_loaded: bool,
        header: &EntryHeader,
    ) -> bool {
        let now = since_boot();
        let coverage = header.coverage;
        let buffered_from = link.ctx.queue.outbox.lock().buffered_from();
        self.check_expiry(link, header);
        let purpose = self.page.as_ref().map(|it| it.0).or(self.listing.as_ref().map(|it| it.0));
        if coverage.end < buffered_from
            && purpose.is_some_and(|it| !matches!(it, Purpose::CatchUp(_)))
        {
            self.listing = None;
            self.page = None;
            self.not_before = now;
        }
        self.collect_listing(&link.ctx);
        if self.listing.is_some() || self.page.is_some() {
            return false;
        }
        let needs_backfill = !coverage.is_backfilled();
        let is_idle =
            coverage.end >= buffered_from && !needs_backfill && self.progress.pass.is_none();
        let starts_pass = is_idle && is_loaded && needs_pass(link, view, header);
        if starts_pass {
            self.progress.pass =
                Some((link.ctx.next_base(view, link.ctx.journal.keys.current().id), None));
            self.progress.pass_start = link.ctx.queue.outbox.lock().stored_end();
        }
        if starts_pass || (needs_backfill && !self.progress.has_backfill_cancels) {
            self.progress.cancels_from_ms = Some(link.ctx.journal.wall_ms());
        }
        self.progress.has_backfill_cancels = needs_backfill;
        let (purpose, order) = if coverage.end < buffered_from {
            (Purpose::CatchUp(buffered_from), PageOrder::Lsn(coverage.end..buffered_from))
        } else if let Some(from_ms) = self.progress.cancels_from_ms {
            self.start_listing(Purpose::Cancels, list_cancels(link.clone(), from_ms));
            return starts_pass;
        } else if needs_backfill {
            (Purpose::Backfill(coverage.start), PageOrder::Lsn(coverage.filled..coverage.start))
        } else if let Some((_, cursor)) = self.progress.pass {
            (Purpose::Compaction, PageOrder::Due(cursor))
        } else {
            return false;
        };
        let is_catch_up = matches!(purpose, Purpose::CatchUp(_));
        if is_catch_up {
            self.not_before = self.not_before.min(now + POLL_INTERVAL);
        }
        let keeps_base = !is_catch_up && link.can_keep_base(header);
        self.start_listing(purpose, list(link.clone(), order, purpose, keeps_base));
        self.changed = HashSet::new();
        starts_pass
    }

    fn start_listing(
        &mut self,
        purpose: Purpose,
        list: impl Future<Output = anyhow::Result<Page>> + Send + 'static,
    ) {
        let delay = self.not_before.saturating_sub(since_boot());
        let task = spawn_boxed(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            list.await
        });
        self.listing = Some((purpose, AbortOnDropHandle::new(task)));
    }

    fn collect_listing(&mut self, ctx: &QueueContext) {
        let Some((purpose, task)) = self.listing.take_if(|(_, task)| task.is_finished()) else {
            return;
        };
        let problem = match tokio::task::unconstrained(task).now_or_never() {
            Some(Ok(Ok(page))) => {
                let stored_end = ctx.queue.outbox.lock().stored_end();
                self.page = Some((purpose, Page { stored_end, ..page }));
                None
            }
            Some(Ok(Err(err))) => Some(format!("{err:#}")),
            _ => Some("the listing was interrupted".to_owned()),
        };
        if problem.is_some() {
            self.not_before = since_boot() + ctx.journal.settings.lease;
        }
        let previous =
            std::mem::replace(&mut ctx.queue.diagnostics.lock().rewrite_problem, problem.clone());
        if let Some(cause) = problem
            && previous.is_none()
        {
            let journal = &ctx.queue.journal;
            let broker = &ctx.queue.broker;
            tracing::warn!(journal, broker, cause, "cannot write pending messages to the journal");
        }
    }

    fn check_expiry(&mut self, link: &Link, header: &EntryHeader) {
        if let Some(task) = self.expiry_check.take_if(|task| task.is_finished())
            && let Some(Ok(Ok((min, _)))) = tokio::task::unconstrained(task).now_or_never()
        {
            link.ctx.queue.set_expired_base(header.base.offset < min);
            self.progress.pass.take_if(|(base, _)| base.offset < min).inspect(|_| {
                self.listing = None;
                self.page = None;
            });
        }
        if since_boot() >= self.next_expiry_check {
            self.next_expiry_check =
                since_boot() + link.ctx.journal.settings.lease * EXPIRY_CHECK_LEASES;
            let connection = Arc::clone(&link.connection);
            let task = spawn_boxed(async move { connection.bounds().await });
            self.expiry_check = Some(AbortOnDropHandle::new(task));
        }
    }
}

/// Lists a page. Except for a catch-up, fails unless the broker has room for it. With
/// `keeps_base`, fails if messages cannot be read: the queue may have their only copies.
async fn list(
    link: Link,
    order: PageOrder,
    purpose: Purpose,
    keeps_base: bool,
) -> anyhow::Result<Page> {
    let store = link.ctx.journal.store();
    if keeps_base {
        store.check_none_set_aside()?;
    }
    let is_catch_up = matches!(purpose, Purpose::CatchUp(_));
    let scan = link.ctx.queue.page(order).with_bodies(true).with_urgency(is_catch_up);
    let page = store.scan(scan).await?;
    if let Some(loss) = page.losses.first() {
        // Only a compaction drops the journal's copies of the unreadable messages.
        ensure!(
            !keeps_base || purpose != Purpose::Compaction,
            "{loss}. The journal may have the only copies: restart on an empty data directory to \
             recover them"
        );
        tracing::error!(%loss, "cannot write some messages to the journal");
    }
    let bytes: usize =
        page.messages.iter().map(|(_, it)| it.hold.body.len() + it.hold.header.len()).sum();
    if !is_catch_up {
        check_room(&link, bytes).await?;
    }
    Ok(Page { messages: page.messages.into(), next: page.next, ..Page::default() })
}

async fn list_cancels(link: Link, from_ms: EpochMs) -> anyhow::Result<Page> {
    let store = link.ctx.journal.store();
    // A cancel whose tombstone precedes the new base may still be queued.
    store.sync().await?;
    let (cancels, next_ms) = store.list_cancels(&link.ctx.queue.lane_broker, from_ms).await?;
    check_room(&link, 2 * size_of_val(cancels.as_slice())).await?;
    Ok(Page { cancels, next: next_ms.map(|due_ms| (due_ms, Lsn(0))), ..Page::default() })
}

async fn check_room(link: &Link, bytes: usize) -> anyhow::Result<()> {
    let max_percent = link.ctx.journal.settings.max_disk_percent;
    if bytes <= NEGLIGIBLE_BYTES || max_percent >= 100 {
        return Ok(());
    }
    let unknown =
        "the broker does not report its disk usage; --journal-max-disk 100 skips the check";
    let percent = 100.0 * link.connection.disk_usage().await?.context(unknown)?;
    ensure!(
        percent < f64::from(max_percent),
        "the broker's disk is {percent:.0}% full, and --journal-max-disk is {max_percent}: free \
         space there"
    );
    Ok(())
}

fn needs_pass(link: &Link, view: &QueueView, header: &EntryHeader) -> bool {
    // A tombstone is less than twice as large as its cancel record.
    let cancel_bytes = 2 * link.ctx.journal.store().cancel_bytes();
    let stored = *link.ctx.queue.stored.lock();
    let needed_bytes = stored.totals.bytes + cancel_bytes;
    let max_bytes = MAX_REPLAY_FACTOR * needed_bytes + REPLAY_SLACK_BYTES;
    let is_too_long = stored.replay_bytes.min(header.replay_bytes()) > max_bytes;
    link.ctx.queue.commands.wants_compaction.swap(false, Ordering::AcqRel)
        || is_too_long
        || link.is_base_outdated(view, header)
}
