//! Cancels or moves the messages of a preview at this proxy.
//!
//! ```text
//! check the preview ─► search its records ─► add the altered messages ─► act ─► check again
//! ```
//!
//! An *altered* message has been rescheduled or has completed since the preview.

use std::collections::{BTreeSet, HashSet};

use tokio::time::Instant;

use super::Selection;
use super::search::{PreviewPin, Progress, Stage, search_of};
use crate::api::changes::{BulkResults, Changed, MessageResult, Outcome, Results};
use crate::api::copies::SendIdentity;
use crate::api::messages::MatchedBy;
use crate::api::undo::BackupId;
use crate::domain::actor::Actor;
use crate::remoting::message_id;
use crate::store::{HistoryTest, LookupError, Loss, LossKind, Place, Search, TimerId};
use crate::timers::resolve::{Operation, with_deadline};
use crate::timers::shift::Shift;
use crate::timers::target::Target;
use crate::timers::timer::Timer;
use crate::timers::{BULK_TIMEOUT, TimerError, TimerService};

const ALTERED_PER_STEP: usize = 2_000;
const ALREADY_MOVED: &str = "it had already been rescheduled, and was not moved again";
const ADVANCED: &str = "the previewed occurrence has passed, and the next one was not moved";

#[derive(Debug, Clone, Copy)]
pub(crate) enum Action {
    Cancel {
        /// Part of the name of each backup file. `None` saves no backup.
        backup_id: Option<BackupId>,
    },
    Shift(Shift),
}

impl Action {
    /// The error for a token that has ended.
    pub(crate) fn outdated(self) -> TimerError {
        match self {
            Self::Cancel { .. } => TimerError::OutdatedPreview,
            Self::Shift(_) => TimerError::OutdatedShift,
        }
    }
}

/// A confirm of one preview.
pub(crate) struct Confirm<'a> {
    pub(crate) timers: &'a TimerService,
    /// It has a topic.
    pub(crate) selection: &'a Selection,
    pub(crate) pin: PreviewPin,
    /// Returns the journal's current handover mark.
    pub(crate) handover_mark: Box<dyn Fn() -> u32 + Send + Sync + 'a>,
    pub(crate) action: Action,
    pub(crate) actor: &'a Actor,
}

#[derive(Default)]
struct Matches {
    timers: Vec<Timer>,
    losses: Vec<Loss>,
}

