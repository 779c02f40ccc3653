//! Bulk cancel. Each line is a message id, a unique key, a key or the mark of a name.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use tokio::time::Instant;

use super::by_key::is_ambiguous;
use super::change::UNSTORED_TIMEOUT;
use super::resolve::{Operation, with_deadline};
use super::target::{SearchScope, Target};
use super::timer::Timer;
use super::{BULK_TIMEOUT, MAX_BULK_RECORDS, MAX_UNCONFIRMED, TimerError, TimerService};
use crate::api::changes::{BulkResults, LineResult};
use crate::config::topic_scope::TopicScope;
use crate::domain::actor::Actor;
use crate::store::{BulkQuery, Found, KeyQuery, LookupError, Mark, OnCorrupt};

/// The distinct lines of a request.
struct Lines<'a> {
    scope: &'a TopicScope,
    topic: Option<&'a [u8]>,
    keys: Vec<&'a [u8]>,
    targets: Vec<Target>,
}

/// Messages, and for each the positions of the lines that it matches.
struct Matches {
    timers: Vec<Timer>,
    lines: Vec<BTreeSet<usize>>,
}

impl TimerService {
    /// One result for each line. Without a topic, only ids and unique keys match.
    pub(crate) async fn cancel_all(
        &self,
        topic: Option<&str>,
        texts: &[&str],
        is_forwarded: bool,
        scope: &TopicScope,
        actor: &Actor,
    ) -> Result<BulkResults, TimerError> {
        let deadline = Instant::now() + BULK_TIMEOUT.get();
        let topic = topic.map(str::as_bytes);
        let shared_topic = topic.map(Bytes::copy_from_slice);
        let mut lines = Lines { scope, topic, keys: Vec::new(), targets: Vec::new() };
        let mut distinct = HashMap::with_capacity(texts.len());
        let mut positions = Vec::new();
        for text in texts {
            // Deduplicate by the parsed id, because an id has several text forms.
            let (id, key) = (self.parse_id(text, is_forwarded), text.as_bytes());
            positions.push(*distinct.entry(id.ok_or(key)).or_insert_with(|| {
                lines.keys.push(key);
                let target = Target::key_with_shared_topic(shared_topic.clone(), key);
                lines.targets.push(Target { id, scope: scope.clone(), ..target });
                lines.keys.len() - 1
            }));
        }
        self.begin_change(&mut lines.targets, UNSTORED_TIMEOUT.get()).await;
        let mut matches = with_deadline(deadline, self.match_all(&lines)).await?;
        let mut targets = lines.targets;
        let mut too_many = matches.too_many(&targets);
        if too_many.contains(&true) {
            self.inspect(&mut matches.timers).await;
            too_many = matches.too_many(&targets);
            let all = matches.timers.into_iter().zip(matches.lines);
            (matches.timers, matches.lines) =
                all.filter(|(_, lines)| lines.iter().any(|at| !too_many[*at])).unzip();
        }
        let by_line = matches.by_line(targets.len());
        // Repeated lines repeat their results. Reject an oversized response before any change.
        let size: usize = positions.iter().map(|at| by_line[*at].len()).sum();
        if targets.len() < texts.len() && size > 2 * MAX_BULK_RECORDS {
            return Err(LookupError::TooMany.into());
        }
        for ((target, timers), is_refused) in targets.iter_mut().zip(by_line).zip(&too_many) {
            if *is_refused {
                target.request = None;
            }
            let is_id = timers.iter().all(|it| it.has_id(target.id));
            target.search_scope =
                if is_id { SearchScope::of_send(timers) } else { SearchScope::Pending };
        }
        let all = matches.timers.iter_mut().zip(&matches.lines);
        let by_id = all.filter(|(timer, own)| own.iter().any(|at| timer.has_id(targets[*at].id)));
        let by_id = by_id.map(|(timer, _)| timer).collect();
        with_deadline(deadline, self.read_content_hashes(by_id)).await?;
        let cancel = Operation::Cancel(actor);
        self.execute_change(cancel, &mut targets, &mut matches.timers, deadline).await;
        let all = targets.iter().zip(matches.by_line(targets.len())).zip(too_many);
        let mut results = Vec::from_iter(all.map(|((target, timers), many)| LineResult {
            results: self.results_of(cancel, target, timers),
            many,
        }));
        if results.len() < texts.len() {
            results = positions.iter().map(|at| results[*at].clone()).collect();
        }
        Ok(BulkResults(results))
    }

