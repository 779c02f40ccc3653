//! Cancels a topic's messages by due time: previewed first, saved to a file, and then cancelled.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::Xxh3;

use super::resolve::{Operation, with_deadline};
use super::target::Target;
use super::timer::{Timer, TimerState};
use super::undecided::Undecided;
use super::{BULK_TIMEOUT, MAX_MESSAGES, TimerError, TimerService};
use crate::acl::ProxyAccount;
use crate::api::changes::{CancelRangeQuery, Changed};
use crate::api::messages::MatchedBy;
use crate::api::problem::Preview;
use crate::config::times::stamp;
use crate::disk::{Disk, temporary};
use crate::store::{Filter, Held, LookupError, LossKind, PURGED_RETENTION, TimerId};
use crate::sync::Mutex;
use crate::timers::export_format;

const MAX_PREVIEW_SAMPLES: usize = 10;
const MAX_PREVIEWS: usize = 64;
/// Half of the retention time, which leaves the other half for the cancels.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(PURGED_RETENTION.as_secs() / 2);

/// Recent previews. They pin the message set, which changes for a range such as "the next hour".
#[derive(Default)]
pub(super) struct Previews(Mutex<VecDeque<PreviewedSet>>);

impl Previews {
    /// A repeated preview replaces the earlier one.
    fn insert(&self, set: PreviewedSet) {
        let mut sets = self.0.lock();
        sets.retain(|it| it.token != set.token || !it.is_for(&set.query));
        sets.push_front(set);
        sets.truncate(MAX_PREVIEWS);
    }

    fn confirmed_by(&self, query: &CancelRangeQuery) -> Option<PreviewedSet> {
        self.0.lock().iter().find(|set| set.is_confirmed_by(query)).cloned()
    }
}

#[derive(Clone)]
struct PreviewedSet {
    token: String,
    query: CancelRangeQuery,
    ids: Vec<TimerId>,
    /// Whether the range had more messages.
    more: bool,
}

impl PreviewedSet {
    fn is_for(&self, query: &CancelRangeQuery) -> bool {
        let own = &self.query;
        (&own.topic, &own.from, &own.to) == (&query.topic, &query.from, &query.to)
    }

    fn is_confirmed_by(&self, query: &CancelRangeQuery) -> bool {
        self.is_for(query)
            && query.confirm.iter().flat_map(|it| it.split(',')).any(|token| token == self.token)
    }
}

pub(crate) struct RangeCancel<'a> {
    pub(crate) service: &'a TimerService,
    pub(crate) query: &'a CancelRangeQuery,
}