impl Confirm<'_> {
    /// The progress before the first step.
    pub(crate) fn start(&self) -> Progress {
        let total = self.timers.scan_size(self.selection);
        Progress { is_confirm: true, ..Progress::new(self.pin.log_end(), Some(self.pin), total) }
    }

    /// `None` if `earlier` is not from a step of this confirm.
    pub(crate) fn resume(&self, earlier: Progress) -> Option<Progress> {
        let is_own = earlier.is_confirm && earlier.pin?.id() == self.pin.id();
        is_own.then_some(Progress { pin: Some(self.pin), ..earlier })
    }

    fn check(&self) -> Result<(), TimerError> {
        let is_current = self.timers.is_current(self.pin, (self.handover_mark)());
        if is_current { Ok(()) } else { Err(self.action.outdated()) }
    }

    pub(crate) fn operation(&self) -> Operation<'_> {
        match &self.action {
            Action::Cancel { .. } => Operation::Cancel(self.actor),
            Action::Shift(shift) => Operation::Shift(shift, self.actor),
        }
    }

    /// Changes the copies of these sends. A shift knows the moved ones by the preview's end of the
    /// log, so the preview must still be current afterwards.
    pub(crate) async fn change_copies(
        &self,
        sends: &[SendIdentity],
    ) -> Result<BulkResults, TimerError> {
        let results = self.timers.change_copies(sends, self.operation()).await?;
        self.check()?;
        Ok(results)
    }

    /// Runs one step. It is safe to repeat with the same progress.
    pub(crate) async fn step(&self, progress: &mut Progress) -> Result<Changed, TimerError> {
        if progress.is_finished() {
            return Ok(Changed::new(MatchedBy::Filter, Results::default()));
        }
        self.check()?;
        // The number of earlier matches identifies the step.
        let step = progress.matched;
        self.timers.store.previews().rewind(self.pin.id(), step);
        let mut matches = Matches::default();
        self.find(search_of(self.selection), progress, &mut matches).await?;
        self.act(matches, step).await
    }

    /// Runs all steps as one, for a preview of at most [`Search::limit`] records before `end`.
    pub(crate) async fn run_until(&self, end: Option<Place>) -> Result<Changed, TimerError> {
        self.check()?;
        self.timers.store.previews().rewind(self.pin.id(), 0);
        let is_previewed = |timer: &Timer| {
            timer.record.as_ref().zip(end).is_none_or(|(record, end)| {
                record.lsn >= self.pin.log_end() || (record.held.hold.due_ms, record.lsn) < end
            })
        };
        let (mut progress, mut matches) = (self.start(), Matches::default());
        while !progress.is_finished() {
            let mut search = Search { max_matches: u64::MAX, ..search_of(self.selection) };
            if let Some((due_ms, _)) = end {
                search.filter.due_ms.end = due_ms.saturating_add(1);
            }
            self.find(search, &mut progress, &mut matches).await?;
            matches.timers.retain(is_previewed);
        }
        self.act(matches, 0).await
    }

    /// Adds the matches of one step.
    async fn find(
        &self,
        search: Search,
        progress: &mut Progress,
        matches: &mut Matches,
    ) -> Result<(), TimerError> {
        if let Stage::Records(position) = progress.stage {
            let step = self.timers.store.current().search_previewed(search, position).await?;
            progress.add(&step, Stage::Altered(None));
            matches.timers.extend(Timer::join(step.found, Vec::new()));
            matches.losses.extend(step.losses);
        }
        // After the records, so that it includes every message that the search has missed.
        if let Stage::Altered(after) = progress.stage {
            let after = after.map(|(_, id)| TimerId(id));
            let ids = self.timers.store.previews().altered(self.pin.id(), after, ALTERED_PER_STEP);
            let ids = ids.ok_or_else(|| self.action.outdated())?;
            progress.stage = match ids.last() {
                Some(last) if ids.len() == ALTERED_PER_STEP => Stage::Altered(Some((0, last.0))),
                _ => Stage::Finished,
            };
            let altered = self.timers.find_altered(self.selection, &ids).await?;
            progress.matched = progress.matched.saturating_add(altered.len() as u64);
            matches.timers.extend(altered);
        }
        Ok(())
    }

    async fn act(&self, matches: Matches, step: u64) -> Result<Changed, TimerError> {
        let Matches { mut timers, losses } = matches;
        let mut seen = BTreeSet::new();
        timers.retain(|it| seen.insert(it.local_id));
        // The others stay altered, so that a concurrent confirm reports them too.
        let held = timers.iter().filter(|it| it.state.may_be_held());
        let ids: Vec<_> = held.map(|it| (it.id, it.local_id)).collect();
        let filter = &self.selection.filter;
        let topic = filter.topic.as_deref().unwrap_or_default();
        let targets = [Target::due_times(topic, filter.due_ms.clone())];
        let mut changed = match &self.action {
            Action::Cancel { backup_id } => {
                let label = backup_id.map(|id| format!("{id}-{step}"));
                self.timers.save_and_cancel(timers, targets, label.as_deref(), self.actor).await?
            }
            Action::Shift(shift) => self.shift(shift, timers, targets).await?,
        };
        let results = &mut changed.results.messages;
        self.mark_decided(step, &ids, results);
        // Unindexed records are never delivered.
        if let Some(loss) = losses.iter().find(|loss| loss.kind != LossKind::Unindexed) {
            let why = format!("{loss}. To complete the change, select due times without that time");
            results.push(MessageResult::undecided(why));
        } else if self.check().is_err() {
            let why = "messages have moved between proxies meanwhile, so some may have been missed";
            results.push(MessageResult::undecided(why));
        }
        Ok(changed)
    }

    /// `ids` has the public and the local id of each message.
    fn mark_decided(&self, step: u64, ids: &[(TimerId, TimerId)], results: &[MessageResult]) {
        let undecided = results.iter().filter(|it| it.outcome == Outcome::Undecided);
        let undecided: HashSet<_> = undecided.filter_map(|it| message_id::decode(&it.id)).collect();
        let decided = ids.iter().filter(|(id, _)| !undecided.contains(&id.0));
        let decided = Vec::from_iter(decided.map(|(_, local_id)| *local_id));
        self.timers.store.previews().mark_reported(self.pin.id(), step, &decided);
    }

    async fn shift(
        &self,
        shift: &Shift,
        mut timers: Vec<Timer>,
        mut targets: [Target; 1],
    ) -> Result<Changed, TimerError> {
        if !self.timers.store.previews().begin_shift(self.pin.id()) {
            return Err(TimerError::PreemptedShift);
        }
        let (service, operation) = (self.timers, self.operation());
        // The shift itself reads the bodies of the others.
        let ended = timers.iter_mut().filter(|it| !it.state.may_be_held());
        let read = service.read_content_hashes(ended.collect());
        with_deadline(Instant::now() + BULK_TIMEOUT.get(), read).await?;
        let deadline = Instant::now() + BULK_TIMEOUT.get();
        service.execute_change(operation, &mut targets, &mut timers, deadline).await;
        let mut results = service.results_of(operation, &targets[0], &timers);
        // A timer keeps the record that the shift has found.
        let (mut moved, mut advanced) = (HashSet::new(), HashSet::new());
        for (timer, record) in timers.iter().filter_map(|it| Some((it, it.record.as_ref()?))) {
            if shift.has_advanced(record) {
                advanced.insert(message_id::short(timer.id.0));
            } else if shift.has_moved(record) {
                moved.insert(message_id::short(timer.id.0));
            }
        }
        for result in results.messages.iter_mut().filter(|it| it.outcome == Outcome::Rescheduled) {
            if advanced.contains(&result.id) {
                result.outcome = Outcome::MaybeDelivered;
                result.why = Some(ADVANCED.to_owned());
            } else if moved.contains(&result.id) {
                result.why = Some(ALREADY_MOVED.to_owned());
            }
        }
        Ok(Changed::new(MatchedBy::Filter, results))
    }
}

impl TimerService {
    /// The altered messages that meet the criteria. One of which nothing is left counts too.
    pub(super) async fn find_altered(
        &self,
        selection: &Selection,
        ids: &[TimerId],
    ) -> Result<Vec<Timer>, LookupError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let mut timers = self.by_local_ids(ids).await?;
        let known: HashSet<_> = timers.iter().map(|it| it.local_id).collect();
        let Selection { filter, criteria } = selection;
        // The caller names the preview, which may be of another topic.
        timers.retain(|timer| match timer.record.as_ref().map(|it| &it.held.hold) {
            Some(hold) => filter.has_topic(&hold.lane.topic) && criteria.matches(hold),
            None => timer.details().is_none_or(|it| {
                (it.topic.is_empty() || filter.has_topic(&it.topic))
                    && criteria.matches_completed(it)
            }),
        });
        timers.extend(ids.iter().filter(|id| !known.contains(id)).map(|id| Timer::forgotten(*id)));
        Ok(timers)
    }
}
