//! Lists messages by state, one page at a time, and adds the delivery state of due messages.

use std::collections::HashMap;

use super::StatusService;
use super::diagnosis::{causes, remove_force_hint, waiting_reason};
use crate::api::messages::{Message, MessageState, Messages, StateFilter, cursor};
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::dispatch::lane::Parked;
use crate::domain::ending::EndedAs;
use crate::intercept::recurrence::Recurrence;
use crate::overrides::Pause;
use crate::store::{
    End, Filter, Found, HistoryFilter, HistoryQuery, HistoryRecord, Hold, LookupError, LossReport,
    Place, TimerId,
};
use crate::timers::{MAX_BULK_RECORDS, RecordCriteria, Selection, Timer, TimerState};
use crate::util::background::run_in_background;

const MAX_SERIES_BATCH: usize = 8_192;

impl StatusService {
    /// Lists held messages by due time, or completed ones by completion time, newest first.
    /// The record criteria apply only to series and to completed messages.
    pub(crate) async fn list(
        &self,
        state: Option<StateFilter>,
        Selection { mut filter, criteria }: Selection,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Messages, LookupError> {
        let (store, now_ms) = (&self.timers.store, self.timers.now_ms());
        match state {
            Some(StateFilter::Pending) => filter.due_ms.start = filter.due_ms.start.max(now_ms + 1),
            Some(StateFilter::Overdue) => filter.due_ms.end = filter.due_ms.end.min(now_ms + 1),
            _ => {}
        }
        let completed = |end, ended_as| {
            let before = after.map(|(at_ms, position)| (at_ms, TimerId(position.0)));
            let (topics, at_ms) = (filter.topics(), filter.due_ms.clone());
            let filter = HistoryFilter { end, ended_as, topics, at_ms, before };
            let mut query = HistoryQuery::recent(filter);
            if !criteria.is_empty() {
                query = query.passing(criteria.clone());
            }
            store.current().query_history(query, limit)
        };
        let mut lost = LossReport::default();
        let (records, history) = match state {
            None | Some(StateFilter::Pending | StateFilter::Overdue) => {
                let (records, losses) = store.current().list_page(&filter, after, limit).await?;
                lost.extend(losses);
                (records, Vec::new())
            }
            Some(StateFilter::InFlight) => {
                (self.dispatched(false, &filter, after, limit, &mut lost).await?, Vec::new())
            }
            Some(StateFilter::Parked) => {
                (self.dispatched(true, &filter, after, limit, &mut lost).await?, Vec::new())
            }
            Some(StateFilter::InDoubt) => (self.in_doubt(&filter, after, limit).await?, Vec::new()),
            Some(StateFilter::Series) => {
                (self.series(&filter, &criteria, after, limit).await?, Vec::new())
            }
            Some(StateFilter::Delivered) => (Vec::new(), completed(End::Delivered, None).await?),
            Some(StateFilter::Cancelled) => (Vec::new(), completed(End::Cancelled, None).await?),
            Some(StateFilter::Replaced) => {
                (Vec::new(), completed(End::Cancelled, Some(EndedAs::Replaced)).await?)
            }
            Some(StateFilter::Expired) => {
                (Vec::new(), completed(End::Cancelled, Some(EndedAs::Expired)).await?)
            }
        };
        let messages = self.describe_page(records, history, state).await?;
        let next = match messages.last() {
            Some(last) if messages.len() == limit => last.place.clone(),
            _ => None,
        };
        Ok(Messages { messages, next, lost: lost.lines(), ..Messages::default() })
    }

    /// Describes the messages of a list, each with its cursor.
    pub(crate) async fn describe_page(
        &self,
        records: Vec<Found>,
        history: Vec<HistoryRecord>,
        state: Option<StateFilter>,
    ) -> Result<Vec<Message>, LookupError> {
        let now_ms = self.timers.now_ms();
        let service = self.timers.clone();
        let describe = move || {
            let mut timers = Timer::join(records, history);
            for timer in timers.iter_mut().filter(|it| it.state == TimerState::Held) {
                timer.state = service.blocked_state(timer).unwrap_or(TimerState::Held);
            }
            let messages: Vec<_> = timers
                .iter()
                .map(|it| Message { place: cursor_of(it, state), ..it.describe(now_ms) })
                .collect();
            (timers, messages)
        };
        let (timers, mut messages) =
            run_in_background(describe).await.map_err(|err| LookupError::Io(err.to_string()))?;
        self.add_delivery_state(&timers, &mut messages).await;
        Ok(messages)
    }

    pub(crate) async fn count_parked(&self, filter: &Filter) -> Result<usize, LookupError> {
        let backlogs = self.controls()?.overview().await.backlogs;
        let selected = backlogs.iter().filter(|((topic, _), _)| filter.has_topic(topic));
        Ok(selected.map(|(_, backlog)| backlog.parked as usize).sum())
    }

    /// Lists parked messages if `parked` is set, and in-flight messages otherwise.
    async fn dispatched(
        &self,
        parked: bool,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
        lost: &mut LossReport,
    ) -> Result<Vec<Found>, LookupError> {
        let (controls, store) = (self.controls()?, &self.timers.store);
        let mut dues = if parked {
            controls.parked().await.into_iter().map(|it| it.due).collect()
        } else {
            controls.in_flight().await
        };
        dues.retain(|due| {
            store
                .lane(due.lane)
                .is_some_and(|lane| is_on_page((due.due_ms, due.lsn), &lane.topic, filter, after))
        });
        dues.sort_unstable_by_key(|due| (due.due_ms, due.lsn));
        let (mut records, mut rest) = (Vec::new(), dues.into_iter());
        // An unreadable record must not make the page look like the last one.
        while records.len() < limit && rest.len() > 0 {
            let read = store.read(rest.by_ref().take(limit - records.len()).collect()).await;
            for (due, held) in read {
                match held {
                    Ok(held) => records.push(Found { lsn: due.lsn, held }),
                    Err(err) => {
                        let due = stamp(due.due_ms);
                        lost.extend([format!("the message due at {due} is unreadable: {err}")]);
                    }
                }
            }
        }
        Ok(records)
    }

    /// In the order of their registration, because their due times change between pages.
    async fn series(
        &self,
        filter: &Filter,
        criteria: &RecordCriteria,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let store = &self.timers.store;
        let mut after = after.map(|place| (place, TimerId(u64::MAX)));
        let (mut page, mut size) = (Vec::new(), limit);
        while page.len() < limit {
            let batch =
                store.current().list_series(filter.topic.as_deref(), None, after, size).await?;
            let Some(last) = batch.last() else { break };
            (after, size) = (Some(*last), (size * 2).min(MAX_SERIES_BATCH));
            let records = store
                .current()
                .find_local_ids(batch.iter().map(|it| it.1).collect(), MAX_BULK_RECORDS)
                .await?;
            let (wanted, other): (Vec<_>, _) = records.into_iter().partition(|it| {
                let hold = &it.held.hold;
                filter.has_topic(&hold.lane.topic)
                    && filter.due_ms.contains(&hold.due_ms)
                    && criteria.matches(hold)
            });
            let mut timers = Vec::from_iter(wanted.into_iter().map(Timer::from));
            self.timers.inspect_or_fail(&mut timers).await?;
            timers.retain(|it| it.state.may_be_held());
            store.count_ended_series(batch.len().saturating_sub(timers.len() + other.len()));
            timers.sort_by_key(|it| (it.accepted_ms, it.id));
            page.extend(timers.into_iter().filter_map(|it| it.record));
        }
        page.truncate(limit);
        Ok(page)
    }

    pub(super) async fn in_doubt(
        &self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let ids: Vec<_> =
            self.timers.in_doubt.load().iter().flat_map(|doubt| &doubt.ids).copied().collect();
        let timers = self.timers.by_local_ids(&ids).await?.into_iter();
        let records = timers
            .filter(|it| matches!(it.state, TimerState::InDoubt(_)))
            .filter_map(|it| it.record);
        Ok(records
            .filter(|it| {
                is_on_page((it.held.hold.due_ms, it.lsn), &it.held.hold.lane.topic, filter, after)
            })
            .take(limit)
            .collect())
    }

    /// Adds expiry times and pauses. Marks overdue messages as in flight or parked, and adds
    /// the reason why they are waiting.
    pub(crate) async fn add_delivery_state(&self, timers: &[Timer], messages: &mut [Message]) {
        for (timer, message) in timers.iter().zip(&mut *messages) {
            let record = if message.state.is_held() { timer.record.as_ref() } else { None };
            let deadline_ms = record.and_then(|it| self.timers.expiry_deadline_ms(&it.held.hold));
            message.expires = deadline_ms.map(stamp);
            if let Some((series, hold)) =
                message.series.as_mut().zip(record.map(|it| &it.held.hold))
            {
                let (overrides, name) =
                    (self.overrides.snapshot(), hold.name().unwrap_or_default());
                if let Some(pause) = overrides.series_pause(&hold.lane.topic, name, hold.due_ms) {
                    series.paused = Some(pause.into());
                    series.next_delivery = next_delivery_ms(hold, pause).map(stamp);
                } else if let Some(pause) =
                    overrides.running_series_pause(&hold.lane.topic, name, self.timers.now_ms())
                {
                    // It ends before the next occurrence.
                    series.paused = Some(pause.into());
                    series.next_delivery = Some(stamp(hold.due_ms));
                }
            }
        }
        let overdue =
            timers.iter().zip(messages).filter(|(_, it)| it.state == MessageState::Overdue);
        let mut overdue: HashMap<_, _> =
            overdue.filter_map(|(timer, it)| Some((timer.record.as_ref()?.lsn, it))).collect();
        if overdue.is_empty() {
            return;
        }
        let Ok(controls) = self.controls() else { return };
        for (lsn, delivery) in controls.delivery_statuses(overdue.keys().copied().collect()).await {
            let Some(message) = overdue.get_mut(&lsn) else { continue };
            (message.refusals, message.why) =
                (delivery.rejections, delivery.cause.map(parking_cause));
            if delivery.in_flight {
                message.state = MessageState::InFlight;
            } else if delivery.is_parked {
                message.state = MessageState::Parked;
            }
        }
        let Ok(overview) = self.overview().await else { return };
        let mut causes = causes(&self.topic_rows(&[], &overview), &overview);
        // Only the status knows who asks, and which redirect is in effect.
        causes.iter_mut().for_each(remove_force_hint);
        let mut reasons = HashMap::new();
        for message in overdue.into_values().filter(|it| it.state != MessageState::InFlight) {
            let Some(lane) = message.topic.clone().zip(message.broker.clone()) else { continue };
            let shared = reasons
                .entry(lane)
                .or_insert_with_key(|(topic, broker)| waiting_reason(&causes, topic, broker));
            message.why = match (message.why.take(), shared.clone()) {
                (Some(own), Some(shared)) => {
                    Some(format!("{own}; latest status of this topic and broker: {shared}"))
                }
                (own, shared) => own.or(shared),
            };
        }
    }
}

/// The first occurrence that is delivered although `pause` covers the pending one.
fn next_delivery_ms(series: &Hold, pause: &Pause) -> Option<EpochMs> {
    if series.run_history().manual_ms == series.due_ms {
        return Some(series.due_ms);
    }
    Recurrence::of_record(series)?.next_after(pause.until_ms)
}

fn is_on_page(position: Place, topic: &[u8], filter: &Filter, after: Option<Place>) -> bool {
    filter.due_ms.contains(&position.0) && Some(position) > after && filter.has_topic(topic)
}

fn cursor_of(timer: &Timer, state: Option<StateFilter>) -> Option<String> {
    if state == Some(StateFilter::Series) {
        return Some(cursor(timer.accepted_ms, timer.id.0));
    }
    let held = timer.record.as_ref().map(|it| cursor(it.held.hold.due_ms, it.lsn.0));
    held.or_else(|| timer.history.as_ref().map(|it| cursor(it.ending.at_ms, it.ending.id.0)))
}

fn parking_cause(cause: Parked) -> String {
    match cause {
        Parked::Refused(code) => format!("the broker rejects this message with code {code}"),
        Parked::HungUp => {
            "the broker closes the connection when it receives this message".to_owned()
        }
        Parked::Unreadable => "the message cannot be read from disk".to_owned(),
    }
}
