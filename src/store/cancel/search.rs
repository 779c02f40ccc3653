//! Searches and adds cancel records. Every operation that adds a message checks them, except a
//! send.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

use crate::clock::EpochMs;
use crate::domain::ending::NameEnding;
use crate::store::cancel_record::{CHECK_BACK_WINDOWS_MS, CancelCause, CancelRecord, CancelSearch};
use crate::store::error::HoldError;
use crate::store::far::CancelHorizon;
use crate::store::handle::Store;
use crate::store::keys::message_key::MessageKey;
use crate::store::marks::Origin;
use crate::store::message::{Lsn, TimerId};
use crate::store::query::key_index::MIN_INDEXED_BYTES;
use crate::store::query::{Finder, Found, LookupError, lookup_io_error};
use crate::store::queues::to_writer::QueuedCancel;

/// How far a producer's clock may be ahead, or the proxy's may have been set back.
const CLOCK_MARGIN_MS: i64 = 3_600_000;

/// After the proxy's clock has been corrected, how far a producer's may be ahead of it.
const PRODUCER_CLOCK_MARGIN_MS: i64 = 60_000;

/// A page takes about 72 MiB. Smaller ones would be slower, because each reads its files in full.
const MAX_PAGE_RECORDS: usize = 1 << 20;

pub(in crate::store) const ALL_TIMES: Range<EpochMs> = EpochMs::MIN..EpochMs::MAX;

/// The result of a search by key.
#[derive(Debug, Default)]
pub(crate) struct CancelMatches {
    by_key: HashMap<MessageKey, Vec<CancelRecord>>,
    pub(crate) horizon: CancelHorizon,
    /// All records of [`CancelCause::Unrecorded`].
    unrecorded: Vec<CancelRecord>,
}

/// What the stored floors of a name say.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameFloors {
    /// The time of the highest one, or zero.
    pub(crate) time: u64,
    /// The latest completion that they record, or zero.
    pub(crate) ended_ms: EpochMs,
    pub(crate) has_untimed_ending: bool,
    pub(crate) may_be_lost: bool,
}

impl CancelMatches {
    pub(crate) fn has_lost_floors(&self, now_ms: EpochMs) -> bool {
        self.horizon.own_ms.max(self.horizon.imported_ms) > now_ms
    }

    pub(crate) fn of(&self, key: MessageKey) -> &[CancelRecord] {
        self.by_key.get(&key).map_or(&[], Vec::as_slice)
    }

    /// Whether a release without cancel records may have had the message, here or at a former owner.
    pub(crate) fn is_unrecorded(&self, origin: &Origin) -> bool {
        self.unrecorded.iter().any(|record| record.covers(origin))
    }
}

/// Collects the records with the earliest due times. The cursor is a time, so the records of one
/// millisecond stay together even if they exceed the limit.
struct CancelPage {
    records: Vec<CancelRecord>,
    limit: usize,
    /// The due time from which records are left to the next page.
    next_ms: Option<EpochMs>,
}

impl CancelPage {
    fn add(&mut self, record: CancelRecord) {
        if self.next_ms.is_some_and(|next_ms| record.latest_due_ms >= next_ms) {
            return;
        }
        self.records.push(record);
        if self.records.len() >= self.limit {
            let kept = self.limit / 4 * 3;
            let (_, last, _) =
                self.records.select_nth_unstable_by_key(kept - 1, |it| it.latest_due_ms);
            let next_ms = last.latest_due_ms.saturating_add(1);
            self.records.retain(|it| it.latest_due_ms < next_ms);
            self.next_ms = Some(next_ms);
            if self.records.len() > kept.midpoint(self.limit) {
                // Too many records have one due time.
                self.limit *= 2;
            }
        }
    }
}

impl Store {
    /// Finds the records of these messages.
    pub(crate) async fn find_cancels(
        &self,
        keys: HashSet<MessageKey>,
    ) -> Result<CancelMatches, LookupError> {
        let searches = keys.iter().copied().map(CancelSearch::Key).collect();
        let is_wanted = move |record: &CancelRecord| {
            record.cause == CancelCause::Unrecorded || keys.contains(&record.key)
        };
        let (records, horizon) = self.scan_cancels(Some(searches), ALL_TIMES, is_wanted).await?;
        let mut matches = CancelMatches { horizon, ..CancelMatches::default() };
        for record in records.into_iter().chain(self.own_unrecorded_marker()?) {
            match record.cause {
                CancelCause::Unrecorded => matches.unrecorded.push(record),
                _ => matches.by_key.entry(record.key).or_default().push(record),
            }
        }
        Ok(matches)
    }

