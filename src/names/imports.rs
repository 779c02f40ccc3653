//! Keeps an import from bringing back a message that a later request has replaced or cancelled.

use anyhow::anyhow;

use super::NameService;
use super::rounds::ROUND_STEPS;
use super::table::NameGuard;
use crate::api::names::{NameSearch, NameStep, TopicAndName};
use crate::domain::stamp::Stamp;
use crate::util::deadline::Deadline;

/// Keeps the name of an imported message in the table, so that a concurrent request does not take
/// it for unused. Drop it when the message is stored.
pub(crate) struct ImportedName {
    name: NameGuard,
    /// Set if floors apply to the message.
    stamp: Option<Stamp>,
}

impl ImportedName {
    /// Runs `submit` unless a withdrawal has covered the message since its search.
    pub(crate) fn unless_withdrawn<T>(&self, submit: impl FnOnce() -> T) -> Option<T> {
        match self.stamp {
            Some(stamp) => self.name.unless_withdrawn(stamp, submit),
            None => Some(submit()),
        }
    }
}

impl NameService {
    /// For an import whose sync has failed or timed out. Its messages may still be stored.
    pub(crate) fn keep_imported_until_synced(&self, names: Vec<ImportedName>) {
        self.keep_until_synced(names.into_iter().map(|it| it.name).collect());
    }

    /// For each message of an import: its name, and whether a later request has replaced it or why
    /// that is unknown. `None` if this proxy's store cannot be searched.
    ///
    /// A file may be of any age, so the floors apply to it. The message of an evacuation is
    /// pending, and a `keep` may have returned it. Only a later message that is durably pending
    /// replaces it.
    pub(crate) async fn find_replaced(
        &self,
        messages: &[(TopicAndName, Stamp)],
        is_file: bool,
    ) -> Option<Vec<(ImportedName, anyhow::Result<bool>)>> {
        let search = NameSearch {
            wants_survivor: !is_file,
            ignores_evacuated: true,
            wants_floor: is_file,
            ..NameSearch::default()
        };
        for (of, _) in messages {
            self.timers.claims.record_named_message(of.topic.as_bytes());
        }
        let mut replaced = Vec::with_capacity(messages.len());
        for page in messages.chunks(ROUND_STEPS) {
            // The search can miss both messages of a concurrent replace. The table entry records
            // it.
            let names: Vec<_> = page.iter().map(|(of, _)| self.table.enter(of.clone())).collect();
            let steps = names.iter().map(|it| NameStep::find(it.of.clone(), search)).collect();
            let results = self.run_everywhere(&self.commit_rounds, steps, Deadline::NONE).await;
            for (((_, stamp), name), found) in page.iter().zip(names).zip(results) {
                if found.has_failed {
                    return None;
                }
                let is_replaced = match is_file {
                    true => found.highest.max(name.floor()) > *stamp,
                    false => found.survivor.is_some_and(|it| it.is_protected && it.stamp > *stamp),
                };
                let result = match found.undecided {
                    Some(cause) if !is_replaced => Err(anyhow!(cause)),
                    _ => Ok(is_replaced),
                };
                replaced.push((ImportedName { name, stamp: is_file.then_some(*stamp) }, result));
            }
        }
        Some(replaced)
    }
}