    /// Finds only pending messages, because a name can have thousands of replaced ones.
    async fn find_pending(
        &self,
        queries: &[KeyQuery],
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        let view = self.store.current();
        let pending = view.search_keys(queries, MAX_BULK_RECORDS, BULK_TIMEOUT.get()).await?;
        let numbered = pending.into_iter().enumerate();
        Ok(numbered
            .flat_map(|(at, it)| it.open.into_iter().map(move |it| ([at].into(), it)))
            .collect())
    }

    async fn match_all(&self, lines: &Lines<'_>) -> Result<Matches, LookupError> {
        let Lines { scope, topic, keys, targets } = lines;
        let as_name = |key: &&[u8]| Some(KeyQuery::name((*topic)?, Mark::name_in(key)?));
        let names: Option<Vec<_>> = keys.iter().map(as_name).collect();
        let ids: Vec<_> = targets.iter().map(|it| it.id).collect();
        let mut records = match &names {
            Some(queries) => self.find_pending(queries).await?,
            None => {
                let query = BulkQuery::new(*topic, keys, &ids);
                self.store.current().find_all(query, MAX_BULK_RECORDS, OnCorrupt::Fail).await?
            }
        };
        records.retain(|(_, record)| scope.has_record(record));
        let (mut matched, records): (Vec<_>, Vec<_>) = records.into_iter().unzip();
        let mut has_record = vec![false; keys.len()];
        matched.iter().flatten().for_each(|at| has_record[*at] = true);

        let has_transfers = self.has_recent_transfers();
        let wanted = (0..keys.len()).filter(|at| has_transfers || !has_record[*at]);
        let by_hash: HashMap<_, _> =
            wanted.clone().flat_map(|at| targets[at].hashes().map(move |it| (it, at))).collect();
        let mut wanted = Target::history_query(wanted.map(|at| &targets[at]));
        wanted.skips_replaced = names.is_some();
        let mut history = if by_hash.is_empty() {
            Vec::new()
        } else {
            self.query_full_history(wanted, MAX_BULK_RECORDS).await?
        };
        scope.filter_history(&mut history, &records);
        let mut timers = Timer::join(records, history);
        for timer in &timers[matched.len()..] {
            let hashes = timer.history.iter().flat_map(|it| &it.keys).chain([&timer.local_id.0]);
            let lines = hashes.filter_map(|hash| by_hash.get(hash).copied());
            matched
                .push(lines.filter(|at| !has_record[*at] || timer.has_changed_owner()).collect());
        }
        let copies = self.delivered_copies(&timers).await?;
        let mut of_copies = vec![BTreeSet::new(); copies.timers.len()];
        for (positions, own) in matched.iter().zip(&copies.indexes_by_send) {
            // The copies of a message that was named by its id are changed in a second stage.
            let keys = positions.iter().filter(|at| ids[**at].is_none());
            own.iter().flatten().for_each(|copy| of_copies[*copy].extend(keys.clone()));
        }
        timers.extend(copies.timers);
        matched.extend(of_copies);
        Ok(Matches { timers, lines: matched })
    }
}

impl Matches {
    fn by_line(&self, count: usize) -> Vec<Vec<&Timer>> {
        let mut by_line = vec![Vec::new(); count];
        for (timer, positions) in self.timers.iter().zip(&self.lines) {
            positions.iter().for_each(|at| by_line[*at].push(timer));
        }
        by_line
    }

    /// For each line, whether it matches so many messages that it is probably a mistake.
    fn too_many(&self, targets: &[Target]) -> Vec<bool> {
        let is_refused = |(target, timers): (&Target, Vec<&Timer>)| {
            timers.iter().filter(|it| it.state.may_be_held()).count() > MAX_UNCONFIRMED
                || is_ambiguous(timers.into_iter().filter(|it| Some(it.id) == target.id))
        };
        targets.iter().zip(self.by_line(targets.len())).map(is_refused).collect()
    }
}
