//! Finds how messages have ended at this proxy. Floors say what has ended, and the history says who
//! has ended it.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::api::undo::{Endings, OperatorCancel, SavedMessage};
use crate::domain::actor::{Actor, Means};
use crate::domain::ending::{EndedAs, Fate};
use crate::store::{
    CancelCause, CancelRecord, Completion, Filter, HistoryGap, HistoryQuery, HistoryRecord,
    LookupError, Mark, MessageKey, Origin, key_hash,
};
use crate::timers::{TimerService, TimerState};
use crate::transfer::dedup;

/// A floor has the time of its message's history entry, in whole seconds.
const SAME_TIME_MS: u64 = 2_000;

/// One result for each message.
pub(super) async fn find(
    timers: &TimerService,
    messages: &[SavedMessage],
) -> Result<Vec<Endings>, LookupError> {
    let store = &timers.store;
    store.check_none_set_aside(&Filter::default().due_ms)?;
    let read = |it: &SavedMessage| it.origins.iter().filter_map(|it| Origin::read(it)).collect();
    let origins: Vec<Vec<Origin>> = messages.iter().map(read).collect();
    let wanted: Vec<_> =
        messages.iter().zip(&origins).map(|(it, all)| (it.topic.as_bytes(), &all[..])).collect();
    let duplicates = dedup::find(timers, &wanted).await?;
    // The floor of a message that has just been delivered may still be queued. A full disk could
    // block the sync.
    if store.rejection().is_none() {
        store.sync().await?;
    }
    let mut keys: HashSet<_> = messages.iter().filter_map(floor_key).collect();
    for (message, origins) in messages.iter().zip(&origins) {
        keys.extend(cancel_keys(message, origins));
    }
    let records = store.find_cancels(keys).await?;
    let (entries, gap) = entries_by_name(timers, messages).await?;
    let has_lost_floors = records.has_lost_floors(timers.now_ms());

    let mut all = Vec::with_capacity(messages.len());
    for ((message, origins), duplicates) in messages.iter().zip(&origins).zip(&duplicates) {
        let own = Vec::from_iter(duplicates.matches.iter().map(|it| &it.timer));
        let of_name = name_hash(message).and_then(|hash| entries.get(&hash)).into_iter().flatten();
        let own_entries = Vec::from_iter(own.iter().filter_map(|it| it.history.as_deref()));
        let entries = own_entries.iter().copied().chain(of_name);
        let keys = cancel_keys(message, origins);
        let cancels = Vec::from_iter(keys.into_iter().flat_map(|key| records.of(key)));
        let floors = floor_key(message).map_or(&[][..], |key| records.of(key));
        let hides_name = has_lost_floors || gap.iter().any(|it| it.until_ms >= message.accepted_ms);
        all.push(Endings {
            is_pending: own.iter().any(|it| it.state == TimerState::Held),
            is_changing: own
                .iter()
                .any(|it| it.state.may_be_held() && it.state != TimerState::Held),
            has_cancel_record: cancels.iter().any(|it| it.as_cancel().is_some()),
            is_replaced: cancels.iter().any(|it| it.ended_as == Some(EndedAs::Replaced))
                || own_entries.iter().any(|it| it.ended_as() == Some(EndedAs::Replaced)),
            has_gap: duplicates.gap.is_some() || (message.name.is_some() && hides_name),
            ..summarize(message, entries, floors)
        });
    }
    Ok(all)
}

fn cancel_keys(message: &SavedMessage, origins: &[Origin]) -> Vec<MessageKey> {
    origins.iter().map(|origin| MessageKey { id: origin.id, hash: message.key_hash }).collect()
}

fn floor_key(message: &SavedMessage) -> Option<MessageKey> {
    Some(CancelRecord::name_key(message.topic.as_bytes(), message.name.as_ref()?))
}

fn name_hash(message: &SavedMessage) -> Option<u64> {
    let mark = Mark::Name(message.name.as_ref()?).to_word();
    Some(key_hash(message.topic.as_bytes(), mark.as_bytes()))
}

async fn entries_by_name(
    timers: &TimerService,
    messages: &[SavedMessage],
) -> Result<(HashMap<u64, Vec<HistoryRecord>>, Option<HistoryGap>), LookupError> {
    let hashes = BTreeSet::from_iter(messages.iter().filter_map(name_hash));
    let mut by_name = HashMap::<_, Vec<_>>::new();
    if hashes.is_empty() {
        return Ok((by_name, None));
    }
    let mut query = HistoryQuery::new([], hashes.iter().copied());
    query.skips_replaced = true;
    let found = timers.store.current().search_history(query, usize::MAX).await?;
    for record in found.records {
        if let Some(hash) = record.keys.iter().copied().find(|it| hashes.contains(it)) {
            by_name.entry(hash).or_default().push(record);
        }
    }
    Ok((by_name, found.gap))
}

/// `entries` and `floors` may include those of earlier messages of the name.
fn summarize<'a>(
    message: &SavedMessage,
    entries: impl Iterator<Item = &'a HistoryRecord>,
    floors: &[CancelRecord],
) -> Endings {
    let mut endings = Endings::default();
    // A returning proxy repeats a cancel that another one has recorded with its actor.
    let repeated = Actor::only_means(Means::Takeover);
    for entry in entries {
        let Some(details) = &entry.details else { continue };
        if details.accepted_ms < message.accepted_ms {
            continue;
        }
        let (completion, actor) = (entry.completion(), &details.changed_by.ended);
        match (completion, entry.ended_as()) {
            (Completion::Transferred, _) | (Completion::Cancelled, Some(EndedAs::Replaced)) => {}
            (Completion::Cancelled | Completion::MaybeDelivered, None) if *actor == repeated => {}
            (Completion::Cancelled | Completion::MaybeDelivered, None) if actor.is_operator() => {
                endings.operator_cancels.insert(OperatorCancel {
                    accepted_ms: details.accepted_ms,
                    at_ms: entry.ending.at_ms,
                    may_arrive: completion == Completion::MaybeDelivered,
                });
            }
            _ => endings.is_final = true,
        }
    }
    for floor in floors {
        let CancelCause::Floor { time, fate, ended_s } = floor.cause else { continue };
        match fate {
            _ if time < message.stamp_time => {}
            // A floor without a fate is that of a cancel by name.
            None | Some(Fate::Delivered) => endings.is_final = true,
            // Release 0.6.0 records neither fate nor time. Otherwise it is a replace or a transfer.
            Some(Fate::Unknown) => endings.is_final |= ended_s == 0 && time > message.stamp_time,
            Some(Fate::Cancelled | Fate::MayArrive) => {
                endings.cancelled_floors.insert(time);
                let ended_ms = i64::from(ended_s) * 1_000;
                let is_its_entry = |it: &OperatorCancel| it.at_ms.abs_diff(ended_ms) < SAME_TIME_MS;
                if endings.operator_cancels.iter().any(is_its_entry) {
                    endings.operator_floors.insert(time);
                }
            }
        }
    }
    endings
}