    /// Returns one result for each topic and name.
    pub(crate) async fn find_floors(
        &self,
        names: &[(&str, &str)],
    ) -> Result<Vec<NameFloors>, LookupError> {
        // The floor of a message that has just been delivered may still be queued. A full disk
        // could block the sync.
        if self.rejection().is_none() {
            self.sync().await?;
        }
        let key_of = |(topic, name): &(&str, &str)| CancelRecord::name_key(topic.as_bytes(), name);
        let matches = self.find_cancels(names.iter().map(key_of).collect()).await?;
        let may_be_lost = matches.has_lost_floors(self.shared.history.now_ms());
        let summary = |records: &[CancelRecord]| NameFloors {
            time: records.iter().filter_map(CancelRecord::floor_time).max().unwrap_or(0),
            ended_ms: records.iter().filter_map(CancelRecord::ended_by_ms).max().unwrap_or(0),
            has_untimed_ending: records.iter().any(CancelRecord::is_untimed_ending),
            may_be_lost,
        };
        Ok(names.iter().map(|name| summary(matches.of(key_of(name)))).collect())
    }

    /// For each topic and name, how its last message has completed. Also returns whether a floor
    /// that would tell may be missing.
    pub(crate) async fn find_endings(
        &self,
        names: &[(&str, &str)],
    ) -> Result<(Vec<Option<NameEnding>>, bool), LookupError> {
        // As for `find_floors`.
        let can_sync = matches!(self.rejection(), None | Some(HoldError::Full { .. }));
        if can_sync {
            self.sync().await?;
        }
        let key_of = |(topic, name): &(&str, &str)| CancelRecord::name_key(topic.as_bytes(), name);
        let matches = self.find_cancels(names.iter().map(key_of).collect()).await?;
        let now_ms = self.shared.history.now_ms();
        let last = |key| matches.of(key).iter().filter_map(|it| it.ending(now_ms)).max();
        let has_lost_floors = matches.has_lost_floors(now_ms);
        Ok((names.iter().map(|name| last(key_of(name))).collect(), has_lost_floors || !can_sync))
    }

    /// Finds how these records were withdrawn, by their position.
    pub(crate) async fn find_cancelled(
        &self,
        records: &[&Found],
    ) -> Result<HashMap<Lsn, CancelCause>, LookupError> {
        let due_times: HashMap<_, _> =
            records.iter().map(|it| (it.lsn, it.held.hold.latest_due_ms())).collect();
        let (Some(first_ms), Some(last_ms)) = (due_times.values().min(), due_times.values().max())
        else {
            return Ok(HashMap::new());
        };
        let due_ms = *first_ms..last_ms.saturating_add(1);
        let is_wanted = move |it: &CancelRecord| {
            let has_result = matches!(it.cause, CancelCause::Completed(_));
            (has_result || it.is_unconfirmed()) && due_times.contains_key(&it.place.1)
        };
        let key_of = |it: &&Found| CancelSearch::Key(MessageKey::of(it.held.id, &it.held.hold));
        let searches = records.iter().map(key_of).chain([CancelSearch::Transient]).collect();
        let (mut records, _) = self.scan_cancels(Some(searches), due_ms, is_wanted).await?;
        // A result replaces the unconfirmed cancel.
        records.sort_by_key(|record| !record.is_unconfirmed());
        Ok(records.iter().map(|record| (record.place.1, record.cause)).collect())
    }

