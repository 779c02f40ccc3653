//! Counts, lists and previews a selection at this proxy, one step at a time.
//!
//! The caller keeps the progress. A preview fixes the end of the timerlog, so that its confirm does
//! not touch later messages.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Selection;
use crate::clock::EpochMs;
use crate::config::topic_scope::TopicScope;
use crate::store::{
    Found, Hold, LookupError, Loss, Lsn, Place, PreviewId, RecordTest, RequestId, Search,
    SearchPosition, SearchStep,
};
use crate::timers::{MAX_MESSAGES, TimerService};

const STEP_TIME: Duration = Duration::from_millis(500);
/// A step ends with the batch that reaches this many, so it has fewer than [`MAX_MESSAGES`].
const MATCHES_PER_STEP: u64 = 5_000;
const MAX_SERIES_NAMES: usize = 10;

/// What a preview has covered at one proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviewPin {
    /// The end of the timerlog.
    #[serde(rename = "l")]
    before: u64,
    #[serde(rename = "e")]
    id: u64,
    #[serde(rename = "o")]
    handover_mark: u32,
    /// The number of matches, once the preview is finished.
    #[serde(rename = "n", default)]
    pub(crate) matched: u64,
    /// Only for a reschedule: its first preview covers no message that was accepted later.
    #[serde(rename = "t", default, skip_serializing_if = "Option::is_none")]
    pub(crate) sent_until_ms: Option<EpochMs>,
}

impl PreviewPin {
    pub(super) fn new((id, log_end): (PreviewId, Lsn), handover_mark: u32) -> Self {
        Self { before: log_end.0, id: id.0, handover_mark, matched: 0, sent_until_ms: None }
    }

    pub(crate) fn log_end(&self) -> Lsn {
        Lsn(self.before)
    }

    pub(super) fn id(&self) -> PreviewId {
        PreviewId(self.id)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Records(SearchPosition),
    /// The messages that have left their records since the preview, after the id in the second
    /// field. Peers pass it on, so it has the name and the shape that 0.6.0 reads.
    #[serde(rename = "Rescheduled")]
    Altered(Option<(EpochMs, u64)>),
    Finished,
}

/// How far one proxy has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(super) stage: Stage,
    pub(crate) pin: Option<PreviewPin>,
    /// A preview has the same pin, but its position says nothing about what was changed.
    #[serde(rename = "is_cancel")]
    pub(super) is_confirm: bool,
    pub(crate) matched: u64,
    pub(crate) series: u64,
    /// The matches that have replaced an earlier message.
    #[serde(default)]
    pub(crate) replacing: u64,
    pub(crate) scanned: u64,
    pub(crate) total: u64,
}

