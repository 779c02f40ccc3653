//! [`QueueReport`]: the row, the conditions and the unfinished work that an operator sees for one
//! queue. Does no I/O.

use std::sync::Arc;
use std::time::Duration;

use crate::api::journal::{JournalQueue, Replication, Role};
use crate::api::status::ConditionCode::{
    JournalClockSkew, JournalCompactionPaused, JournalEntriesExpired, JournalInvalidEntries,
    JournalLag, JournalLoadPaused, JournalLoss, JournalNotRecovered, JournalNotReplicated,
    JournalRedirected, JournalSlaveDown, JournalStandbyBlocked, JournalTakenOver,
    JournalUnavailable, JournalUnprotected,
};
use crate::api::status::{Condition, ConditionCode, ConditionParams, Severity};
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::domain::unfinished::Work;
use crate::journal::broker::connection::topic_of;
use crate::journal::group::queue_readiness::CopiesWait;
use crate::journal::queue::Diagnostics;
use crate::journal::queue::state::{Mode, QueueName, QueueState};
use crate::overrides::{Overrides, drop_command};
use crate::store::BrokerTotals;
use crate::util::shell::ShellCommand;

/// A standby that is further behind cannot take over in time.
const MAX_LAG: Duration = Duration::from_secs(5);
const DAY: Duration = Duration::from_hours(24);

/// A queue's state, the roster, and the measurements of one moment.
#[derive(Default)]
pub(super) struct QueueReport {
    pub state: Arc<QueueState>,
    pub roster: Arc<Overrides>,
    /// On the [`crate::clock::since_boot`] clock.
    pub now: Duration,
    pub diagnostics: Diagnostics,
    pub totals: BrokerTotals,
    /// How long the oldest change has been waiting in the outbox.
    pub outbox_lag: Duration,
    pub copies_wait: Option<CopiesWait>,
    pub redirect_warning: Option<String>,
    /// See [`crate::journal::context::JournalContext::is_missing`].
    pub is_missing: bool,
    /// The named proxy is in `--standbys`.
    pub is_of_standby: bool,
    pub has_several_clusters: bool,
    pub is_load_deferred: bool,
    pub has_old_copies: bool,
    pub has_set_aside_files: bool,
    pub accepts_async_replication: bool,
}

impl QueueReport {
    /// `proxy` is this proxy's name.
    pub(super) fn row(&self, proxy: &str) -> JournalQueue {
        let Self { state, diagnostics, totals, .. } = self;
        let facts = state.broker.facts;
        let passes_per_day = facts.map_or(1.0, |it| DAY.div_duration_f64(it.compaction_period()));
        let has_loss = state.loss_ms(&self.roster).is_some();
        let has_set_aside = state.history.has_set_copies_aside || self.has_set_aside_files;
        let is_retired = state.role() == Role::Retired;
        let is_in_use = !state.is_unused && !is_retired;
        let is_owner = state.role().is_owner();
        JournalQueue {
            journal: state.name.journal.to_string(),
            broker: state.name.broker.to_string(),
            name: proxy.to_owned(),
            role: state.public_role(),
            owner: if is_in_use { state.last_entry.owner.clone() } else { None },
            replication: facts.map(|facts| facts.replication),
            lag_ms: self.lag().map(|lag| lag.as_millis().try_into().unwrap_or(u64::MAX)),
            applied_offset: diagnostics.applied_offset,
            messages: totals.messages,
            unprotected: if is_retired { 0 } else { totals.selected },
            copies: state.copy_count(),
            replay_bytes: state.last_entry.replay_bytes,
            compaction_bytes_per_day: (totals.bytes as f64 * passes_per_day) as u64,
            compacted: if is_owner { diagnostics.compacted_ms.map(stamp) } else { None },
            compacting: diagnostics.is_compacting && is_owner,
            backfilling: state.last_entry.completeness.is_backfilling() && is_in_use,
            incomplete: has_loss,
            unrecovered: state.is_unrecovered(&self.roster),
            set_aside: self.has_old_copies || (has_loss && has_set_aside),
            problems: self.problems().into_iter().map(|it| it.detail).collect(),
            proxy: None,
        }
    }

