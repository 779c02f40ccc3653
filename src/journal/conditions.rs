//! Derives the conditions of one queue from its worker's report.

use std::time::Duration;

use super::outbox::Mode;
use super::queue::{Queue, Report};
use super::readiness::CopiesWait;
use super::service::Journal;
use crate::api::journal::{Replication, Role};
use crate::api::status::ConditionCode::{
    JournalClockSkew, JournalCompactionPaused, JournalEntriesExpired, JournalInvalidEntries,
    JournalLag, JournalLoadPaused, JournalLoss, JournalNotRecovered, JournalNotReplicated,
    JournalRedirected, JournalSlaveDown, JournalStandbyBlocked, JournalTakenOver,
    JournalUnavailable, JournalUnprotected,
};
use crate::api::status::{Condition, ConditionCode, ConditionParams, Severity};
use crate::clock::since_boot;
use crate::config::times::stamp;
use crate::dispatch::overrides::drop_command;

/// A standby that is further behind cannot take over in time.
const MAX_LAG: Duration = Duration::from_secs(5);

impl Journal {
    /// The conditions that the queue's row lists. The detail of each says what is at risk.
    pub(super) fn problems(&self, queue: &Queue, report: &Report) -> Vec<Condition> {
        let mut all = Vec::from_iter(blockage(queue, report));
        if report.role.is_owner() {
            all.extend(owner_problems(queue, report));
        }
        all.extend(invalid_entries(queue, report));
        let mut add = |code, detail: &str| all.push(of_queue(code, queue).with_detail(detail));
        if let Some(ms) = report.skew_ms {
            let detail = format!(
                "the owner's clock differs by {ms:+} ms, which shifts deliveries after a \
                 takeover; run NTP"
            );
            add(JournalClockSkew, &detail);
        }
        if report.role == Role::Standby && lag_of(queue, report) > Some(MAX_LAG) {
            add(JournalLag, "this standby is behind, so a takeover would be late");
        }
        let is_following = report.role == Role::Standby && report.problem.is_none();
        // An obstacle's message already includes a remedy.
        let wait = self.copies_wait(queue).filter(|_| !report.has_obstacle);
        if let Some(detail) = wait.and_then(|wait| explain_readiness_wait(queue, wait)) {
            add(JournalStandbyBlocked, &detail);
        } else if is_following && !queue.is_own() && report.lacks_copies && !report.is_unused {
            let detail = "the broker has deleted entries, so this standby lacks messages until \
                the owner has compacted the queue. Keep the owner's data directory";
            add(JournalStandbyBlocked, detail);
        }
        if let Some(loss) = self.explain_loss(queue) {
            add(JournalLoss, &loss);
        }
        if self.is_missing(queue) {
            add(JournalNotRecovered, &explain_missing(queue));
        }
        all
    }

    /// The conditions that other columns of the row show.
    pub(super) fn other_conditions(&self, queue: &Queue, report: &Report) -> Vec<Condition> {
        let mut all = Vec::new();
        if report.role != Role::Retired && report.totals.selected > 0 {
            all.push(of_queue(JournalUnprotected, queue).with_count(report.totals.selected));
        }
        if report.role != Role::Standby && lag_of(queue, report) > Some(MAX_LAG) {
            all.push(of_queue(JournalLag, queue));
        }
        if report.role.is_owner() && !queue.is_own() {
            let journal = Some(queue.journal.clone());
            let params = ConditionParams { journal, ..ConditionParams::default() };
            all.push(JournalTakenOver.about(params).with_count(report.totals.messages));
        }
        if let Some(warning) = self.redirect_warning(queue).filter(|_| report.totals.messages > 0) {
            all.push(of_queue(JournalRedirected, queue).with_detail(warning));
        }
        if queue.is_own() && report.facts.is_some_and(|it| it.replication == Replication::None) {
            let params = ConditionParams::of_broker(&queue.broker);
            all.push(JournalNotReplicated.about(params).with_detail(Replication::NONE_WARNING));
        }
        all
    }

    pub(super) fn explain_loss(&self, queue: &Queue) -> Option<String> {
        let Queue { journal, broker, .. } = queue;
        let found =
            stamp(self.context.parts.overrides.snapshot().unacknowledged_loss_ms(journal, broker)?);
        Some(format!(
            "entries had expired, or were lost or unreadable, at {found}, so messages may be \
             missing; if the former owner's data directory exists, start a proxy on it. \
             `journal --acknowledge-loss {journal}` clears this report"
        ))
    }
}