    /// Whether a message with one of these transaction marks was cancelled or transferred. `None`:
    /// the cancel files that would say so are missing or corrupt.
    pub(crate) async fn has_withdrawn_transaction(
        &self,
        topic: &[u8],
        marks: &[String],
        born_ms: EpochMs,
    ) -> Result<Option<bool>, LookupError> {
        let now_ms = self.shared.history.now_ms();
        let [_, longest_ms] = CHECK_BACK_WINDOWS_MS;
        // The earliest withdrawal whose record must still exist.
        let earliest_ms = born_ms.min(now_ms).saturating_sub(CLOCK_MARGIN_MS);
        let earliest_ms = earliest_ms.max(now_ms.saturating_sub(longest_ms));
        let written_ms = born_ms.saturating_sub(PRODUCER_CLOCK_MARGIN_MS);
        for window_ms in CHECK_BACK_WINDOWS_MS {
            let keys: Vec<_> =
                marks.iter().map(|mark| CancelRecord::transaction_key(topic, mark)).collect();
            let searches = keys.iter().copied().map(CancelSearch::Key).collect();
            let is_wanted = move |it: &CancelRecord| {
                it.is_transaction() && (keys.contains(&it.key) || it.is_transaction_gap())
            };
            let until_ms = now_ms.saturating_add(window_ms + CLOCK_MARGIN_MS);
            let (records, horizon) =
                self.scan_cancels(Some(searches), EpochMs::MIN..until_ms, is_wanted).await?;
            if !records.iter().all(CancelRecord::is_transaction_gap) {
                return Ok(Some(true));
            }
            let needed_until_ms = written_ms.saturating_add(window_ms);
            let has_gap_marker = records.iter().any(|it| it.latest_due_ms >= needed_until_ms);
            let cancels = &self.shared.finder.key_index.latest()?.cancels;
            // A clock that was set back may be wrong, so this does not apply to short-lived records.
            let is_unexpired = window_ms == longest_ms && cancels.is_unexpired_since(written_ms);
            let lost_until_ms = if is_unexpired { horizon.damaged_ms } else { horizon.own_ms };
            if !has_gap_marker && lost_until_ms <= earliest_ms.saturating_add(window_ms) {
                return Ok(Some(false));
            }
        }
        Ok(None)
    }

    /// Returns a page of cancel records and the start of the next page. Pages are ranges of the
    /// latest due time; the first `from_ms` should be the current time. `broker` selects one broker
    /// field. Lost records are reported by gap markers, such as [`CancelRecord::forgotten`].
    pub(crate) async fn list_cancels(
        &self,
        broker: Option<&str>,
        from_ms: EpochMs,
    ) -> Result<(Vec<CancelRecord>, Option<EpochMs>), LookupError> {
        let next_ms = self.shared.finder.key_index.latest()?.cancels.next_end_ms(from_ms);
        let has_broker = broker.map(CancelRecord::has_broker);
        let select = move |record: &CancelRecord| {
            record.is_propagated() && has_broker.as_ref().is_none_or(|test| test(record))
        };
        let due_ms = from_ms..next_ms.unwrap_or(EpochMs::MAX);
        let (page, horizon) = self.read_cancel_page(None, due_ms, MAX_PAGE_RECORDS, select).await?;
        let next_ms = page.next_ms.or(next_ms);
        let mut records = page.records;
        records.extend(self.own_unrecorded_marker()?.filter(|_| next_ms.is_none()));
        // Each load of a journal adds its cancels again.
        records.sort_unstable_by_key(|record| {
            (record.key, record.migrated_id(), Reverse(record.latest_due_ms))
        });
        // A higher floor may be kept for a shorter time.
        records.dedup_by(|next, kept| {
            (next.key, next.migrated_id()) == (kept.key, kept.migrated_id())
                && kept.supersedes(next)
        });
        let lost_until_ms = horizon.own_ms.max(horizon.imported_ms);
        records.extend((lost_until_ms > from_ms).then(|| CancelRecord::forgotten(lost_until_ms)));
        let [_, longest_ms] = CHECK_BACK_WINDOWS_MS;
        let latest_ms = self.shared.history.now_ms().saturating_add(longest_ms);
        if horizon.damaged_ms > from_ms && from_ms <= latest_ms {
            records.push(CancelRecord::lost_transactions(horizon.damaged_ms.min(latest_ms)));
        }
        Ok((records, next_ms))
    }

    /// Returns the records that match `select`. With `keys`, records of other messages may be
    /// skipped.
    pub(crate) async fn select_cancels(
        &self,
        keys: Option<Vec<MessageKey>>,
        select: impl Fn(&CancelRecord) -> bool + Send + 'static,
    ) -> Result<Vec<CancelRecord>, LookupError> {
        let searches = keys.map(|keys| keys.into_iter().map(CancelSearch::Key).collect());
        Ok(self.scan_cancels(searches, ALL_TIMES, select).await?.0)
    }

    /// Returns the records that match `select` and have their latest due time in `due_ms`.
    /// `searches` must cover all of them. If it is `None`, the files in the range are read in full.
    pub(in crate::store) async fn scan_cancels(
        &self,
        searches: Option<Vec<CancelSearch>>,
        due_ms: Range<EpochMs>,
        select: impl Fn(&CancelRecord) -> bool + Send + 'static,
    ) -> Result<(Vec<CancelRecord>, CancelHorizon), LookupError> {
        let (page, horizon) = self.read_cancel_page(searches, due_ms, usize::MAX, select).await?;
        Ok((page.records, horizon))
    }

