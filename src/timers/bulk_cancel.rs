//! Bulk cancel by a list of names. A name is a message id, a unique key or a key.

use std::collections::{BTreeSet, HashMap};

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::resolve::{Operation, with_deadline};
use super::select::is_ambiguous;
use super::timer::Timer;
use super::topic_scope::TopicScope;
use super::unstored::Unstored;
use super::{BULK_TIMEOUT, MAX_BULK_RECORDS, MAX_UNCONFIRMED, TimerError, TimerService};
use crate::api::changes::{BulkResults, LineResult, MessageResult, Outcome};
use crate::store::{
    Filter, Found, HistoryQuery, KeyQuery, KeyRequest, LookupError, LookupHashes, Mark, TimerId,
    unique_key_hash,
};

const CONCURRENT_SEARCHES: usize = 128;

/// The distinct names of a request.
struct Names<'a> {
    scope: &'a TopicScope,
    topic: Option<&'a [u8]>,
    keys: Vec<&'a [u8]>,
    /// Each key parsed as a message id, if it is one.
    ids: Vec<Option<TimerId>>,
}

impl Names<'_> {
    fn requests(&self, is_refused: &[bool]) -> Vec<KeyRequest> {
        let keys = self.keys.iter().zip(is_refused).filter(|(_, is_refused)| !**is_refused);
        keys.flat_map(|(key, _)| self.scope.restrict(KeyRequest::new(self.topic, key, None)))
            .collect()
    }

    /// Returns one query per key if all keys are `SCHEDULE_NAME` marks.
    fn schedule_names(&self) -> Option<Vec<KeyQuery>> {
        self.keys.iter().map(|key| Some(KeyQuery::name(self.topic?, Mark::name_in(key)?))).collect()
    }

    fn is_id_of(&self, at: usize, timer: &Timer) -> bool {
        self.ids[at].is_some_and(|id| [timer.id, timer.local_id].contains(&id))
    }
}

/// Messages, and for each the positions of the names that it matches.
struct Matches {
    timers: Vec<Timer>,
    names: Vec<BTreeSet<usize>>,
}

impl TimerService {
    /// One result for each line. Without a topic, only ids and unique keys match.
    pub(crate) async fn cancel_all(
        &self,
        topic: Option<&str>,
        lines: &[&str],
        is_forwarded: bool,
        scope: &TopicScope,
    ) -> Result<BulkResults, TimerError> {
        let deadline = Instant::now() + BULK_TIMEOUT.get();
        let mut names =
            Names { scope, topic: topic.map(str::as_bytes), keys: Vec::new(), ids: Vec::new() };
        let mut distinct = HashMap::with_capacity(lines.len());
        let mut positions = Vec::new();
        for line in lines {
            // Deduplicate by the parsed id, because an id has several text forms.
            let id = self.parse_id(line, is_forwarded);
            positions.push(*distinct.entry(id.ok_or(*line)).or_insert_with(|| {
                names.keys.push(line.as_bytes());
                names.ids.push(id);
                names.keys.len() - 1
            }));
        }
        let unstored = self.prepare_bulk_change(&names).await;
        let mut matches = with_deadline(deadline, self.match_all(&names)).await?;
        let mut too_many = matches.too_many(&names);
        if too_many.contains(&true) {
            self.inspect(&mut matches.timers).await;
            too_many = matches.too_many(&names);
            let all = matches.timers.into_iter().zip(matches.names);
            (matches.timers, matches.names) =
                all.filter(|(_, names)| names.iter().any(|at| !too_many[*at])).unzip();
        }
        // Repeated names repeat their results. Reject an oversized response before any change.
        let mut repeats = vec![0; names.keys.len()];
        positions.iter().for_each(|at| repeats[*at] += 1);
        let size: usize = matches.names.iter().flatten().map(|at| repeats[*at]).sum();
        if repeats.len() < lines.len() && size > 2 * MAX_BULK_RECORDS {
            return Err(LookupError::TooMany.into());
        }
        let all = matches.timers.iter_mut().zip(&matches.names);
        let by_id = all.filter(|(timer, own)| own.iter().any(|at| names.is_id_of(*at, timer)));
        let by_id = by_id.map(|(timer, _)| timer).collect();
        with_deadline(deadline, self.read_content_hashes(by_id)).await?;
        let recorded =
            self.record_for_replaced_proxies(Operation::Cancel, || names.requests(&too_many));
        self.apply(&mut matches.timers, Operation::Cancel, deadline).await;
        recorded.await;
        let mut results: Vec<_> =
            too_many.into_iter().map(|many| LineResult { many, ..LineResult::default() }).collect();
        for (timer, positions) in matches.timers.iter().zip(&matches.names) {
            for &at in positions {
                let results = &mut results[at].results;
                match names.is_id_of(at, timer) {
                    true => self.add_result_with_send(timer, Operation::Cancel, results),
                    false => self.add_result(timer, results),
                }
            }
        }
        if let Some(undecided) = self.result_for_set_aside(&Filter::default().due_ms) {
            for LineResult { results, .. } in &mut results {
                let is_by_id = results.messages.iter().any(|it| it.send.is_some());
                results.messages.extend((!is_by_id).then(|| undecided.clone()));
            }
        }
        Box::pin(self.mark_unmatched_undecided(&names, &mut results)).await;
        for at in (0..results.len()).filter(|at| unstored.contains(names.keys[*at], names.ids[*at]))
        {
            let undecided = MessageResult {
                outcome: Outcome::Undecided,
                accepted_ms: Some(0),
                ..MessageResult::default()
            };
            results[at].results.messages.push(undecided);
        }
        if results.len() < lines.len() {
            results = positions.iter().map(|at| results[*at].clone()).collect();
        }
        Ok(BulkResults(results))
    }

