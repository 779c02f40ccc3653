//! Moves the messages of a permanent redirect to the target's journal, so that their original
//! broker can be removed.
//!
//! ```text
//! withdraw ─► hold a replacement for the target ─► its journal has it ─► complete the original
//! ```
//!
//! A message is always in at least one journal. After a crash it may be in both, with one id, so
//! every request finds both. The next pass recognizes the replacement, and only completes the
//! original.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::dedup::{self, Duplicates};
use crate::dispatch::failover::Route;
use crate::journal::{Journal, Reassignment};
use crate::remoting::code::response::{SUCCESS, TOPIC_NOT_EXIST};
use crate::store::{
    Found, Held, Hold, Lsn, Mark, Origin, Outcome, PageOrder, Scan, TimerId, WithdrawnMessage,
};
use crate::timers::{Timer, TimerService, TimerState, text};
use crate::upstream::nameservers::NameServers;
use crate::upstream::probe::new_topics::NewTopics;

/// The number of messages withdrawn at a time.
const BATCH_MESSAGES: usize = 500;
/// Messages whose due time is this close are left to be delivered.
const DUE_MARGIN_MS: u64 = 5_000;
/// How often a pass tries to reassign a series.
const MAX_SERIES_ATTEMPTS: usize = 5;
/// A pass scans every index, so the pause after it is a multiple of its duration.
const PAUSE_FACTOR: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(10);
const COMPLETION_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Reassigner {
    pub(crate) timers: Arc<TimerService>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) nameservers: NameServers,
    pub(crate) new_topics: NewTopics,
    /// This proxy's identity, which the history records as the new owner of each message.
    pub(crate) owner: String,
}

