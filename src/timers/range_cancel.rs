//! Cancels a topic's messages by due time: previewed first, saved to a file, and then cancelled.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use super::previews::PreviewedSet;
use super::resolve::{Operation, with_deadline};
use super::target::Target;
use super::timer::{Timer, TimerState};
use super::{BULK_TIMEOUT, MAX_BULK_RECORDS, MAX_MESSAGES, TimerError, TimerService};
use crate::acl::ProxyAccount;
use crate::api::changes::{CancelRangeQuery, Changed};
use crate::api::journal::JournalScope;
use crate::api::messages::MatchedBy;
use crate::api::problem::Preview;
use crate::config::times::stamp;
use crate::disk::{Disk, temporary};
use crate::domain::actor::Actor;
use crate::store::{BulkQuery, Filter, Held, LookupError, LossKind, OnCorrupt, PURGED_RETENTION};
use crate::task::spawn_blocking;
use crate::timers::export_format;

const MAX_PREVIEW_SAMPLES: usize = 10;
/// Half of the retention time, which leaves the other half for the cancels.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(PURGED_RETENTION.as_secs() / 2);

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
        let changed =
            self.service.save_and_cancel(timers, targets, &confirmed[0], self.actor).await?;
        Ok(Changed { more: Some(more), confirmed, ..changed })
    }
}

impl TimerService {
    /// `label` becomes part of the backup's name.
    pub(super) async fn save_and_cancel(
        &self,
        timers: Vec<Timer>,
        mut targets: [Target; 1],
        label: &str,
        actor: &Actor,
    ) -> Result<Changed, TimerError> {
        // Only what is in the backup may be cancelled.
        let is_held =
            |it: &Timer| it.state.may_be_held() && !matches!(it.state, TimerState::InDoubt(_));
        let (mut held, mut others): (Vec<_>, Vec<_>) = timers.into_iter().partition(is_held);
        let read = self.read_content_hashes(held.iter_mut().chain(&mut others).collect());
        with_deadline(Instant::now() + BULK_TIMEOUT.get(), read).await?;
        let mut saved = None;
        if !held.is_empty() {
            let save = timeout(BACKUP_TIMEOUT, self.save_backup(&held, label));
            saved = Some(save.await.map_err(|_| LookupError::Busy)??);
        }
        let deadline = Instant::now() + BULK_TIMEOUT.get();
        self.execute_change(Operation::Cancel(actor), &mut targets, &mut held, deadline).await;
        // A message may have expired since its preview.
        self.cancel_saved_timers(&mut others, Operation::Cancel(actor), deadline).await;
        let results =
            self.results_of(Operation::Cancel(actor), &targets[0], others.iter().chain(&held));
        let changed = Changed::new(MatchedBy::Filter, results);
        Ok(Changed { saved, ..changed })
    }

    /// Reads one body at a time. Returns the file's path within the data directory.
    async fn save_backup(&self, timers: &[Timer], label: &str) -> io::Result<String> {
        let name = format!("{}-{label}.jsonl", stamp(self.now_ms()).replace(':', "-"));
        let path = self.settings.backup_dir.join(&name);
        let account = self.settings.account.clone();
        let store = self.store.clone();
        let runtime = Handle::current();
        let ids: Vec<_> = timers.iter().map(|it| it.local_id).collect();
        // If the request is abandoned, nothing is cancelled, and no backup must be left.
        let request = Arc::new(());
        let is_alive = Arc::downgrade(&request);
        let messages = ids.into_iter().map(move |id| match is_alive.strong_count() {
            0 => Err(io::Error::other("the request was abandoned")),
            _ => runtime.block_on(store.current().find_with_body(id)).map_err(io::Error::other),
        });
        spawn_blocking(move || write_backup(&path, account.as_deref(), messages)).await??;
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
