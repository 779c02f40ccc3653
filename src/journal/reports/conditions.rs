//! [`QueueReport`]: the row and the conditions that an operator sees for one queue.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::api::journal::{JournalQueue, Replication, Role};
use crate::api::status::ConditionCode::{
    JournalClockSkew, JournalCompactionPaused, JournalEntriesExpired, JournalInvalidEntries,
    JournalLag, JournalLoadPaused, JournalLoss, JournalNotRecovered, JournalNotReplicated,
    JournalRedirected, JournalSlaveDown, JournalStandbyBlocked, JournalTakenOver,
    JournalUnavailable, JournalUnprotected,
};
use crate::api::status::{Condition, ConditionCode, ConditionParams, Severity};
use crate::clock::since_boot;
use crate::config::times::stamp;
use crate::journal::group::readiness::CopiesWait;
use crate::journal::queue::outbox::Mode;
use crate::journal::queue::{Diagnostics, Queue};
use crate::journal::service::Journal;
use crate::journal::worker::state::QueueState;
use crate::overrides::drop_command;
use crate::store::BrokerTotals;
use crate::util::shell::ShellCommand;

/// A standby that is further behind cannot take over in time.
const MAX_LAG: Duration = Duration::from_secs(5);
const DAY: Duration = Duration::from_hours(24);

/// A snapshot of one queue.
pub(crate) struct QueueReport<'a> {
    journal: &'a Journal,
    queue: &'a Queue,
    has_old_copies: bool,
    state: QueueState,
    diagnostics: Diagnostics,
    totals: BrokerTotals,
}

impl<'a> QueueReport<'a> {
    pub(crate) fn new(journal: &'a Journal, queue: &'a Queue) -> Self {
        // Check the old copies first, because they are dropped once their loss is recorded.
        let has_old_copies = queue.old_copies.lock().upgrade().is_some_and(|it| it.len() > 0);
        let state = queue.state.read().clone();
        let diagnostics = queue.diagnostics.lock().clone();
        Self { journal, queue, has_old_copies, state, diagnostics, totals: queue.totals() }
    }

    pub(crate) fn row(&self) -> JournalQueue {
        let Self { journal, queue, state, diagnostics, totals, .. } = self;
        let facts = state.broker.facts;
        let passes_per_day = facts.map_or(1.0, |it| DAY.div_duration_f64(it.compaction_period()));
        let problems = self.problems();
        let has_loss = journal.context.explain_loss(queue).is_some();
        let has_set_aside = state.history.has_set_copies_aside
            || journal.has_set_aside_files.load(Ordering::Acquire);
        let is_retired = state.role == Role::Retired;
        JournalQueue {
            journal: queue.journal.clone(),
            broker: queue.broker.clone(),
            name: journal.context.settings.name.clone(),
            role: state.public_role(),
            owner: state.last_entry.owner.clone().filter(|_| !state.is_unused && !is_retired),
            replication: facts.map(|facts| facts.replication),
            lag_ms: self.lag().map(|lag| lag.as_millis().try_into().unwrap_or(u64::MAX)),
            applied_offset: diagnostics.applied_offset,
            messages: totals.messages,
            unprotected: if is_retired { 0 } else { totals.selected },
            copies: queue.copies.load().as_ref().map_or(0, |copies| copies.len()),
            replay_bytes: state.last_entry.replay_bytes,
            compaction_bytes_per_day: (totals.bytes as f64 * passes_per_day) as u64,
            compacted: diagnostics.compacted_ms.filter(|_| state.role.is_owner()).map(stamp),
            compacting: diagnostics.is_compacting && state.role.is_owner(),
            backfilling: state.last_entry.lacks_backfill && !state.is_unused && !is_retired,
            incomplete: has_loss,
            unrecovered: journal.context.is_unrecovered(queue),
            set_aside: self.has_old_copies || (has_loss && has_set_aside),
            problems: problems.into_iter().map(|it| it.detail).collect(),
            proxy: None,
        }
    }