impl Reassigner {
    /// Producers may still send to a redirected broker, so the passes never end.
    pub(crate) async fn run(self) {
        loop {
            let started = Instant::now();
            for reassignment in self.journal.reassignments() {
                let result = self.run_pass(&reassignment).await;
                reassignment.report(result);
            }
            sleep((started.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        }
    }

    async fn run_pass(&self, reassignment: &Reassignment) -> anyhow::Result<()> {
        self.journal.check_reassignment(reassignment)?;
        let mut writable_topics = HashMap::new();
        match reassignment.is_for_series {
            true => self.reassign_series(reassignment, &mut writable_topics).await?,
            false => self.reassign_all(reassignment, &mut writable_topics).await?,
        }
        if let Some(topic) = writable_topics.iter().filter(|(_, it)| !**it).map(|(it, _)| it).min()
        {
            bail!("the topic {} is not writable there; change its permission", text(topic));
        }
        Ok(())
    }

    async fn reassign_series(
        &self,
        reassignment: &Reassignment,
        writable_topics: &mut HashMap<Bytes, bool>,
    ) -> anyhow::Result<()> {
        let store = &self.timers.store;
        let source = Some(reassignment.source());
        let series = store.current().list_series(None, source, None, usize::MAX).await?;
        store.count_ended_series(series.len());
        for batch in series.chunks(BATCH_MESSAGES) {
            // A series that advances during an attempt has a new record, and needs another one.
            for _ in 0..MAX_SERIES_ATTEMPTS {
                let lookups = batch.iter().map(|(_, id)| store.raw().find_record(*id));
                let mut records =
                    Vec::from_iter(try_join_all(lookups).await?.into_iter().flatten());
                records.retain(|(_, it)| it.hold.lane.broker == reassignment.source());
                if records.is_empty() {
                    break;
                }
                self.reassign_page(records, reassignment, writable_topics).await?;
                sleep(COMPLETION_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn reassign_all(
        &self,
        reassignment: &Reassignment,
        writable_topics: &mut HashMap<Bytes, bool>,
    ) -> anyhow::Result<()> {
        self.copy_cancels(reassignment).await?;
        let mut first_loss = None;
        let mut cursor = Some(None);
        let end = self.timers.store.log_end();
        while let Some(after) = cursor {
            let scan = Scan::of_broker(reassignment.source().to_owned(), PageOrder::Due(after));
            let mut page = self
                .timers
                .store
                .raw()
                .scan(scan.before(end).with_bodies(true))
                .await?
                .check_completions()?;
            self.reassign_page(page.messages, reassignment, writable_topics).await?;
            first_loss = first_loss.or(page.losses.pop());
            cursor = page.next.map(Some);
        }
        first_loss.map_or(Ok(()), |loss| Err(anyhow!("{loss}")))
    }

    async fn reassign_page(
        &self,
        mut messages: Vec<(Lsn, Held)>,
        reassignment: &Reassignment,
        writable_topics: &mut HashMap<Bytes, bool>,
    ) -> anyhow::Result<()> {
        for topic in messages.iter().map(|(_, held)| &held.hold.lane.topic) {
            if !writable_topics.contains_key(topic) {
                let is_writable = self.prepare_topic(topic, reassignment.target()).await?;
                writable_topics.insert(Bytes::copy_from_slice(topic), is_writable);
            }
        }
        messages.retain(|(_, held)| writable_topics[&held.hold.lane.topic]);
        for batch in messages.chunks(BATCH_MESSAGES) {
            self.reassign(batch, reassignment).await?;
            let bytes: usize =
                batch.iter().map(|(_, it)| it.hold.body.len() + it.hold.header.len()).sum();
            sleep(Duration::from_secs_f64(bytes as f64 / self.journal.rewrite_rate() as f64)).await;
        }
        Ok(())
    }

    /// Copies the cancel records to the target. Without them, an import could restore cancelled
    /// messages once the source queue and this disk are gone.
    async fn copy_cancels(&self, reassignment: &Reassignment) -> anyhow::Result<()> {
        let store = &self.timers.store;
        let target = reassignment.target();
        let mut cursor = Some(self.timers.now_ms());
        while let Some(from_ms) = cursor {
            let (mut records, next_ms) =
                store.list_cancels(Some(reassignment.source()), from_ms).await?;
            let (known, known_until_ms) = store.list_cancels(Some(target), from_ms).await?;
            // The two pages may end at different times.
            cursor = next_ms.into_iter().chain(known_until_ms).min();
            records.retain(|it| cursor.is_none_or(|end_ms| it.latest_due_ms < end_ms));
            let known: HashSet<_> = known.iter().map(|it| (it.key, it.floor_time())).collect();
            let missing = records.iter().filter(|it| !known.contains(&(it.key, it.floor_time())));
            let missing: Vec<_> = missing.map(|record| record.for_broker(target)).collect();
            for batch in missing.chunks(BATCH_MESSAGES) {
                // Append to the journal first, because the next pass skips records that are in the
                // store. Append again afterwards, in case a compaction started in between.
                self.journal.add_cancels(&[target.to_owned()], batch).await?;
                store.add_cancels(batch.to_vec()).await?;
                self.journal.add_cancels(&[target.to_owned()], batch).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the topic can be redirected to `target`. If it is missing there, allows
    /// delivery to create it.
    async fn prepare_topic(&self, topic: &[u8], target: &str) -> anyhow::Result<bool> {
        let response = self.nameservers.route(topic).await?;
        let route = match response.header.code {
            SUCCESS => Route::read(&response.body)?,
            TOPIC_NOT_EXIST => Route::default(),
            code => bail!("the name server returned code {code} for the topic {}", text(topic)),
        };
        if route.write_queues(target).is_none() {
            self.new_topics.insert(target, topic);
            ensure!(self.new_topics.wait_saved().await, "cannot write new-topics.json");
        }
        Ok(!route.is_unwritable(target))
    }

    async fn reassign(
        &self,
        batch: &[(Lsn, Held)],
        reassignment: &Reassignment,
    ) -> anyhow::Result<()> {
        let store = &self.timers.store;
        let earlier = self.find_replacements(batch, reassignment.target()).await?;
        self.journal.check_reassignment(reassignment)?;
        if let Some(rejection) = store.rejection() {
            bail!(rejection);
        }
        let withdrawn = join_all(batch.iter().map(|(lsn, held)| self.withdraw(*lsn, held))).await;
        // Check again: a delivery in flight can delay a withdrawal for longer than a lease.
        if let Err(cause) = self.journal.check_reassignment(reassignment) {
            withdrawn.into_iter().flatten().flatten().for_each(WithdrawnMessage::put_back);
            bail!(cause);
        }
        // Submit in batch order, to preserve the delivery order.
        let start = |(original, earlier): (anyhow::Result<Option<WithdrawnMessage>>, _)| {
            let started = original.transpose()?.map(|it| self.replace(it, earlier, reassignment));
            Some(async { started?.await })
        };
        let started: Vec<_> = withdrawn.into_iter().zip(earlier).filter_map(start).collect();
        join_all(started).await.into_iter().collect()
    }

    /// For each message, the replacement that an interrupted pass has stored.
    async fn find_replacements(
        &self,
        batch: &[(Lsn, Held)],
        target: &str,
    ) -> anyhow::Result<Vec<Option<Timer>>> {
        let origins_of = |held: &Held| -> Vec<_> {
            let earlier = Mark::all(&held.hold.keys).filter_map(Mark::into_origin);
            earlier.chain([Origin::new(held.id, &held.hold)]).collect()
        };
        let origins: Vec<_> = batch.iter().map(|(_, held)| origins_of(held)).collect();
        let topics = batch.iter().map(|(_, held)| &held.hold.lane.topic[..]);
        let wanted: Vec<_> = topics.zip(origins.iter().map(Vec::as_slice)).collect();
        let found = dedup::find(&self.timers, &wanted).await?;
        Ok(batch
            .iter()
            .zip(found)
            .map(|((_, held), found)| replacement_among(found, held, target))
            .collect())
    }

    /// Returns `None` if the message is skipped in favor of its delivery or another request.
    async fn withdraw(&self, lsn: Lsn, held: &Held) -> anyhow::Result<Option<WithdrawnMessage>> {
        let is_in_doubt = self.timers.in_doubt.load().iter().any(|it| it.ids.contains(&held.id));
        let is_due_soon = held.hold.due_ms.abs_diff(self.timers.now_ms()) <= DUE_MARGIN_MS;
        // A series does not leave by its delivery.
        if is_in_doubt || (is_due_soon && !held.hold.is_series()) {
            return Ok(None);
        }
        self.timers.store.begin_change(held).map(drop)?;
        let maybe_sent = self.timers.maybe_sent_before_start(lsn, &held.hold);
        Ok(self.timers.store.withdraw_for_transfer(lsn, held.clone(), maybe_sent).await?)
    }

    /// Queues the replacement at once. The future completes the original, or puts it back.
    fn replace(
        &self,
        original: WithdrawnMessage,
        earlier: Option<Timer>,
        reassignment: &Reassignment,
    ) -> impl Future<Output = anyhow::Result<()>> {
        let hold = original.held().reassigned_to(reassignment.target());
        let stored = match earlier {
            Some(timer) => self.adopt(timer, hold.is_maybe_sent()).boxed(),
            None => {
                let outcome = self.timers.store.submit_async(hold.clone());
                outcome.map(|outcome| record_of(hold, outcome)).boxed()
            }
        };
        async move {
            match stored.await {
                Ok(record) => self.complete(original, &record, reassignment).await,
                Err(err) => {
                    original.put_back();
                    Err(err)
                }
            }
        }
    }

    /// Reuses the replacement from an interrupted pass. `maybe_sent` means that a delivery of the
    /// original was attempted, possibly after the replacement was stored.
    async fn adopt(&self, earlier: Timer, maybe_sent: bool) -> anyhow::Result<Found> {
        let record = match earlier.state {
            TimerState::Delivered => earlier.record,
            TimerState::Held if maybe_sent => {
                self.mark_maybe_sent(earlier.local_id).await?;
                // A new record is adopted by the next pass.
                earlier.record.filter(|it| it.held.hold.is_maybe_sent())
            }
            TimerState::Held => earlier.record,
            _ => None,
        };
        record.context("a message is being changed")
    }

    /// Waits, without a timeout, until the target's journal has the replacement, and then completes
    /// the original. If the original is put back instead, its cancel can no longer be confirmed:
    /// the cancel's lookup may have missed the replacement.
    async fn complete(
        &self,
        original: WithdrawnMessage,
        replacement: &Found,
        reassignment: &Reassignment,
    ) -> anyhow::Result<()> {
        while let Err(cause) = self.journal.confirm_pending(replacement).await
            && !reassignment.has_lost_source()
            && !reassignment.has_lost_target()
        {
            reassignment.report(Err(cause.into()));
            sleep(MIN_PAUSE).await;
        }
        if reassignment.has_lost_target() {
            original.put_back_as_maybe_sent();
            bail!("the journal on {} was interrupted", reassignment.target());
        }
        let store = &self.timers.store;
        let id = original.held().id;
        store.exports().forget_all();
        store.previews().end_all();
        original.transferred_to(&self.owner);
        while store.is_withdrawn(id) {
            sleep(COMPLETION_POLL_INTERVAL).await;
        }
        if reassignment.has_lost_source() {
            self.mark_maybe_sent(replacement.held.id).await?;
        }
        Ok(())
    }

    async fn mark_maybe_sent(&self, id: TimerId) -> anyhow::Result<()> {
        let store = &self.timers.store;
        let unmarked =
            store.raw().find_record(id).await?.filter(|(_, held)| !held.hold.is_maybe_sent());
        if let Some((lsn, held)) = unmarked
            && let Some(message) = store.withdraw_for_transfer(lsn, held, true).await?
        {
            message.put_back();
        }
        Ok(())
    }
}

/// Fails only if nothing was stored.
fn record_of(hold: Hold, outcome: Option<Outcome>) -> anyhow::Result<Found> {
    match outcome.context("the store has closed")? {
        Outcome::Held(id) | Outcome::Unconfirmed { id, .. } | Outcome::Unjournaled(id) => {
            Ok(Found { lsn: Lsn(id.0), held: Held { id, hold } })
        }
        Outcome::Refused(cause) => Err(cause.into()),
    }
}

/// Finds the replacement of `original`. Ignores one that was transferred or cancelled, because an
/// import may have restored the original since.
fn replacement_among(found: Duplicates, original: &Held, target: &str) -> Option<Timer> {
    let is_later = |record: &Found| {
        let hold = &record.held.hold;
        hold.lane.broker_name() == target && hold.reassignments() > original.hold.reassignments()
    };
    let mut timers = found.matches.into_iter().map(|it| it.timer);
    timers.find(|it| {
        it.record.iter().any(is_later)
            && (it.state.may_be_held() || it.state == TimerState::Delivered)
    })
}
