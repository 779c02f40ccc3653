//! Counts, lists, previews and cancels a selection at this proxy, one step at a time.
//!
//! The caller keeps the progress. A preview fixes the end of the timerlog, so that a cancel does
//! not touch later messages. The export tracker follows those that are rescheduled meanwhile.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Selection;
use crate::api::changes::{Changed, MessageResult, Results};
use crate::api::journal::JournalScope;
use crate::api::messages::MatchedBy;
use crate::api::selection::SeriesFilter;
use crate::clock::EpochMs;
use crate::domain::actor::Actor;
use crate::store::{
    ExportId, Found, Hold, LookupError, Loss, LossKind, Lsn, Place, RecordTest, Search,
    SearchPosition, SearchStep,
};
use crate::timers::target::Target;
use crate::timers::timer::Timer;
use crate::timers::{MAX_MESSAGES, TimerError, TimerService};

const STEP_TIME: Duration = Duration::from_millis(500);
/// A step ends with the batch that reaches this many, so it has fewer than [`MAX_MESSAGES`].
const MATCHES_PER_STEP: u64 = 5_000;
const RESCHEDULED_PER_STEP: usize = 2_000;
const MAX_SERIES_NAMES: usize = 10;

/// What a preview has covered at one proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviewPin {
    /// The end of the timerlog.
    #[serde(rename = "l")]
    before: u64,
    #[serde(rename = "e")]
    export: u64,
    /// Changes when messages move between proxies.
    #[serde(rename = "o")]
    ownership: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    Records(SearchPosition),
    /// The messages that were rescheduled since the preview, after this former place.
    Rescheduled(Option<(EpochMs, u64)>),
    Finished,
}

/// How far one proxy has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    stage: Stage,
    pub(crate) pin: Option<PreviewPin>,
    /// A preview has the same pin, but its position says nothing about what was cancelled.
    pub(crate) is_cancel: bool,
    pub(crate) matched: u64,
    pub(crate) series: u64,
    pub(crate) scanned: u64,
    pub(crate) total: u64,
}

impl Progress {
    fn new(before: Lsn, pin: Option<PreviewPin>, total: u64) -> Self {
        let stage = Stage::Records(SearchPosition::first(before));
        Self { stage, pin, is_cancel: false, matched: 0, series: 0, scanned: 0, total }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.stage == Stage::Finished
    }

    /// `then` is the stage after the records.
    fn add(&mut self, step: &SearchStep, then: Stage) {
        self.stage = step.next.map_or(then, Stage::Records);
        self.matched = self.matched.saturating_add(step.matched);
        self.scanned = match step.next {
            Some(_) => self.scanned.saturating_add(step.scanned).min(self.total),
            None => self.total,
        };
    }
}

/// The result of one step of a search.
#[derive(Default)]
pub(crate) struct SearchMatches {
    pub(crate) found: Vec<Found>,
    pub(crate) series_names: Vec<String>,
    pub(crate) losses: Vec<Loss>,
}

fn search_of(selection: &Selection) -> Search {
    let mut test: Option<RecordTest> = None;
    if !selection.criteria.is_empty() {
        let criteria = selection.criteria.clone();
        test = Some(Box::new(move |hold: &Hold| criteria.matches(hold)));
    }
    Search {
        filter: selection.filter.clone(),
        test,
        after: None,
        limit: MAX_MESSAGES,
        max_matches: MATCHES_PER_STEP,
        max_time: STEP_TIME,
    }
}

impl TimerService {
    /// A finished count of one topic or of all, which reads no file.
    pub(crate) fn count_topic(&self, topic: Option<&[u8]>) -> Result<Progress, LookupError> {
        let times = EpochMs::MIN..EpochMs::MAX;
        let counts = self
            .store
            .current()
            .due_histogram(|it| it.forecast(topic, std::slice::from_ref(&times)))?;
        let total: u64 = counts.into_iter().sum();
        let progress = Progress::new(Lsn(0), None, total);
        Ok(Progress { stage: Stage::Finished, matched: total, scanned: total, ..progress })
    }

    pub(crate) fn begin_search(&self) -> Result<Progress, LookupError> {
        self.store.recovered_end().ok_or(LookupError::NotReady)?;
        Ok(Progress::new(self.store.log_end(), None, self.store.pending()))
    }

    /// `scope` has the journals that this proxy has at the moment.
    pub(crate) fn begin_preview(
        &self,
        selection: &Selection,
        scope: &JournalScope,
    ) -> Result<Progress, LookupError> {
        let ownership = self.ownership(scope);
        let export = self.store.current().begin_export(selection.filter.due_ms.clone(), None)?;
        let pin = PreviewPin { before: export.start.0, export: export.id.0, ownership };
        Ok(Progress::new(export.start, Some(pin), self.store.pending()))
    }

    pub(crate) fn begin_cancel(&self, pin: PreviewPin) -> Progress {
        Progress {
            is_cancel: true,
            ..Progress::new(Lsn(pin.before), Some(pin), self.store.pending())
        }
    }