    /// The conditions that the queue's row lists. The detail of each says what is at risk.
    pub(crate) fn problems(&self) -> Vec<Condition> {
        let Self { journal, queue, state, .. } = self;
        if journal.context.is_of_future_standby(queue) {
            return Vec::new();
        }
        let mut all = Vec::from_iter(self.blockage());
        if state.role.is_owner() {
            all.extend(self.owner_problems());
        }
        all.extend(self.invalid_entries());
        let mut add = |code, detail: &str| all.push(of_queue(code, queue).with_detail(detail));
        if let Some(ms) = self.diagnostics.skew_ms {
            let detail = format!(
                "the owner's clock differs by {ms:+} ms, which shifts deliveries after a \
                 takeover; run NTP"
            );
            add(JournalClockSkew, &detail);
        }
        if state.role == Role::Standby && self.lag() > Some(MAX_LAG) {
            add(JournalLag, "this standby is behind, so a takeover would be late");
        }
        let lacks_copies =
            state.is_following() && state.standby().is_some_and(|it| it.lacks_copies);
        // An obstacle's message already includes a remedy.
        let wait = journal.readiness.copies_wait(queue).filter(|_| !state.has_obstacle());
        if let Some(detail) = wait.and_then(|wait| explain_readiness_wait(queue, wait)) {
            add(JournalStandbyBlocked, &detail);
        } else if lacks_copies && !queue.is_own() && !state.is_unused {
            let detail = "the broker has deleted entries, so this standby lacks messages until \
                the owner has compacted the queue. Keep the owner's data directory";
            add(JournalStandbyBlocked, detail);
        }
        if let Some(loss) = journal.context.explain_loss(queue) {
            add(JournalLoss, &loss);
        }
        if journal.context.is_missing(queue) {
            add(JournalNotRecovered, &explain_missing(queue));
        }
        all
    }

    /// The conditions that other columns of the row show.
    pub(crate) fn other_conditions(&self) -> Vec<Condition> {
        let Self { journal, queue, state, .. } = self;
        let mut all = Vec::new();
        if state.role != Role::Retired && self.totals.selected > 0 {
            all.push(of_queue(JournalUnprotected, queue).with_count(self.totals.selected));
        }
        if state.role != Role::Standby && self.lag() > Some(MAX_LAG) {
            all.push(of_queue(JournalLag, queue));
        }
        if state.role.is_owner() && !queue.is_own() {
            let journal = Some(queue.journal.clone());
            let params = ConditionParams { journal, ..ConditionParams::default() };
            all.push(JournalTakenOver.about(params).with_count(self.totals.messages));
        }
        if let Some(warning) = journal.redirect_warning(queue).filter(|_| self.totals.messages > 0)
        {
            all.push(of_queue(JournalRedirected, queue).with_detail(warning));
        }
        if queue.is_own()
            && !journal.context.settings.accepts_async_replication
            && state.broker.facts.is_some_and(|it| it.replication == Replication::None)
        {
            let params = ConditionParams::of_broker(&queue.broker);
            all.push(JournalNotReplicated.about(params).with_detail(Replication::NONE_WARNING));
        }
        all
    }

    fn lag(&self) -> Option<Duration> {
        let Self { queue, state, .. } = self;
        match state.role {
            Role::Standby => {
                let applied_until = state.applied_until.unwrap_or_default();
                let current_at = state.standby()?.caught_up_at?.max(applied_until);
                Some(since_boot().saturating_sub(current_at))
            }
            Role::Retired => None,
            _ if queue.mode() == Mode::Journaled => Some(queue.outbox.lock().lag()),
            _ => None,
        }
    }

    /// Why the worker makes no progress.
    fn blockage(&self) -> Option<Condition> {
        let Self { queue, state, .. } = self;
        let cause = &state.problem.as_ref()?.cause;
        let mode = queue.mode();
        let consequence = match mode {
            Mode::Local if queue.is_own() => {
                "New messages are delivered, but are only on this disk"
            }
            Mode::Local => "This proxy cannot take over",
            Mode::Journaled | Mode::Removing(_) => {
                "Its messages are kept but are not delivered, and their cancels stay undecided"
            }
            Mode::Forced => {
                "Its messages are delivered without a lease, so a standby may duplicate them. They are \
                 only on this disk until they are evacuated to a peer"
            }
            Mode::Retired => "It is retired",
        };
        let is_standby = mode == Mode::Local && !queue.is_own();
        let code = if is_standby { JournalStandbyBlocked } else { JournalUnavailable };
        let condition = of_queue(code, queue).with_count(self.totals.messages);
        Some(condition.with_detail(format!("{cause}. {consequence}")))
    }