    /// Prepares the change, and returns the ids and key hashes that a lookup may miss.
    async fn prepare_bulk_change(&self, names: &Names<'_>) -> Unstored {
        let hashes = names.keys.iter().copied().map(unique_key_hash).collect();
        let mut unstored = self.prepare_change(hashes, &names.ids).await;
        let wanted =
            || LookupHashes::new(names.ids.iter().flatten().copied(), names.keys.iter().copied());
        unstored.extend(self.store.find_unreachable(wanted).await);
        unstored
    }

    /// Marks ids and keys without a match as undecided if the history may be missing entries.
    async fn mark_unmatched_undecided(&self, names: &Names<'_>, results: &mut [LineResult]) {
        let is_unmatched = |at: &usize| results[*at].results.is_empty() && !results[*at].many;
        let unmatched: Vec<_> = (0..results.len()).filter(is_unmatched).collect();
        if unmatched.is_empty() {
            return;
        }
        let ids = || unmatched.iter().filter_map(|at| names.ids[*at]);
        let keys =
            unmatched.iter().flat_map(|at| HistoryQuery::hashes_of(names.topic, names.keys[*at]));
        let query = HistoryQuery::new(ids(), keys.chain(ids().map(|id| id.0)));
        let Err(cause) = self.check_history_intact(query).await else { return };
        let undecided = MessageResult {
            outcome: Outcome::Undecided,
            why: Some(cause.to_string()),
            accepted_ms: Some(0),
            ..MessageResult::default()
        };
        for at in unmatched {
            results[at].results.messages.push(undecided.clone());
        }
    }

    /// Finds only pending messages, because a name can have thousands of replaced ones.
    async fn find_pending(
        &self,
        queries: &[KeyQuery],
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        let mut pending = Vec::new();
        for page in queries.chunks(CONCURRENT_SEARCHES) {
            let find = |query| self.store.search_key(query, MAX_BULK_RECORDS, BULK_TIMEOUT.get());
            pending.extend(try_join_all(page.iter().map(find)).await?);
        }
        let numbered = pending.into_iter().enumerate();
        Ok(numbered
            .flat_map(|(at, it)| it.open.into_iter().map(move |it| ([at].into(), it)))
            .collect())
    }

    async fn match_all(&self, names: &Names<'_>) -> Result<Matches, LookupError> {
        let schedule_names = names.schedule_names();
        let mut records = match &schedule_names {
            Some(queries) => {
                self.store.load_matches(|| LookupHashes::new([], names.keys.iter().copied())).await;
                self.find_pending(queries).await?
            }
            None => {
                self.store.find_all(names.topic, &names.keys, &names.ids, MAX_BULK_RECORDS).await?
            }
        };
        records.retain(|(_, record)| names.scope.has_record(record));
        let (mut matched, records): (Vec<_>, Vec<_>) = records.into_iter().unzip();
        let mut has_record = vec![false; names.keys.len()];
        matched.iter().flatten().for_each(|at| has_record[*at] = true);

        let has_transfers = self.has_recent_transfers();
        let wanted = (0..names.keys.len()).filter(|at| has_transfers || !has_record[*at]);
        let hashes = |at: usize| {
            HistoryQuery::hashes_of(names.topic, names.keys[at]).chain(names.ids[at].map(|id| id.0))
        };
        let by_hash: HashMap<_, _> =
            wanted.clone().flat_map(|at| hashes(at).map(move |hash| (hash, at))).collect();
        let mut wanted =
            HistoryQuery::new(wanted.filter_map(|at| names.ids[at]), by_hash.keys().copied());
        wanted.skips_replaced = schedule_names.is_some();
        let mut history = if by_hash.is_empty() {
            Vec::new()
        } else {
            self.query_full_history(wanted, MAX_BULK_RECORDS).await?
        };
        names.scope.filter_history(&mut history, &records);
        let mut timers = Timer::join(records, history);
        for timer in &timers[matched.len()..] {
            let hashes = timer.history.iter().flat_map(|it| &it.keys).chain([&timer.local_id.0]);
            let names = hashes.filter_map(|hash| by_hash.get(hash).copied());
            matched
                .push(names.filter(|at| !has_record[*at] || timer.has_changed_owner()).collect());
        }
        let copies = self.delivered_copies(&timers).await?;
        let mut of_copies = vec![BTreeSet::new(); copies.timers.len()];
        for (positions, own) in matched.iter().zip(&copies.indexes_by_send) {
            // The copies of a message that was named by its id are changed in a second round.
            let keys = positions.iter().filter(|at| names.ids[**at].is_none());
            own.iter().flatten().for_each(|copy| of_copies[*copy].extend(keys.clone()));
        }
        timers.extend(copies.timers);
        matched.extend(of_copies);
        Ok(Matches { timers, names: matched })
    }
}

impl Matches {
    /// For each name, whether it matches so many messages that it is probably a mistake.
    fn too_many(&self, names: &Names<'_>) -> Vec<bool> {
        let (mut counts, mut first) = (vec![0; names.keys.len()], vec![None; names.keys.len()]);
        for (timer, positions) in self.timers.iter().zip(&self.names) {
            for &at in positions {
                counts[at] += usize::from(timer.state.may_be_held());
                if names.ids[at] == Some(timer.id)
                    && is_ambiguous([*first[at].get_or_insert(timer), timer])
                {
                    counts[at] += MAX_UNCONFIRMED + 1;
                }
            }
        }
        counts.into_iter().map(|count| count > MAX_UNCONFIRMED).collect()
    }
}