impl Progress {
    pub(super) fn new(before: Lsn, pin: Option<PreviewPin>, total: u64) -> Self {
        let stage = Stage::Records(SearchPosition::first(before));
        Self {
            stage,
            pin,
            is_confirm: false,
            matched: 0,
            series: 0,
            replacing: 0,
            scanned: 0,
            total,
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.stage == Stage::Finished
    }

    /// The pin of a finished preview.
    pub(crate) fn final_pin(&self) -> Option<PreviewPin> {
        let pin = self.pin.filter(|_| self.is_finished())?;
        Some(PreviewPin { matched: self.matched, ..pin })
    }

    /// `then` is the stage after the records.
    pub(super) fn add(&mut self, step: &SearchStep, then: Stage) {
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

pub(super) fn search_of(selection: &Selection) -> Search {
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
    fn count_pending(&self, topics: &TopicScope) -> Result<u64, LookupError> {
        let times = EpochMs::MIN..EpochMs::MAX;
        let counts = self
            .store
            .current()
            .due_histogram(|it| it.forecast(topics, std::slice::from_ref(&times)))?;
        Ok(counts.into_iter().sum())
    }

    /// How many messages a search passes, as far as its caller may see them.
    pub(super) fn scan_size(&self, selection: &Selection) -> u64 {
        match &selection.filter.scope {
            TopicScope::All => self.store.pending(),
            scope => self.count_pending(scope).unwrap_or_default(),
        }
    }

    /// A finished count, which reads no file.
    pub(crate) fn count_topics(&self, topics: &TopicScope) -> Result<Progress, LookupError> {
        let total = self.count_pending(topics)?;
        let progress = Progress::new(Lsn(0), None, total);
        Ok(Progress { stage: Stage::Finished, matched: total, scanned: total, ..progress })
    }

    pub(crate) fn begin_search(&self, selection: &Selection) -> Result<Progress, LookupError> {
        self.store.recovered_end().ok_or(LookupError::NotReady)?;
        Ok(Progress::new(self.store.log_end(), None, self.scan_size(selection)))
    }

    /// `selection` has a topic. `handover_mark` is the journal's, from before this call.
    pub(crate) fn begin_preview(
        &self,
        request: RequestId,
        selection: &Selection,
        handover_mark: u32,
    ) -> Result<Progress, LookupError> {
        let begun = self.store.current().begin_preview(request, &selection.filter)?;
        let pin = PreviewPin::new(begun, handover_mark);
        Ok(Progress::new(pin.log_end(), Some(pin), self.scan_size(selection)))
    }

    /// Whether the preview still says which messages this proxy has: the store has followed it, and
    /// no queue has changed hands. `handover_mark` is the journal's current one.
    pub(crate) fn is_current(&self, pin: PreviewPin, handover_mark: u32) -> bool {
        self.store.previews().renew(pin.id()) && pin.handover_mark == handover_mark
    }

    /// Whether a match is due after this time.
    pub(crate) async fn has_match_after(
        &self,
        selection: &Selection,
        after_ms: EpochMs,
    ) -> Result<bool, LookupError> {
        let mut after = (after_ms, Lsn(u64::MAX));
        loop {
            let view = self.store.current();
            let (page, _) = view.list_page(&selection.filter, Some(after), MAX_MESSAGES).await?;
            if page.iter().any(|it| selection.criteria.matches(&it.held.hold)) {
                return Ok(true);
            }
            let Some(last) = page.get(MAX_MESSAGES - 1) else { return Ok(false) };
            after = (last.held.hold.due_ms, last.lsn);
        }
    }

    /// The held matches that have been rescheduled since the preview began. A scan can miss them, so
    /// a preview needs them before it says that nothing matches.
    pub(super) async fn rescheduled_since(
        &self,
        selection: &Selection,
        pin: PreviewPin,
    ) -> Result<Vec<Found>, LookupError> {
        let ids = self.store.previews().altered(pin.id(), None, MAX_MESSAGES).unwrap_or_default();
        let timers = self.find_altered(selection, &ids).await?.into_iter();
        Ok(timers.filter(|it| it.state.may_be_held()).filter_map(|it| it.record).collect())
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
        // For its counts, a preview needs every match.
        let is_preview = progress.pin.is_some();
        if !is_preview {
            search = Search { after, limit, max_matches: u64::MAX, ..search };
        }
        let step = self.store.current().search(search, position).await?;
        progress.add(&step, Stage::Finished);
        let SearchStep { mut found, losses, .. } = step;
        if let Some(pin) = progress.final_pin().filter(|it| it.matched == 0) {
            found = self.rescheduled_since(selection, pin).await?;
            progress.matched = found.len() as u64;
        }
        let mut series_names = Vec::new();
        if is_preview {
            let replacing = found.iter().filter(|it| it.held.hold.has_replaced()).count();
            progress.replacing = progress.replacing.saturating_add(replacing as u64);
            for hold in found.iter().map(|it| &it.held.hold).filter(|it| it.is_series()) {
                progress.series = progress.series.saturating_add(1);
                series_names.extend(hold.name().map(str::to_owned));
            }
            series_names.truncate(MAX_SERIES_NAMES);
            found.retain(|it| Some((it.held.hold.due_ms, it.lsn)) > after);
        }
        found.truncate(limit);
        Ok(SearchMatches { found, series_names, losses })
    }
}