    fn ownership(&self, scope: &JournalScope) -> u32 {
        let queues = Vec::from_iter(scope.shared.iter().map(|(name, it)| (name, &it.owned)));
        let transfers_ms = self.transfers_until_ms.load(Ordering::Acquire);
        let state = format!("{:?} {:?} {queues:?} {transfers_ms}", scope.owned, scope.changing);
        xxh3_64(state.as_bytes()) as u32
    }

    /// Returns the earliest `limit` matches of one step that lie after `after`.
    pub(crate) async fn search_step(
        &self,
        selection: &Selection,
        progress: &mut Progress,
        after: Option<Place>,
        limit: usize,
    ) -> Result<SearchMatches, LookupError> {
        let Stage::Records(position) = progress.stage else { return Ok(SearchMatches::default()) };
        let mut search = search_of(selection);
        // To count the series, a preview needs every match.
        let counts_series =
            progress.pin.is_some() && selection.criteria.series != SeriesFilter::Exclude;
        if !counts_series {
            search = Search { after, limit, max_matches: u64::MAX, ..search };
        }
        let step = self.store.current().search(search, position).await?;
        progress.add(&step, Stage::Finished);
        let SearchStep { mut found, losses, .. } = step;
        let mut series_names = Vec::new();
        if counts_series {
            for hold in found.iter().map(|it| &it.held.hold).filter(|it| it.is_series()) {
                progress.series = progress.series.saturating_add(1);
                series_names.extend(hold.name().map(str::to_owned));
            }
            series_names.truncate(MAX_SERIES_NAMES);
            found.retain(|it| Some((it.held.hold.due_ms, it.lsn)) > after);
            found.truncate(limit);
        }
        Ok(SearchMatches { found, series_names, losses })
    }

    /// Saves and cancels the matches of one step. `selection` has a topic.
    pub(crate) async fn cancel_selection_step(
        &self,
        selection: &Selection,
        progress: &mut Progress,
        scope: &JournalScope,
        has_backup: bool,
        actor: &Actor,
    ) -> Result<Changed, TimerError> {
        let nothing = Changed::new(MatchedBy::Filter, Results::default());
        if progress.is_finished() {
            return Ok(nothing);
        }
        let pin = progress.pin.ok_or(TimerError::OutdatedPreview)?;
        let export = ExportId(pin.export);
        if !self.store.exports().renew(export) || pin.ownership != self.ownership(scope) {
            return Err(TimerError::OutdatedPreview);
        }
        let topic = selection.filter.topic.clone().unwrap_or_default();
        let label = format!("{:016x}-{}", pin.export, progress.matched);
        let (mut timers, mut losses) = (Vec::new(), Vec::new());
        if let Stage::Records(position) = progress.stage {
            let step = self.store.current().search(search_of(selection), position).await?;
            progress.add(&step, Stage::Rescheduled(None));
            (timers, losses) = (Timer::join(step.found, Vec::new()), step.losses);
        }
        // After the records, so that it includes every message that the search has missed.
        if let Stage::Rescheduled(after) = progress.stage {
            let (rescheduled, next) = self.find_rescheduled(selection, export, after).await?;
            progress.stage = next;
            progress.matched = progress.matched.saturating_add(rescheduled.len() as u64);
            timers.extend(rescheduled);
        }
        let mut seen = BTreeSet::new();
        timers.retain(|it| seen.insert(it.local_id));
        let mut changed = nothing;
        if !timers.is_empty() || progress.is_finished() {
            let targets = [Target::due_times(&topic, selection.filter.due_ms.clone())];
            let backup = has_backup.then_some(label.as_str());
            changed = self.save_and_cancel(timers, targets, backup, actor).await?;
        }
        // Unindexed records are never delivered.
        if let Some(loss) = losses.iter().find(|loss| loss.kind != LossKind::Unindexed) {
            let why = format!("{loss}. To complete the cancel, select due times without that time");
            changed.results.messages.push(MessageResult::undecided(why));
        }
        Ok(changed)
    }

    /// The next held messages whose due time matched at the preview, and the stage after them.
    async fn find_rescheduled(
        &self,
        selection: &Selection,
        export: ExportId,
        after: Option<(EpochMs, u64)>,
    ) -> Result<(Vec<Timer>, Stage), TimerError> {
        let after = after.map(|(due_ms, lsn)| (due_ms, Lsn(lsn)));
        let replaced = self.store.exports().replaced(export, after, RESCHEDULED_PER_STEP);
        let replaced = replaced.ok_or(TimerError::OutdatedPreview)?;
        let next = match replaced.last() {
            None => return Ok((Vec::new(), Stage::Finished)),
            Some(_) if replaced.len() < RESCHEDULED_PER_STEP => Stage::Finished,
            Some(((due_ms, lsn), _)) => Stage::Rescheduled(Some((*due_ms, lsn.0))),
        };
        let ids: Vec<_> = replaced.iter().map(|(_, message)| message.id).collect();
        let mut timers = self.by_local_ids(&ids).await?;
        timers.retain(|timer| {
            let Some(record) = &timer.record else { return false };
            let hold = &record.held.hold;
            timer.state.may_be_held()
                && selection.filter.topic.as_ref() == Some(&hold.lane.topic)
                && selection.criteria.matches(hold)
        });
        Ok((timers, next))
    }
}