    async fn read_cancel_page(
        &self,
        mut searches: Option<Vec<CancelSearch>>,
        due_ms: Range<EpochMs>,
        limit: usize,
        select: impl Fn(&CancelRecord) -> bool + Send + 'static,
    ) -> Result<(CancelPage, CancelHorizon), LookupError> {
        let far = self.shared.far.upgrade().ok_or(LookupError::Busy)?;
        if let Some(searches) = &mut searches {
            searches.push(CancelSearch::Gaps);
            if self.cancel_bytes() >= MIN_INDEXED_BYTES {
                // After a restart, waiting for the index is faster than reading the files.
                let _is_ready = self.shared.finder.key_index.wait_caught_up().await;
            }
        }
        let is_indexed = searches.is_some();
        let scan = move |finder: &Finder| {
            // Read memory first, because a record enters the checkpoint before it leaves memory.
            let in_memory = &far.ctx.inbox.cancels;
            let recent =
                searches.as_ref().map_or_else(|| in_memory.all(), |it| in_memory.search(it));
            let checkpoint = finder.key_index.latest()?;
            let mut page = CancelPage { records: Vec::new(), limit, next_ms: None };
            let mut collect = |record: &CancelRecord| {
                let is_message = record.cause != CancelCause::Replaced;
                if is_message && due_ms.contains(&record.latest_due_ms) && select(record) {
                    page.add(*record);
                }
            };
            let wants_transient =
                searches.iter().flatten().any(|it| *it == CancelSearch::Transient);
            let mut blocks =
                searches.map(|it| finder.key_index.locate_cancels(&it)).unwrap_or_default();
            blocks.skips_transient = !wants_transient;
            let horizon = checkpoint
                .cancels
                .scan(&finder.files.dir, &recent, due_ms.clone(), &blocks, &mut collect)
                .map_err(|err| lookup_io_error(&err))?;
            Ok((page, horizon))
        };
        match is_indexed {
            true => self.shared.finder.run_lookup(scan).await,
            false => self.shared.finder.run_cancel_scan(scan).await,
        }
    }

    /// Adds records of messages that this store does not hold. Returns when they are durable.
    pub(crate) async fn add_cancels(&self, records: Vec<CancelRecord>) -> Result<(), HoldError> {
        self.shared.migration_end.include(&records);
        let now_ms = self.shared.history.now_ms();
        let records = records.into_iter().flat_map(|record| record.with_short_lived_copy(now_ms));
        let cancels = records.map(|record| QueuedCancel { due: None, record });
        self.request(|reply| {
            self.shared.queue.complete_durably(cancels, Box::new(|done| drop(reply.send(done))));
        })
        .await
    }

    /// The size of the checkpointed cancel records.
    pub(crate) fn cancel_bytes(&self) -> u64 {
        self.shared.finder.key_index.latest().map_or(0, |checkpoint| checkpoint.cancels.bytes())
    }

    /// Whether this store may have issued the id.
    pub(crate) fn has_issued(&self, id: TimerId) -> bool {
        self.shared.finder.files.dir.format.ids_before(self.log_end()).contains(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The due times in each page, with a limit of 16 records.
    fn pages(due_times: &[EpochMs]) -> Vec<Vec<EpochMs>> {
        let (mut pages, mut cursor) = (Vec::new(), Some(0));
        while let Some(from_ms) = cursor {
            let mut page = CancelPage { records: Vec::new(), limit: 16, next_ms: None };
            for due_ms in due_times.iter().filter(|it| **it >= from_ms) {
                page.add(CancelRecord::forgotten(*due_ms));
            }
            page.records.sort_by_key(|it| it.latest_due_ms);
            pages.push(page.records.iter().map(|it| it.latest_due_ms).collect());
            cursor = page.next_ms;
        }
        pages
    }

    #[test]
    fn pages_are_limited_and_have_each_record_once() {
        for step in [1, 37, 99] {
            let pages = pages(&Vec::from_iter((0..100).map(|it| it * step % 100)));
            assert!(pages.iter().all(|page| page.len() < 16), "{pages:?}");
            assert_eq!(pages.concat(), Vec::from_iter(0..100));
        }
    }

    #[test]
    fn records_with_one_due_time_share_a_page() {
        assert_eq!(pages(&[vec![9], vec![5; 100]].concat()), [vec![5; 100], vec![9]]);
    }
}
