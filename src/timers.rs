//! The timer service: lookup, cancel and reschedule of this proxy's messages.
//!
//! Each kind of request only selects records. [`change`] has the steps around that, [`resolve`]
//! derives the messages' states, and [`completeness`] decides whether the result may be confirmed.

mod backup;
mod bulk_cancel;
mod by_key;
mod cancel_steps;
mod change;
mod completeness;
mod describe;
mod expiry;
pub(crate) mod export_format;
mod fast_path;
mod migrated;
mod pending_commits;
mod recall;
mod recent_changes;
mod resolve;
mod retry_copies;
mod saved_cancels;
mod selection;
mod shift;
mod target;
mod timer;
mod topic_scope;
mod transactions;
mod undecided;

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;

pub(crate) use self::backup::write_backup;
pub(crate) use self::by_key::selector::Selector;
pub(crate) use self::by_key::{check_count, is_truncated};
pub(crate) use self::cancel_steps::SelectedStep;
pub(crate) use self::change::{RECALL_TIMEOUT, UNSTORED_TIMEOUT};
pub(crate) use self::completeness::{SendStage, check_not_evacuated};
pub(crate) use self::describe::{add_contents, text};
pub(crate) use self::expiry::{
    ExpiryService, FileSummary, SavedLine, SavedMessages, SavedSelector,
};
pub(crate) use self::fast_path::ScopeVersion;
pub(crate) use self::pending_commits::{PendingCommit, PendingCommits};
pub(crate) use self::recall::decision::{Decision as RecallDecision, decide as decide_recall};
pub(crate) use self::recall::{RecallRequest, ambiguous_recall};
use self::recent_changes::RecentChanges;
pub(crate) use self::resolve::Operation;
pub(crate) use self::selection::search::{PreviewPin, Progress, SearchMatches};
pub(crate) use self::selection::{Action, Confirm, RangePreview, RecordCriteria, Selection};
pub(crate) use self::shift::Shift;
pub(crate) use self::target::Target;
pub(crate) use self::timer::{Timer, TimerState};
pub(crate) use self::transactions::{TransactionLookup, TransactionSearch};
pub(crate) use self::undecided::Undecided;
use crate::acl::ProxyAccount;
use crate::clock::{Clock, EpochMs, millis};
use crate::config::failover::TopicDurations;
use crate::dispatch::attempt_bound::AttemptBound;
use crate::peers::claims::TopicClaims;
use crate::remoting::send::RETRY_PREFIX;
use crate::remoting::stored;
use crate::store::{
    Changed, HistoryQuery, HistoryRecord, Hold, HoldError, LookupError, Lsn, Store, TimerId,
};
use crate::util::continuation::Timeouts;
use crate::util::slowdown::RequestTimeout;

const OUTDATED: &str = "the preview was incomplete or has expired, or a proxy has restarted, joined \
                        or moved messages since";
/// For a reschedule whose token has ended. How to resume depends on the caller, so the response
/// says that in its field `restart`.
const RESUME_REMEDY: &str =
    "continue with the rest, because starting over could move messages twice";

/// The maximum number of messages that one request may show or change.
pub(crate) const MAX_MESSAGES: usize = 10_000;
/// A request that changes more messages by one key must state their number in `expect`.
pub(crate) const MAX_UNCONFIRMED: usize = 100;
/// The maximum number of records that a bulk request may match.
pub(crate) const MAX_BULK_RECORDS: usize = 200_000;
/// Outcomes that are still unknown after this time are reported as undecided. It is shorter than
/// the time for which a peer waits for the response.
pub(crate) const CHANGE_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(900);
/// The timeout for lookups and for bulk changes.
pub(crate) const BULK_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(30);

/// Suffix for the remark of a rejected send. A code 2 response without it does not prove that the
/// message was not stored.
pub(crate) const NOTHING_STORED: &str = "; nothing was stored";

#[derive(Debug, thiserror::Error)]
pub(crate) enum TimerError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error("no such message is known: none is held, and the history has none")]
    NotFound,
    #[error("{0:?} is a message key or name, not an id: give the topic as well")]
    KeyWithoutTopic(String),
    #[error(
        "several messages have this id, after an import into a restored directory: use the unique key"
    )]
    AmbiguousId,
    // Clients match the phrase before the number.
    #[error("matching messages: {0}. Nothing was changed: repeat it with expect={0}")]
    UnexpectedCount(usize),
    #[error("undecided: {0}; retry")]
    Undecided(#[from] Undecided),
    #[error("{}; preview again", OUTDATED)]
    OutdatedPreview,
    #[error("{}; {}", OUTDATED, RESUME_REMEDY)]
    OutdatedShift,
    #[error(
        "another reschedule has moved messages of this topic since the preview; {}",
        RESUME_REMEDY
    )]
    PreemptedShift,
    #[error(
        "the cancel has stopped, because it cannot write its backup: {0}; preview again with \
         --no-backup (noBackup=true). `export` can first save the messages on another disk"
    )]
    Backup(#[from] std::io::Error),
}