    /// The conditions that the queue's row lists. The detail of each says what is at risk.
    pub(super) fn problems(&self) -> Vec<Condition> {
        let state = &*self.state;
        if self.is_of_future_standby() {
            return Vec::new();
        }
        let mut all = Vec::from_iter(self.blockage().filter(|_| !self.may_be_needless()));
        if state.role().is_owner() {
            all.extend(self.owner_problems());
        }
        all.extend(self.invalid_entries());
        let mut add = |code, detail: &str| all.push(self.condition(code).with_detail(detail));
        if let Some(ms) = self.diagnostics.skew_ms {
            let detail = format!(
                "the owner's clock differs by {ms:+} ms, which shifts deliveries after a \
                 takeover; run NTP"
            );
            add(JournalClockSkew, &detail);
        }
        if state.role() == Role::Standby && self.lag() > Some(MAX_LAG) {
            add(JournalLag, "this standby is behind, so a takeover would be late");
        }
        let lacks_copies = state.is_following() && state.lacks_copies();
        // An obstacle's message already includes a remedy.
        if !state.has_obstacle()
            && let Some(detail) = self.explain_copies_wait()
        {
            add(JournalStandbyBlocked, &detail);
        } else if lacks_copies && !state.name.is_own && !state.is_unused {
            let detail = "the broker has deleted entries, so this standby lacks messages until \
                the owner has compacted the queue. Keep the owner's data directory";
            add(JournalStandbyBlocked, detail);
        }
        if let Some(found_ms) = state.loss_ms(&self.roster) {
            add(JournalLoss, &explain_loss(&state.name, found_ms));
        }
        if self.is_missing {
            add(JournalNotRecovered, &explain_missing(&state.name));
        }
        all
    }

    /// The conditions that other columns of the row show.
    pub(super) fn other_conditions(&self) -> Vec<Condition> {
        let state = &*self.state;
        let mut all = Vec::new();
        if state.role() != Role::Retired && self.totals.selected > 0 {
            all.push(self.condition(JournalUnprotected).with_count(self.totals.selected));
        }
        if state.role() != Role::Standby && self.lag() > Some(MAX_LAG) {
            all.push(self.condition(JournalLag));
        }
        if state.role().is_owner() && !state.name.is_own {
            let journal = Some(state.name.journal.to_string());
            let params = ConditionParams { journal, ..ConditionParams::default() };
            all.push(JournalTakenOver.about(params).with_count(self.totals.messages));
        }
        if let Some(warning) = &self.redirect_warning
            && self.totals.messages > 0
        {
            all.push(self.condition(JournalRedirected).with_detail(warning));
        }
        if state.name.is_own
            && !self.accepts_async_replication
            && state.broker.facts.is_some_and(|it| it.replication == Replication::None)
        {
            let params = ConditionParams::of_broker(&state.name.broker);
            all.push(JournalNotReplicated.about(params).with_detail(Replication::NONE_WARNING));
        }
        all
    }

    /// What the worker does before the queue has an owner or a current standby here, and the fault
    /// that it waits for.
    pub(super) fn work(&self) -> Option<(Work, Option<String>)> {
        if self.is_of_future_standby() {
            return None;
        }
        let state = &*self.state;
        let mut cause = state.problem.as_ref().map(|it| it.cause.clone());
        if cause.is_none() && self.is_missing {
            cause = Some(explain_missing(&state.name));
        }
        let is_claiming = state.name.is_own || state.tenure().is_some() || state.is_abandoned();
        match state.role() {
            Role::Retired => None,
            Role::Removing => Some((Work::Removal, cause)),
            Role::Loading if !self.is_load_deferred => {
                Some((Work::Load, state.load_problem.clone().or(cause)))
            }
            Role::Owner if state.last_entry.completeness.is_backfilling() => {
                Some((Work::Backfill, self.diagnostics.rewrite_problem.clone().or(cause)))
            }
            Role::Owner | Role::Loading => self.readiness_work(),
            Role::Standby if !state.has_caught_up() => Some((Work::Read, cause)),
            Role::Standby if state.is_unused && !state.name.is_own && cause.is_none() => {
                self.readiness_work()
            }
            Role::Standby | Role::Waiting | Role::Forced if is_claiming => {
                Some((Work::Claim, cause))
            }
            Role::Standby if cause.is_none() => self.readiness_work(),
            Role::Standby | Role::Waiting | Role::Forced => Some((Work::Read, cause)),
        }
    }

    /// A new directory may lack messages that only a peer can still write to the queue.
    fn readiness_work(&self) -> Option<(Work, Option<String>)> {
        if self.copies_wait.is_some() {
            Some((Work::Read, self.explain_copies_wait()))
        } else {
            None
        }
    }

    fn explain_copies_wait(&self) -> Option<String> {
        explain_copies_wait(&self.state.name, self.copies_wait.as_ref()?)
    }

    /// Whether the queue is that of a proxy in `--standbys` that has never run, as in a group of one.
    ///
    /// Reports omit such a queue. Its worker still records a problem, which readiness depends on.
    fn is_of_future_standby(&self) -> bool {
        self.is_of_standby
            && !self.state.name.is_own
            && self.state.is_unreadable_and_unlisted(&self.roster)
            && self.state.is_unused_or_absent(&self.roster)
    }

