//! Named messages: a send replaces, keeps or cancels the pending message of its name.
//!
//! ```text
//! find at every proxy ─► stamp and hold here ─► withdraw lower stamps at every proxy
//! ```
//!
//! A name's state is its pending records and its floor. `docs/design/names.md` explains the protocol.

mod floors;
mod local;
mod open_halves;
mod rounds;
mod searches;
mod send;
mod stamp_bound;
mod table;
mod transactions;

use std::sync::{Arc, Weak};

use self::open_halves::OpenHalves;
use self::rounds::{MAX_CONCURRENT_ROUNDS, RoundQueue};
pub(crate) use self::send::{Applied, Member, NamedSend};
use self::stamp_bound::StampBound;
use self::table::{NameGuard, NameTable};
pub(crate) use self::transactions::NamedCommit;
use crate::api::names::{NameResult, TopicAndName};
use crate::dispatch::override_store::OverrideStore;
use crate::journal::Journal;
use crate::metrics::schedule::NameMetrics;
use crate::peers::Peers;
use crate::timers::TimerService;
use crate::util::log_limit::LogLimiter;

pub(crate) struct NameService {
    this: Weak<Self>,
    timers: Arc<TimerService>,
    peers: Arc<Peers>,
    overrides: Arc<OverrideStore>,
    journal: Option<Arc<Journal>>,
    metrics: NameMetrics,
    log: LogLimiter,
    table: Arc<NameTable>,
    open_halves: OpenHalves,
    stamp_bound: StampBound,
    send_rounds: RoundQueue,
    /// A separate queue for commits, because the search of a `keep` waits for them. Half messages
    /// and imports use it too.
    commit_rounds: RoundQueue,
}

impl NameService {
    pub(crate) fn new(
        timers: Arc<TimerService>,
        peers: Arc<Peers>,
        overrides: Arc<OverrideStore>,
        journal: Option<Arc<Journal>>,
        metrics: NameMetrics,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            stamp_bound: StampBound::new(Arc::clone(&overrides), journal.clone()),
            timers,
            peers,
            overrides,
            journal,
            metrics,
            log: LogLimiter::default(),
            table: Arc::default(),
            open_halves: OpenHalves::new(),
            send_rounds: RoundQueue::new(MAX_CONCURRENT_ROUNDS),
            commit_rounds: RoundQueue::new(MAX_CONCURRENT_ROUNDS),
        })
    }

    pub(crate) fn timers(&self) -> &Arc<TimerService> {
        &self.timers
    }

    /// Whether this proxy's store is the only place where a message can be.
    fn is_alone(&self) -> bool {
        !self.peers.is_enabled() && self.journal.is_none()
    }

    /// What running requests and earlier half messages contribute to the search for a name.
    fn find_running(&self, of: &TopicAndName) -> NameResult {
        self.stamp_bound.inherit(self.timers.now_ms(), |time| self.table.raise_latest_half(time));
        self.table.find(of)
    }

    /// Keeps the names' table entries until the store has synced, so lookups can find their holds.
    fn keep_until_synced(&self, names: Vec<NameGuard>) {
        let store = self.timers.store.clone();
        tokio::spawn(async move {
            // After a failure, the store accepts no further send.
            drop(store.sync().await);
            drop(names);
        });
    }

    /// False only if no proxy can have a message.
    pub(crate) fn may_have_messages(&self) -> bool {
        !self.is_alone()
            || !self.overrides.snapshot().name_targets.is_empty()
            || !self.timers.store.is_known_empty()
    }
}
