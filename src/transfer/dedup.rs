//! Duplicate detection for imports: finds the local originals or earlier copies of messages.

use std::collections::{BTreeMap, HashMap};

use crate::store::{BulkQuery, HistoryGap, HistoryQuery, LookupError, OnCorrupt, Origin};
use crate::timers::{MAX_BULK_RECORDS, Timer, TimerService};

/// A local message that is the same as an imported one.
#[derive(Clone)]
pub(super) struct DuplicateMatch {
    pub(super) timer: Timer,
    /// False if the imported message has had another owner since.
    pub(super) is_latest: bool,
}

/// The local matches for one imported line.
#[derive(Clone, Default)]
pub(super) struct Duplicates {
    pub(super) matches: Vec<DuplicateMatch>,
    /// A damaged history file that may have had the message.
    pub(super) gap: Option<HistoryGap>,
}

/// An origin, and the lines that have it: their position, and whether it is their last one.
type OriginLines<'a> = (&'a Origin, Vec<(usize, bool)>);

/// The matches of each line, which is given as its topic and its origins.
pub(super) async fn find(
    timers: &TimerService,
    lines: &[(&[u8], &[Origin])],
) -> Result<Vec<Duplicates>, LookupError> {
    let mut by_topic = BTreeMap::<_, HashMap<_, OriginLines<'_>>>::new();
    for (position, (topic, origins)) in lines.iter().enumerate() {
        for origin in *origins {
            let wanted = by_topic
                .entry(*topic)
                .or_default()
                .entry(&origin.mark)
                .or_insert((origin, Vec::new()));
            wanted.1.push((position, Some(origin) == origins.last()));
        }
    }
    let mut matches = vec![Duplicates::default(); lines.len()];
    for (topic, wanted) in by_topic {
        find_in_topic(timers, topic, &wanted.into_values().collect::<Vec<_>>(), &mut matches)
            .await?;
    }
    Ok(matches)
}

async fn find_in_topic(
    service: &TimerService,
    topic: &[u8],
    wanted: &[OriginLines<'_>],
    matches: &mut [Duplicates],
) -> Result<(), LookupError> {
    let (marks, ids): (Vec<_>, Vec<_>) =
        wanted.iter().map(|(it, _)| (it.mark.as_bytes(), Some(it.id))).unzip();
    let query = BulkQuery::new(Some(topic), &marks, &ids);
    let records =
        service.store.current().find_all(query, MAX_BULK_RECORDS, OnCorrupt::Skip).await?;
    let (named, records): (Vec<_>, Vec<_>) = records.into_iter().unzip();

    let by_id: HashMap<_, _> = wanted.iter().map(|it| ((it.0.id, it.0.accepted_ms), it)).collect();
    let hashes = wanted.iter().zip(marks).flat_map(|(it, mark)| {
        HistoryQuery::hashes_of(Some(topic), mark).map(move |hash| (hash, it))
    });
    let by_hash: HashMap<_, _> = hashes.collect();
    // A completion from a journal has its original id among its hashes.
    let original_ids = wanted.iter().map(|(it, _)| it.id.0);
    let ended =
        HistoryQuery::new(ids.into_iter().flatten(), by_hash.keys().copied().chain(original_ids));
    let history = service.store.current().search_history(ended, usize::MAX).await?;
    if let Some(gap) = history.gap {
        if gap.read_error.is_some() {
            return Err(LookupError::Io(gap.to_string()));
        }
        let affected = wanted.iter().filter(|(origin, _)| origin.accepted_ms <= gap.until_ms);
        for (line, _) in affected.flat_map(|(_, lines)| lines) {
            matches[*line].gap = Some(gap.clone());
        }
    }
    let mut timers = Timer::join(records, history.records);
    service.inspect(&mut timers).await;

    for (position, timer) in timers.iter().enumerate() {
        let origins: Vec<_> = match (&timer.record, &timer.history) {
            (Some(record), _) => {
                let is_same = |(it, _): &&OriginLines<'_>| {
                    it.is_original(&record.held) || it.is_in_keys(&record.held.hold.keys)
                };
                named[position].iter().map(|at| &wanted[*at]).filter(is_same).collect()
            }
            (None, history) => {
                let copies =
                    history.iter().flat_map(|it| &it.keys).filter_map(|hash| by_hash.get(hash));
                let ids = [timer.local_id, timer.id];
                let original = ids.into_iter().find_map(|id| by_id.get(&(id, timer.accepted_ms)));
                copies.chain(original).copied().collect()
            }
        };
        for &(line, is_latest) in origins.into_iter().flat_map(|(_, lines)| lines) {
            matches[line].matches.push(DuplicateMatch { timer: timer.clone(), is_latest });
        }
    }
    Ok(())
}
