//! Cancels a topic's messages by due time: previewed first, saved to a file, and then cancelled.

use std::collections::BTreeSet;

use super::previews::PreviewedSet;
use super::resolve::Operation;
use super::target::Target;
use super::timer::Timer;
use super::{MAX_BULK_RECORDS, MAX_MESSAGES, TimerError, TimerService};
use crate::api::changes::{CancelRangeQuery, Changed};
use crate::api::journal::JournalScope;
use crate::api::messages::MatchedBy;
use crate::api::problem::Preview;
use crate::domain::actor::Actor;
use crate::store::{BulkQuery, Filter, LookupError, LossKind, OnCorrupt};

const MAX_PREVIEW_SAMPLES: usize = 10;

pub(crate) struct RangeCancel<'a> {
    pub(crate) service: &'a TimerService,
    pub(crate) query: &'a CancelRangeQuery,
    /// The journals that this proxy has as the request begins.
    pub(crate) scope: JournalScope,
    pub(crate) actor: &'a Actor,
}

impl RangeCancel<'_> {
    /// `filter` is the query's range as of now.
    pub(crate) async fn run(&self, filter: &Filter) -> Result<Changed, TimerError> {
        let mut targets = [Target::due_times(self.query.topic.as_bytes(), filter.due_ms.clone())];
        let sets = self.service.previews.confirmed_by(self.query, &self.scope);
        if !sets.is_empty() {
            let timers = self.find_previewed(&sets).await?;
            return self.cancel_sets(timers, targets, sets).await;
        }
        let (records, losses) =
            self.service.store.current().list_with_rescheduled(filter, MAX_MESSAGES + 1).await?;
        // Ignore unindexed records: they are never delivered, and would fail every range.
        if let Some(loss) = losses.iter().find(|loss| loss.kind != LossKind::Unindexed) {
            let cause = format!("{loss}. Nothing was cancelled: give a range without that time");
            return Err(LookupError::Io(cause).into());
        }
        let mut timers = Timer::join(records, Vec::new());
        let more = timers.len() > MAX_MESSAGES;
        timers.truncate(MAX_MESSAGES);
        // A list that needs several scans can meet a rescheduled message twice.
        let mut seen = BTreeSet::new();
        timers.retain(|it| seen.insert(it.local_id));
        if timers.is_empty() {
            self.service.check_not_shared(&mut targets, &BTreeSet::new()).await;
            self.service.check_after_lookup(&mut targets).await;
            targets[0].check()?;
            let results = self.service.results_of(Operation::Cancel(self.actor), &targets[0], []);
            return Ok(Changed::new(MatchedBy::Filter, results));
        }
        let mut sets = PreviewedSet::by_journal(self.query, &self.scope, &timers, more);
        if sets.iter().any(|it| it.is_confirmed_by(self.query)) {
            sets.retain(|it| it.is_confirmed_by(self.query));
            let ids: BTreeSet<_> =
                sets.iter().flat_map(|it| &it.messages).map(|it| it.local_id).collect();
            timers.retain(|it| ids.contains(&it.local_id));
            return self.cancel_sets(timers, targets, sets).await;
        }
        let count = timers.len();
        let confirm = Vec::from_iter(sets.iter().map(|it| it.token.as_str())).join(",");
        sets.into_iter().for_each(|set| self.service.previews.insert(set));
        let samples = timers
            .iter()
            .take(MAX_PREVIEW_SAMPLES)
            .map(|it| it.describe(self.service.now_ms()))
            .collect();
        let holds = timers.iter().filter_map(|it| Some(&it.record.as_ref()?.held.hold));
        let series =
            holds.filter(|it| it.is_series()).filter_map(|it| it.name()).map(Into::into).collect();
        Err(TimerError::Unconfirmed(Preview { count, samples, series, confirm, more }))
    }

    async fn find_previewed(&self, sets: &[PreviewedSet]) -> Result<Vec<Timer>, LookupError> {
        let messages: Vec<_> = sets.iter().flat_map(|it| &it.messages).collect();
        let mut ids: Vec<_> = messages.iter().map(|it| it.local_id).collect();
        let by_public_id = BulkQuery::ids(messages.iter().map(|it| it.id));
        for (positions, record) in self
            .service
            .store
            .current()
            .find_all(by_public_id, MAX_BULK_RECORDS, OnCorrupt::Fail)
            .await?
        {
            if positions.iter().any(|at| messages[*at].has_returned_as(&record.held)) {
                ids.push(record.held.id);
            }
        }
        let mut timers = self.service.by_local_ids(&ids).await?;
        self.service.replace_reassigned(&mut timers).await;
        Ok(timers)
    }

    /// `sets` is not empty.
    async fn cancel_sets(
        &self,
        timers: Vec<Timer>,
        targets: [Target; 1],
        sets: Vec<PreviewedSet>,
    ) -> Result<Changed, TimerError> {
        let more = sets.iter().any(|it| it.more);
        let confirmed: Vec<_> = sets.into_iter().map(|it| it.token).collect();
        let backup = (self.query.no_backup != Some(true)).then_some(confirmed[0].as_str());
        let changed = self.service.save_and_cancel(timers, targets, backup, self.actor).await?;
        Ok(Changed { more: Some(more), confirmed, ..changed })
    }
}
