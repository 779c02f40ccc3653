//! Named messages: a send replaces, keeps or cancels the pending message of its name.
//!
//! ```text
//! find at every proxy ─► stamp and hold here ─► withdraw lower stamps at every proxy
//! ```
//!
//! The [`one_exchange`] rules say when the first step is enough.
//!
//! A name's state is its pending records and its floor. `docs/design/names.md` explains the protocol.

mod endings;
mod floors;
mod imports;
mod local;
mod one_exchange;
mod open_halves;
mod report;
mod rounds;
mod send;
mod series;
mod stamp_bound;
mod table;
mod transactions;
mod unfinished_replaces;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

use anyhow::anyhow;
use tokio::sync::Semaphore;
use tokio::time::timeout_at;

pub(crate) use self::imports::{ImportVerdict, ImportWithdrawal, ImportedName, NamedImport};
use self::open_halves::OpenHalves;
use self::rounds::{MAX_CONCURRENT_ROUNDS, RoundQueue};
use self::send::TIMED_OUT;
pub(crate) use self::send::{Applied, FastResult, FastSearch, Member, NamedSend, NotApplied};
pub(crate) use self::series::series_checker;
use self::table::NameTable;
pub(crate) use self::transactions::NamedCommit;
use crate::api::names::{NameResult, NameSearch, NameStep, TopicAndName};
use crate::dispatch::recent_runs::RecentRuns;
use crate::journal::Journal;
use crate::metrics::schedule::NameMetrics;
use crate::overrides::store::OverrideStore;
use crate::peers::Peers;
use crate::store::Found;
use crate::timers::TimerService;
use crate::util::continuation::Timeouts;
use crate::util::deadline::Deadline;
use crate::util::log_limit::LogLimiter;

pub(crate) struct NameService {
    this: Weak<Self>,
    pub(crate) timers: Arc<TimerService>,
    peers: Arc<Peers>,
    overrides: Arc<OverrideStore>,
    journal: Option<Arc<Journal>>,
    metrics: NameMetrics,
    log: LogLimiter,
    table: Arc<NameTable>,
    open_halves: OpenHalves,
    /// For the records that the fast path reads on the lookup pool. Running requests are limited.
    read_timeouts: Timeouts<Option<Found>>,
    pub(crate) recent_runs: Arc<RecentRuns>,
    /// The number of the journal's claims when the [`stamp_bound`] was last inherited.
    bound_inherited_at: AtomicU64,
    saving_bound: Semaphore,
    /// For the steps of sends that write nothing.
    send_rounds: RoundQueue,
    /// For withdrawals that wait for a sync or a journal.
    write_rounds: RoundQueue,
    /// For withdrawals that may wait for the result of a delivery.
    due_rounds: RoundQueue,
    /// A separate queue for commits, because the search of a `keep` waits for them. Half messages
    /// and searches for endings use it too.
    commit_rounds: RoundQueue,
    /// For imports, whose large rounds would delay the requests that shared them.
    import_rounds: RoundQueue,
}

impl NameService {
    pub(crate) fn new(
        timers: Arc<TimerService>,
        peers: Arc<Peers>,
        overrides: Arc<OverrideStore>,
        journal: Option<Arc<Journal>>,
        metrics: NameMetrics,
    ) -> Arc<Self> {
        let has_peers = peers.is_enabled();
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            timers,
            peers,
            overrides,
            journal,
            metrics,
            log: LogLimiter::default(),
            table: Arc::default(),
            open_halves: OpenHalves::new(),
            read_timeouts: Timeouts::new(),
            recent_runs: Arc::default(),
            bound_inherited_at: u64::MAX.into(),
            saving_bound: Semaphore::new(1),
            send_rounds: RoundQueue::new(MAX_CONCURRENT_ROUNDS).lingering_if(has_peers),
            write_rounds: RoundQueue::new(MAX_CONCURRENT_ROUNDS).lingering_if(has_peers),
            due_rounds: RoundQueue::new(MAX_CONCURRENT_ROUNDS),
            commit_rounds: RoundQueue::new(MAX_CONCURRENT_ROUNDS),
            import_rounds: RoundQueue::new(MAX_CONCURRENT_ROUNDS),
        })
    }

    /// Whether this proxy's store is the only place where a message can be.
    fn is_alone(&self) -> bool {
        !self.peers.is_enabled() && self.journal.is_none()
    }

    /// What running requests and earlier half messages contribute to the search for a name.
    fn find_running(&self, of: &TopicAndName) -> NameResult {
        self.inherit_bound();
        self.table.find(of)
    }

    /// Keeps guards, such as the table entries of names, until the store has synced. Only then can
    /// lookups find their holds.
    pub(crate) fn keep_until_synced(&self, guards: impl Send + 'static) {
        let store = self.timers.store.clone();
        tokio::spawn(async move {
            // After a failure, the store accepts no further send.
            drop(store.sync().await);
            drop(guards);
        });
    }

    /// False only if no proxy can have a message.
    pub(crate) fn may_have_messages(&self) -> bool {
        !self.is_alone()
            || !self.overrides.snapshot().name_targets.is_empty()
            || !self.timers.store.is_known_empty()
    }

    /// Searches all proxies.
    pub(crate) async fn find(&self, of: TopicAndName) -> NameResult {
        let step = NameStep::find(of, NameSearch::default());
        let mut found = self.run_everywhere(&self.send_rounds, vec![step], Deadline::NONE).await;
        found.pop().unwrap_or_default()
    }

    /// Whether any proxy has a pending message with one of these names.
    pub(crate) async fn has_pending(
        &self,
        names: Vec<TopicAndName>,
        deadline: Deadline,
    ) -> anyhow::Result<bool> {
        let search = NameSearch { awaits_commits: true, ..NameSearch::default() };
        let steps = names.into_iter().map(|of| NameStep::find(of, search));
        let find = self.run_everywhere(&self.send_rounds, steps.collect(), deadline);
        let found = timeout_at(deadline.step_end(), find).await.map_err(|_| anyhow!(TIMED_OUT))?;
        if found.iter().any(|it| it.pending > 0 || it.has_open_commit) {
            return Ok(true);
        }
        found.into_iter().find_map(|it| it.undecided).map_or(Ok(false), |cause| Err(anyhow!(cause)))
    }
}