impl RangeCancel<'_> {
    /// `filter` is the query's range as of now.
    pub(crate) async fn run(&self, filter: &Filter) -> Result<Changed, TimerError> {
        let mut targets = [Target::due_times(self.query.topic.as_bytes(), filter.due_ms.clone())];
        if let Some(set) = self.service.previews.confirmed_by(self.query) {
            let mut timers = self.service.by_local_ids(&set.ids).await?;
            self.service.replace_reassigned(&mut timers).await;
            return self.save_and_cancel(timers, targets, set).await;
        }
        let (records, losses) =
            self.service.store.list_with_rescheduled(filter, MAX_MESSAGES + 1).await?;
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
            self.service.check_after_lookup(&mut targets).await;
            // An unreplicated cancel can be of any topic, and must not fail a peer's preview.
            if !matches!(targets[0].cause, Some(Undecided::Unreplicated(_))) {
                targets[0].check()?;
            }
            let results = self.service.results_of(Operation::Cancel, &targets[0], []);
            return Ok(Changed::new(MatchedBy::Filter, results));
        }
        let ids = timers.iter().map(|it| it.local_id).collect::<Vec<_>>();
        // The token survives a restart or a takeover if the range still has the same messages.
        let mut hash = Xxh3::new();
        let public_ids = BTreeSet::from_iter(timers.iter().map(|it| it.id));
        public_ids.iter().for_each(|id| hash.update(&id.0.to_le_bytes()));
        let confirm = format!("{:016x}", hash.digest());
        let set = PreviewedSet { token: confirm.clone(), query: self.query.clone(), ids, more };
        if set.is_confirmed_by(self.query) {
            return self.save_and_cancel(timers, targets, set).await;
        }
        let count = timers.len();
        self.service.previews.insert(set);
        let samples = timers
            .iter()
            .take(MAX_PREVIEW_SAMPLES)
            .map(|it| it.describe(self.service.now_ms()))
            .collect();
        Err(TimerError::Unconfirmed(Preview { count, samples, confirm, more }))
    }

    async fn save_and_cancel(
        &self,
        timers: Vec<Timer>,
        mut targets: [Target; 1],
        PreviewedSet { token, more, .. }: PreviewedSet,
    ) -> Result<Changed, TimerError> {
        // Only what is in the backup may be cancelled.
        let is_held =
            |it: &Timer| it.state.may_be_held() && !matches!(it.state, TimerState::InDoubt(_));
        let (mut held, mut others): (Vec<_>, Vec<_>) = timers.into_iter().partition(is_held);
        let read = self.service.read_content_hashes(held.iter_mut().chain(&mut others).collect());
        with_deadline(Instant::now() + BULK_TIMEOUT.get(), read).await?;
        let mut saved = None;
        if !held.is_empty() {
            let save = timeout(BACKUP_TIMEOUT, self.save(&held, &token));
            saved = Some(save.await.map_err(|_| LookupError::Busy)??);
        }
        let deadline = Instant::now() + BULK_TIMEOUT.get();
        self.service.execute_change(Operation::Cancel, &mut targets, &mut held, deadline).await;
        let results =
            self.service.results_of(Operation::Cancel, &targets[0], others.iter().chain(&held));
        let changed = Changed::new(MatchedBy::Filter, results);
        Ok(Changed { saved, more: Some(more), confirmed: vec![token], ..changed })
    }

    /// Reads one body at a time. Returns the file's path within the data directory.
    async fn save(&self, timers: &[Timer], token: &str) -> io::Result<String> {
        let name = format!("{}-{token}.jsonl", stamp(self.service.now_ms()).replace(':', "-"));
        let path = self.service.settings.backup_dir.join(&name);
        let account = self.service.settings.account.clone();
        let store = self.service.store.clone();
        let runtime = Handle::current();
        let ids: Vec<_> = timers.iter().map(|it| it.local_id).collect();
        // If the request is abandoned, nothing is cancelled, and no backup must be left.
        let request = Arc::new(());
        let is_alive = Arc::downgrade(&request);
        let messages = ids.into_iter().map(move |id| match is_alive.strong_count() {
            0 => Err(io::Error::other("the request was abandoned")),
            _ => runtime.block_on(store.find_with_body(id)).map_err(io::Error::other),
        });
        tokio::task::spawn_blocking(move || write_backup(&path, account.as_deref(), messages))
            .await??;
        drop(request);
        Ok(format!("cancelled/{name}"))
    }
}

/// Writes a file that `import` can restore.
pub(crate) fn write_backup(
    path: &Path,
    account: Option<&ProxyAccount>,
    messages: impl Iterator<Item = io::Result<Option<Held>>>,
) -> io::Result<()> {
    let disk = Disk::default();
    let dir = path.parent().unwrap_or(path);
    std::fs::create_dir_all(dir)?;
    disk.sync_dir(dir.parent().unwrap_or(dir))?;
    let write = || {
        let mut file = BufWriter::new(disk.create(&temporary(path))?);
        let mut line = Vec::new();
        for held in messages {
            // A message without a record has completed meanwhile.
            let Some(mut held) = held? else { continue };
            held.hold.set_original_id(None);
            line.clear();
            export_format::write_backup(&held, account, &mut line).map_err(io::Error::other)?;
            file.write_all(&line)?;
        }
        disk.publish(&file.into_inner()?, path)
    };
    write().inspect_err(|_| drop(disk.unlink(&temporary(path))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_preview_evicts_no_other() {
        let preview = |topic: &str| {
            let token = "1".to_owned();
            let confirm = Some(token.clone());
            let query = CancelRangeQuery { topic: topic.to_owned(), from: None, to: None, confirm };
            PreviewedSet { token, query, ids: Vec::new(), more: false }
        };
        let previews = Previews::default();
        previews.insert(preview("first"));
        (0..MAX_PREVIEWS).for_each(|_| previews.insert(preview("repeated")));
        for topic in ["first", "repeated"] {
            assert!(previews.confirmed_by(&preview(topic).query).is_some(), "{topic}");
        }
    }
}
