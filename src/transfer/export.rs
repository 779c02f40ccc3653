//! Builds the pages of an export. A message that stays pending throughout appears exactly once.

use std::collections::{BTreeMap, HashSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::TransferError;
use super::export_cursor::{ExportCursor, ExportProgress, ExportState};
use super::lines::{MAX_PAGE_BYTES, encode_page};
use crate::metrics::Metrics;
use crate::store::{
    Filter, Found, Held, LookupError, Loss, Lsn, Place, Rescheduled, RunningExport, Scan,
};
use crate::timers::{Selection, Timer, TimerService};
use crate::util::background::run_in_background;

/// Above this many accepted messages per second, an export sleeps two thirds of the time.
const BUSY_RATE: f64 = 10_000.0;
const MAX_CONCURRENT_LOOKUPS: usize = 32;

pub(crate) struct ExportPage {
    pub(crate) lines: Vec<u8>,
    pub(crate) next: Option<ExportCursor>,
    /// Whether this page or an earlier one has left something out.
    pub(crate) is_partial: bool,
}

/// The messages of one page: after the cursor and up to `next`, by their places at the start of the
/// export.
struct PageMessages {
    messages: BTreeMap<Place, Held>,
    next: Option<Place>,
    losses: Vec<Loss>,
}

/// Returns the page after `cursor`. The selection's due times apply unless the cursor has its own.
/// A page can be empty although it is not the last.
pub(crate) async fn export(
    timers: &TimerService,
    metrics: &Metrics,
    Selection { mut filter, criteria }: Selection,
    cursor: Option<ExportCursor>,
    limit: usize,
) -> Result<ExportPage, TransferError> {
    let started = Instant::now();
    let accepted = metrics.store_accepted.get();
    let after = cursor.map(|cursor| cursor.after);
    let (mut progress, earlier_losses) = begin_page(timers, &mut filter, cursor).await?;
    let PageMessages { mut messages, next, losses } =
        select(timers, progress.export, &filter, after, limit).await?;
    let account = timers.settings.account.clone();
    let encode = move || {
        messages.retain(|_, held| criteria.matches(&held.hold));
        let first = messages.values().take(limit);
        let page = encode_page(first, account.as_deref());
        let last = messages.keys().take(page.messages).next_back().copied();
        let is_cut = page.messages < messages.len();
        (page, if is_cut { last } else { next })
    };
    let (page, next) =
        run_in_background(encode).await.map_err(|err| LookupError::Io(err.to_string()))?;

    let losses = earlier_losses.iter().chain(&losses).map(Loss::to_string);
    let losses: Vec<_> = losses.chain(page.failures).collect();
    if let Some(loss) = losses.first() {
        if progress.state == ExportState::Intact {
            tracing::error!(loss, "an export is incomplete");
        }
        progress.state = ExportState::Partial;
        timers.store.exports().add_losses(progress.export.id, losses);
    }
    let is_partial = progress.state == ExportState::Partial;
    let next = next_cursor(next, progress);
    if after.is_none() && next.is_none() {
        timers.store.exports().end(progress.export.id);
    }
    let elapsed = started.elapsed();
    if (metrics.store_accepted.get() - accepted) as f64 > BUSY_RATE * elapsed.as_secs_f64() {
        sleep(2 * elapsed).await;
    }
    Ok(ExportPage { lines: page.lines, next, is_partial })
}

/// Begins or resumes the export, and applies its range of due times to `filter`.
async fn begin_page(
    timers: &TimerService,
    filter: &mut Filter,
    cursor: Option<ExportCursor>,
) -> Result<(ExportProgress, Vec<Loss>), TransferError> {
    let store = &timers.store;
    let Some(ExportCursor { after, progress: Some(progress) }) = cursor else {
        let export =
            store.current().begin_export(filter.due_ms.clone(), cursor.map(|it| it.after))?;
        let end_ms = filter.due_ms.end;
        return Ok((ExportProgress { export, end_ms, state: ExportState::Intact }, Vec::new()));
    };
    if progress.state == ExportState::Failed {
        let losses = store.exports().add_losses(progress.export.id, Vec::new());
        let cause = if losses.is_empty() {
            "the proxy's log names what is left out".to_owned()
        } else {
            losses.to_string()
        };
        return Err(TransferError::PartialExport(cause));
    }
    filter.due_ms = after.0..progress.end_ms;
    let resumed = store.current().resume_export(progress.export, filter, after).await?;
    let (export, losses) = resumed.ok_or(TransferError::ExpiredCursor)?;
    Ok((ExportProgress { export, ..progress }, losses))
}

fn next_cursor(next: Option<Place>, mut progress: ExportProgress) -> Option<ExportCursor> {
    if next.is_none() && progress.state == ExportState::Partial {
        progress.state = ExportState::Failed;
        return Some(ExportCursor { after: (progress.end_ms, Lsn(0)), progress: Some(progress) });
    }
    Some(ExportCursor { after: next?, progress: Some(progress) })
}

async fn select(
    timers: &TimerService,
    export: RunningExport,
    filter: &Filter,
    after: Option<Place>,
    limit: usize,
) -> Result<PageMessages, TransferError> {
    let store = &timers.store;
    let scan = Scan::new(filter, after, limit).with_bodies(true).before(export.start);
    let page = store.current().scan(scan).await?;
    // Read this after the scan, so that it includes every rescheduled message that the scan missed.
    // The two may overlap.
    let replaced = store.exports().replaced(export.id, after, limit + 1);
    let mut replaced = replaced.ok_or(TransferError::ExpiredCursor)?;
    let mut next = page.next;
    replaced.retain(|(place, _)| next.is_none_or(|next| *place <= next));
    let count = count_fitting(&replaced, limit);
    if count < replaced.len() {
        replaced.truncate(count);
        next = replaced.last().map(|(place, _)| *place);
    }
    let listed = page.messages.into_iter().map(|(lsn, held)| ((held.hold.due_ms, lsn), held));
    let mut messages: BTreeMap<_, _> =
        listed.filter(|(place, _)| next.is_none_or(|next| *place <= next)).collect();
    replaced.retain(|(place, _)| !messages.contains_key(place));
    let rescheduled = read_rescheduled(timers, replaced).await?;
    messages.extend(
        rescheduled.into_iter().filter(|(_, held)| filter.has_topic(&held.hold.lane.topic)),
    );
    Ok(PageMessages { messages, next, losses: page.losses })
}

/// How many of the messages fit a page; at least one, if there is any.
fn count_fitting(replaced: &[(Place, Rescheduled)], limit: usize) -> usize {
    let mut bytes = 0;
    let fitting = replaced.iter().take(limit).take_while(|(_, message)| {
        let has_room = bytes < MAX_PAGE_BYTES;
        bytes += message.len as usize;
        has_room
    });
    fitting.count()
}

/// Reads the latest record of each message that may still be pending.
async fn read_rescheduled(
    timers: &TimerService,
    replaced: Vec<(Place, Rescheduled)>,
) -> Result<Vec<(Place, Held)>, LookupError> {
    let lookups = stream::iter(replaced).map(|(place, message)| async move {
        let found = timers.store.current().find_record(message.id).await?;
        Ok::<_, LookupError>(found.map(|(lsn, held)| (place, Found { lsn, held })))
    });
    let found: Vec<_> = lookups.buffered(MAX_CONCURRENT_LOOKUPS).try_collect().await?;
    let mut states: Vec<_> =
        found.iter().flatten().map(|(_, it)| Timer::from(it.clone())).collect();
    timers.inspect(&mut states).await;
    let pending: HashSet<_> =
        states.iter().filter(|it| it.state.may_be_held()).map(|it| it.local_id).collect();
    let found = found.into_iter().flatten().filter(|(_, it)| pending.contains(&it.held.id));
    Ok(found.map(|(place, it)| (place, it.held)).collect())
}