pub(crate) struct TimerSettings {
    /// The retention of the history (`--history`).
    pub(crate) history: Duration,
    /// Where a cancel of a selection saves its messages.
    pub(crate) backup_dir: PathBuf,
    /// Where expired messages are saved.
    pub(crate) expired_dir: PathBuf,
    pub(crate) expire_after: TopicDurations,
    /// Seals the exported messages that the proxy signs.
    pub(crate) account: Option<Arc<ProxyAccount>>,
    /// For each topic that is still paused, the latest due time that this proxy may have attempted.
    pub(crate) paused_at_start: BTreeMap<String, EpochMs>,
    pub(crate) attempts: Arc<AttemptBound>,
    pub(crate) delay_levels: DelayLevelSource,
    /// `None` without a journal.
    pub(crate) journal_lease: Option<Duration>,
}

/// Returns the delay levels that apply to the broker with this name, in ms, if they are known.
pub(crate) type DelayLevelSource = Box<dyn Fn(&str) -> Option<Vec<i64>> + Send + Sync>;

/// A handoff whose result is unknown.
pub(crate) struct InDoubtHandoff {
    pub(crate) ids: HashSet<TimerId>,
    pub(crate) target: String,
    pub(crate) since_ms: EpochMs,
    pub(crate) cause: String,
}

pub(crate) struct TimerService {
    pub(crate) store: Store,
    pub(crate) settings: TimerSettings,
    pub(crate) commits: Arc<PendingCommits>,
    pub(crate) saved: Arc<SavedMessages>,
    pub(crate) recent_changes: RecentChanges,
    pub(crate) claims: Arc<TopicClaims>,
    /// The transfer service writes this field and the next three.
    pub(crate) in_doubt: ArcSwapOption<InDoubtHandoff>,
    /// No message has been transferred to or from this proxy after this time.
    pub(crate) transfers_until_ms: AtomicI64,
    /// The same without the imports of files.
    pub(crate) handoffs_until_ms: AtomicI64,
    /// This process's handoffs to other proxies. Each counts before its messages complete.
    pub(crate) settled_handoffs: AtomicU64,
    /// For the cancels on the [`fast_path`].
    cancel_timeouts: Timeouts<Result<Changed, HoldError>>,
    clock: Arc<dyn Clock>,
}

impl TimerService {
    pub(crate) fn new(store: Store, clock: Arc<dyn Clock>, settings: TimerSettings) -> Self {
        store.set_tag_reader(stored::tag);
        let (disk, dir) = (store.disk().clone(), settings.expired_dir.clone());
        let saved =
            SavedMessages::new(disk, dir, Arc::clone(&clock), settings.journal_lease.is_some());
        Self {
            store,
            saved: Arc::new(saved),
            commits: Arc::new(PendingCommits::new(settings.journal_lease)),
            recent_changes: RecentChanges::default(),
            claims: Arc::default(),
            settings,
            in_doubt: ArcSwapOption::empty(),
            transfers_until_ms: AtomicI64::new(EpochMs::MIN),
            handoffs_until_ms: AtomicI64::new(EpochMs::MIN),
            settled_handoffs: AtomicU64::new(0),
            cancel_timeouts: Timeouts::new(),
            clock,
        }
    }

    pub(crate) fn now_ms(&self) -> EpochMs {
        self.clock.wall_ms()
    }

    /// Whether an earlier process may have delivered this record and died before logging that.
    pub(crate) fn maybe_sent_before_start(&self, lsn: Lsn, hold: &Hold) -> bool {
        if self.settings.attempts.may_be_unrecorded(lsn, hold) {
            return true;
        }
        let stopped_ms = || self.settings.paused_at_start.get(&text(&hold.lane.topic));
        self.settings.attempts.before_start_ms(lsn).is_some_and(|until_ms| hold.due_ms <= until_ms)
            && stopped_ms().is_none_or(|stopped_ms| hold.due_ms <= *stopped_ms)
    }

    /// Returns all matching history entries. Fails if there are more than `limit`.
    async fn query_full_history(
        &self,
        query: HistoryQuery,
        limit: usize,
    ) -> Result<Vec<HistoryRecord>, LookupError> {
        let history = self.store.current().query_history(query, limit + 1).await?;
        if history.len() > limit { Err(LookupError::TooMany) } else { Ok(history) }
    }

    /// The retention of the history.
    pub(crate) fn history_ms(&self) -> i64 {
        millis(self.settings.history)
    }

    fn history_start_ms(&self) -> EpochMs {
        self.now_ms().saturating_sub(self.history_ms())
    }

    /// Whether the history may name transferred messages. If not, most changes need not read it.
    fn has_recent_transfers(&self) -> bool {
        self.transfers_until_ms.load(Ordering::Acquire) >= self.history_start_ms()
    }

    /// The last time at which the message may be sent. `None` if it never expires.
    pub(crate) fn expiry_deadline_ms(&self, hold: &Hold) -> Option<EpochMs> {
        let lateness_ms = hold.expiry_ms().or_else(|| self.default_expiry_ms(&hold.lane.topic))?;
        hold.due_ms.checked_add_unsigned(lateness_ms)
    }

    /// From `--expire-after`. A broker's retries never expire, so held ones need a pattern.
    pub(crate) fn default_expiry_ms(&self, topic: &[u8]) -> Option<u64> {
        let rules = &self.settings.expire_after;
        let is_retry = topic.starts_with(RETRY_PREFIX.as_bytes());
        let lateness = if is_retry { rules.of_pattern(topic) } else { rules.of(topic) };
        lateness?.as_millis().try_into().ok()
    }
}