    fn invalid_entries(&self) -> Option<Condition> {
        let Self { queue, state, .. } = self;
        if self.diagnostics.invalid_entries == 0 {
            return None;
        }
        let mut condition = of_queue(JournalInvalidEntries, queue).with_detail(format!(
            "{} foreign, forged or unreadable entries were skipped: check who writes to {}. \
             A compaction clears this warning",
            self.diagnostics.invalid_entries,
            queue.topic()
        ));
        // The blocked takeover has its own condition, which includes the right remedy.
        if state.has_obstacle() {
            condition.severity = Severity::Info;
        }
        Some(condition)
    }

    fn owner_problems(&self) -> Vec<Condition> {
        let Self { queue, state, .. } = self;
        let mut all = Vec::new();
        if let Some(cause) = &*queue.load_problem.lock() {
            let detail = format!("loading is paused: {cause}");
            all.push(of_queue(JournalLoadPaused, queue).with_detail(detail));
        }
        if let Some(cause) = &self.diagnostics.rewrite_problem {
            let detail =
                format!("compaction and backfill are paused, and old entries may expire: {cause}");
            all.push(of_queue(JournalCompactionPaused, queue).with_detail(detail));
        }
        if state.has_expired_base() {
            let detail = "the broker has deleted entries: older messages are unprotected until \
                compaction completes; raise its fileReservedTime or free disk space";
            all.push(of_queue(JournalEntriesExpired, queue).with_detail(detail));
        }
        let code = queue.outbox.lock().code();
        if code != 0 {
            let detail = format!(
                "the broker responds with code {code}: its slave is down or slow, or its disk is. \
                 New messages would not survive the loss of both the master and this proxy"
            );
            let params = ConditionParams::of_broker(&queue.broker);
            all.push(JournalSlaveDown.about(params).with_detail(detail));
        }
        all
    }
}

/// `None` if the wait needs no remedy, or if the queue's problem already includes one.
pub(crate) fn explain_readiness_wait(queue: &Queue, wait: CopiesWait) -> Option<String> {
    let Queue { journal, broker, .. } = queue;
    let take_over = ShellCommand::new("journal").flag("--force-takeover", journal);
    let acknowledge = ShellCommand::new("journal").flag("--acknowledge-loss", journal);
    match wait {
        CopiesWait::Reading | CopiesWait::Rejected => None,
        CopiesWait::MissingEntries => Some(format!(
            "the broker has deleted or lost entries, so this standby lacks messages until the owner \
             has written them again. Keep the owner's data directory. This new proxy is not ready \
             until then, unless you run `{take_over}`; if {journal} is \
             retired, remove it from --standby-for or --group"
        )),
        CopiesWait::Backfill => Some(format!(
            "{journal} has not written all of its earlier messages and cancels yet; its status says \
             if --journal-max-disk has paused that. Keep its data directory. This new proxy is not \
             ready until then; if that disk is gone, run `{take_over}`"
        )),
        CopiesWait::SetAside => Some(format!(
            "the broker has lost entries, and a peer has the messages in journal/set-aside/. Keep \
             its data directory. This new proxy is not ready until you have restored them and run \
             `{acknowledge}`"
        )),
        CopiesWait::NoMaster => Some(format!(
            "a peer may have messages that this new proxy cannot copy while the broker has no \
             master. Keep that peer's data directory. This proxy is not ready until the broker \
             returns, unless you run `{}`, which makes the peer set its copies aside, or \
             `{take_over}`, after which a rolling update loses them",
            drop_command(journal, broker)
        )),
        CopiesWait::SilentPeer(peer) => Some(format!(
            "the brokers have lost this journal or never had it, and the peer {peer} does not \
             respond, so it may have the only copy of its messages. Keep that peer's data \
             directory. This new proxy is not ready until the peer responds; if {journal} has \
             never run, or its disk is gone, run `{take_over}`"
        )),
    }
}

fn of_queue(code: ConditionCode, queue: &Queue) -> Condition {
    code.about(ConditionParams::of_queue(&queue.journal, &queue.broker))
}

pub(crate) fn explain_missing(queue: &Queue) -> String {
    format!(
        "its messages are not recovered here: start the broker, or redirect it if it was renamed. \
         If it is lost for good and no proxy owns them, run `{}`, which sets the standbys' copies \
         aside",
        drop_command(&queue.journal, &queue.broker)
    )
}