    /// Whether the queue is known to be empty, has lost its broker, and no send has needed it since.
    /// Releases up to 0.6.0 have created queues on every cluster, even on those of other teams.
    fn may_be_needless(&self) -> bool {
        let state = &*self.state;
        let has_all_messages = match state.mode() {
            Mode::Journaled => !state.is_unrecovered(&self.roster),
            Mode::Local => state.has_caught_up() && !state.lacks_copies() && !state.is_unused,
            Mode::Forced | Mode::Removing(_) | Mode::Retired => false,
        };
        let is_empty = has_all_messages && self.totals.messages == 0 && state.copy_count() == 0;
        let is_down = state.is_unreadable() && !state.has_obstacle() && !state.has_name_conflict;
        self.has_several_clusters && is_empty && is_down && !self.diagnostics.has_delayed_a_send
    }

    fn condition(&self, code: ConditionCode) -> Condition {
        let name = &self.state.name;
        code.about(ConditionParams::of_queue(&name.journal, &name.broker))
    }

    fn lag(&self) -> Option<Duration> {
        let state = &*self.state;
        match state.role() {
            Role::Standby => {
                let applied_until = state.applied_until.unwrap_or_default();
                let current_at = state.standby()?.caught_up_at?.max(applied_until);
                Some(self.now.saturating_sub(current_at))
            }
            Role::Retired => None,
            _ if state.mode() == Mode::Journaled => Some(self.outbox_lag),
            _ => None,
        }
    }

    /// Why the worker makes no progress.
    fn blockage(&self) -> Option<Condition> {
        let state = &*self.state;
        let cause = &state.problem.as_ref()?.cause;
        let consequence = match state.mode() {
            Mode::Local if state.name.is_own => {
                "Delayed sends are refused, and earlier messages are only on this disk"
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
        let is_standby = state.mode() == Mode::Local && !state.name.is_own;
        let code = if is_standby { JournalStandbyBlocked } else { JournalUnavailable };
        let condition = self.condition(code).with_count(self.totals.messages);
        Some(condition.with_detail(format!("{cause}. {consequence}")))
    }

    fn invalid_entries(&self) -> Option<Condition> {
        let state = &*self.state;
        if self.diagnostics.invalid_entries == 0 {
            return None;
        }
        let mut condition = self.condition(JournalInvalidEntries).with_detail(format!(
            "{} foreign, forged or unreadable entries were skipped: check who writes to {}. \
             A compaction clears this warning",
            self.diagnostics.invalid_entries,
            topic_of(&state.name.journal)
        ));
        // The blocked takeover has its own condition, which includes the right remedy.
        if state.has_obstacle() {
            condition.severity = Severity::Info;
        }
        Some(condition)
    }

    fn owner_problems(&self) -> Vec<Condition> {
        let state = &*self.state;
        let mut all = Vec::new();
        if let Some(cause) = &state.load_problem {
            let detail = format!("loading is paused: {cause}");
            all.push(self.condition(JournalLoadPaused).with_detail(detail));
        }
        if let Some(cause) = &self.diagnostics.rewrite_problem {
            let detail =
                format!("compaction and backfill are paused, and old entries may expire: {cause}");
            all.push(self.condition(JournalCompactionPaused).with_detail(detail));
        }
        if state.has_expired_base() {
            let detail = "the broker has deleted entries: older messages are unprotected until \
                compaction completes; raise its fileReservedTime or free disk space";
            all.push(self.condition(JournalEntriesExpired).with_detail(detail));
        }
        let code = self.diagnostics.slave_code;
        if code != 0 {
            let detail = format!(
                "the broker responds with code {code}: its slave is down or slow, or its disk is. \
                 Requests are confirmed, but would not survive the loss of both the master and \
                 this proxy"
            );
            let params = ConditionParams::of_broker(&state.name.broker);
            all.push(JournalSlaveDown.about(params).with_detail(detail));
        }
        all
    }
}

/// `None` if the wait needs no remedy, or if the queue's problem already includes one.
fn explain_copies_wait(name: &QueueName, wait: &CopiesWait) -> Option<String> {
    let QueueName { journal, broker, .. } = name;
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
            "{journal} has not written all of its earlier messages and cancels yet; its status names \
             the queue and the cause. Keep its data directory. This new proxy is not \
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

fn explain_loss(name: &QueueName, found_ms: EpochMs) -> String {
    let found = stamp(found_ms);
    let acknowledge = ShellCommand::new("journal").flag("--acknowledge-loss", &name.journal);
    format!(
        "entries had expired, or were lost or unreadable, at {found}, so messages may be missing; \
         if the former owner's data directory exists, start a proxy on it. `{acknowledge}` clears \
         this report"
    )
}

fn explain_missing(name: &QueueName) -> String {
    format!(
        "its messages are not recovered here: start the broker, or redirect it if it was renamed. \
         If it is lost for good and no proxy owns them, run `{}`, which sets the standbys' copies \
         aside",
        drop_command(&name.journal, &name.broker)
    )
}

#[cfg(test)]
mod tests;