pub(super) fn lag_of(queue: &Queue, report: &Report) -> Option<Duration> {
    match report.role {
        Role::Standby => {
            let current_at = report.caught_up_at?.max(report.applied_until.unwrap_or_default());
            Some(since_boot().saturating_sub(current_at))
        }
        Role::Retired => None,
        _ if queue.mode() == Mode::Journaled => Some(queue.outbox.lock().lag()),
        _ => None,
    }
}

/// `None` if the wait needs no remedy, or if the queue's problem already includes one.
fn explain_readiness_wait(queue: &Queue, wait: CopiesWait) -> Option<String> {
    let Queue { journal, broker, .. } = queue;
    match wait {
        CopiesWait::Reading | CopiesWait::Rejected => None,
        CopiesWait::MissingEntries => Some(format!(
            "the broker has deleted or lost entries, so this standby lacks messages until the owner \
             has written them again. Keep the owner's data directory. This new proxy is not ready \
             until then, unless you run `journal --force-takeover {journal}`; if {journal} is \
             retired, remove it from --standby-for or --group"
        )),
        CopiesWait::Backfill => Some(format!(
            "{journal} has not written all of its earlier messages and cancels yet; its status says \
             if --journal-max-disk has paused that. Keep its data directory. This new proxy is not \
             ready until then; if that disk is gone, run `journal --force-takeover {journal}`"
        )),
        CopiesWait::SetAside => Some(format!(
            "the broker has lost entries, and a peer has the messages in journal/set-aside/. Keep \
             its data directory. This new proxy is not ready until you have restored them and run \
             `journal --acknowledge-loss {journal}`"
        )),
        CopiesWait::NoMaster => Some(format!(
            "a peer may have messages that this new proxy cannot copy while the broker has no \
             master. Keep that peer's data directory. This proxy is not ready until the broker \
             returns, unless you run `{}`, which makes the peer set its copies aside, or \
             `journal --force-takeover {journal}`, after which a rolling update loses them",
            drop_command(journal, broker)
        )),
        CopiesWait::SilentPeer(peer) => Some(format!(
            "the brokers have lost this journal or never had it, and the peer {peer} does not \
             respond, so it may have the only copy of its messages. Keep that peer's data \
             directory. This new proxy is not ready until the peer responds; if {journal} has \
             never run, or its disk is gone, run `journal --force-takeover {journal}`"
        )),
    }
}

fn of_queue(code: ConditionCode, queue: &Queue) -> Condition {
    code.about(ConditionParams::of_queue(&queue.journal, &queue.broker))
}

fn explain_missing(queue: &Queue) -> String {
    format!(
        "its messages are not recovered here: start the broker, or redirect it if it was renamed. \
         If it is lost for good and no proxy owns them, run `{}`, which sets the standbys' copies \
         aside",
        drop_command(&queue.journal, &queue.broker)
    )
}

/// Why the worker makes no progress.
fn blockage(queue: &Queue, report: &Report) -> Option<Condition> {
    let cause = report.problem.as_ref()?;
    let mode = queue.mode();
    let consequence = match mode {
        Mode::Local if queue.is_own() => "New messages are delivered, but are only on this disk",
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
    let condition = of_queue(code, queue).with_count(report.totals.messages);
    Some(condition.with_detail(format!("{cause}. {consequence}")))
}

fn invalid_entries(queue: &Queue, report: &Report) -> Option<Condition> {
    if report.invalid_entries == 0 {
        return None;
    }
    let mut condition = of_queue(JournalInvalidEntries, queue).with_detail(format!(
        "{} foreign, forged or unreadable entries were skipped: check who writes to {}. \
         A compaction clears this warning",
        report.invalid_entries,
        queue.topic()
    ));
    // The blocked takeover has its own condition, which includes the right remedy.
    if report.has_obstacle {
        condition.severity = Severity::Info;
    }
    Some(condition)
}

fn owner_problems(queue: &Queue, report: &Report) -> Vec<Condition> {
    let mut all = Vec::new();
    if let Some(cause) = &report.load_problem {
        let detail = format!("loading is paused: {cause}");
        all.push(of_queue(JournalLoadPaused, queue).with_detail(detail));
    }
    if let Some(cause) = &report.rewrite_problem {
        let detail =
            format!("compaction and backfill are paused, and old entries may expire: {cause}");
        all.push(of_queue(JournalCompactionPaused, queue).with_detail(detail));
    }
    if report.has_expired_base {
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
