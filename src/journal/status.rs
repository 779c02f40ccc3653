//! Reports the state of the queues to operators and metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::outbox::Mode;
use super::queue::{Queue, Report};
use super::service::Journal;
use crate::api::journal::{JournalQueue, Replication, Role};
use crate::clock::since_boot;
use crate::config::times::stamp;
use crate::dispatch::overrides::drop_command;

const DAY: Duration = Duration::from_hours(24);
/// A standby that is further behind cannot take over in time.
const MAX_LAG: Duration = Duration::from_secs(5);
const UNKNOWN_BROKER: &str = "*";
const NOT_READ: &str = "no broker has a master, so the journal has not been read";

impl Journal {
    pub(crate) fn describe(&self) -> Vec<JournalQueue> {
        let queues = self.reported_queues();
        let mut rows: Vec<_> = queues.iter().map(|queue| self.describe_queue(queue)).collect();
        if !queues.iter().any(|queue| queue.is_own()) {
            let name = &self.context.settings.name;
            rows.push(JournalQueue {
                journal: name.clone(),
                broker: UNKNOWN_BROKER.to_owned(),
                name: name.clone(),
                unrecovered: true,
                problems: vec![NOT_READ.to_owned()],
                ..JournalQueue::default()
            });
        }
        rows.extend(self.describe_orphans());
        rows
    }

    /// A queue with a loss is reported even if its broker is gone.
    fn reported_queues(&self) -> Vec<Arc<Queue>> {
        let relevant = self.relevant_queues();
        let mut queues = self.queues.all();
        queues.retain(|queue| {
            relevant.iter().any(|it| Arc::ptr_eq(it, queue)) || self.explain_loss(queue).is_some()
        });
        queues
    }

    fn describe_queue(&self, queue: &Queue) -> JournalQueue {
        let report = queue.report.lock().clone();
        let lag = match report.role {
            Role::Standby => report.caught_up_at.map(|at| since_boot().saturating_sub(at)),
            Role::Retired => None,
            _ if queue.mode() == Mode::Journaled => Some(queue.outbox.lock().lag()),
            _ => None,
        };
        let passes_per_day = report.facts.map(|it| DAY.div_duration_f64(it.compaction_period()));
        let former_names = self.context.former_name_warnings(&self.queues, queue);
        let missing = Vec::from_iter(self.is_missing(queue).then(|| explain_missing(queue)));
        let loss = Vec::from_iter(self.explain_loss(queue));
        JournalQueue {
            journal: queue.journal.clone(),
            broker: queue.broker.clone(),
            name: self.context.settings.name.clone(),
            role: report.role,
            owner: report
                .owner
                .clone()
                .filter(|_| !report.is_unused && report.role != Role::Retired),
            replication: report.facts.map(|facts| facts.replication),
            lag_ms: lag.map(|lag| lag.as_millis().try_into().unwrap_or(u64::MAX)),
            messages: report.totals.messages,
            unprotected: if report.role == Role::Retired { 0 } else { report.totals.selected },
            copies: queue.copies.load().as_ref().map_or(0, |copies| copies.len()),
            replay_bytes: report.replay_bytes,
            compaction_bytes_per_day: (report.totals.bytes as f64 * passes_per_day.unwrap_or(1.0))
                as u64,
            compacted: report.compacted_ms.filter(|_| report.role.is_owner()).map(stamp),
            compacting: report.is_compacting && report.role.is_owner(),
            incomplete: !loss.is_empty() || !former_names.is_empty(),
            unrecovered: self.is_unrecovered(queue),
            problems: [problems(queue, &report, lag), loss, missing, former_names].concat(),
            proxy: None,
        }
    }

    fn explain_loss(&self, queue: &Queue) -> Option<String> {
        let Queue { journal, broker, .. } = queue;
        let found = stamp(self.context.parts.overrides.snapshot().open_loss_ms(journal, broker)?);
        Some(format!(
            "entries had expired, or were lost or unreadable, at {found}, so messages may be \
             missing; if the former owner's data directory exists, start a proxy on it. \
             `journal --acknowledge-loss {journal}` clears this report"
        ))
    }

    /// The problems of all queues, and what else needs attention.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for queue in self.describe() {
            let JournalQueue { journal, broker, name, .. } = &queue;
            let label =
                |problem: &String| format!("{name}: journal {journal} on {broker}: {problem}");
            warnings.extend(queue.problems.iter().map(label));
            if queue.messages > 0 {
                let warning = self.redirect_warning(&self.queues.get(journal, broker));
                warnings.extend(warning.as_ref().map(label));
            }
            if queue.replication == Some(Replication::None) && journal == name {
                warnings.push(format!("journal on {broker}: {}", Replication::NONE_WARNING));
            }
        }
        if self.has_set_aside_files.load(Ordering::Acquire) {
            warnings.push(format!(
                "{} has messages that another proxy may have delivered or cancelled. They are not \
                 delivered: restore those that are missing with `import --again`, then delete the \
                 files",
                self.context.host.files.set_aside_dir().display()
            ));
        }
        warnings
    }

    pub(super) fn update_metrics(&self) {
        let metrics = &self.context.parts.metrics.journal;
        let relevant = self.reported_queues();
        let count = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        metrics.set_aside.set(self.has_set_aside_files.load(Ordering::Acquire).into());
        metrics.orphans.set(count(self.describe_orphans().len() as u64));
        for queue in self.queues.all() {
            let is_relevant = relevant.iter().any(|it| Arc::ptr_eq(it, &queue));
            let state =
                if is_relevant { self.describe_queue(&queue) } else { JournalQueue::default() };
            let gauges = metrics.of(&queue.journal, &queue.broker);
            gauges.owned.set(state.role.is_owner().into());
            // An earlier loss does not keep a standby from taking over.
            let is_able = state.problems.len() == usize::from(self.explain_loss(&queue).is_some());
            gauges.standby.set((state.role == Role::Standby && is_able).into());
            gauges.lag_seconds.set(state.lag_ms.unwrap_or(0) as f64 / 1_000.0);
            gauges.unprotected.set(count(state.unprotected));
            gauges.copies.set(count(state.copies));
            gauges.replay_bytes.set(count(state.replay_bytes));
            gauges.replicated.set((state.replication != Some(Replication::None)).into());
            gauges.problems.set(count(state.problems.len() as u64));
        }
    }

    /// The brokers whose due messages wait for a lease, with the reason.
    pub(crate) fn blocked_brokers(&self) -> Vec<(String, String)> {
        let queues = self.queues.all().into_iter();
        let blocked = queues.filter(|it| !it.outbox.lock().permit.allows(i64::MIN));
        blocked.map(|queue| (queue.broker.clone(), queue.unavailable())).collect()
    }
}

fn explain_missing(queue: &Queue) -> String {
    format!(
        "its messages are not recovered here: start the broker, or redirect it if it was renamed. \
         If it is lost for good and no proxy has them, run `{}`",
        drop_command(&queue.journal, &queue.broker)
    )
}

/// Each says what is at risk.
fn problems(queue: &Queue, report: &Report, lag: Option<Duration>) -> Vec<String> {
    let consequence = match queue.mode() {
        Mode::Local if report.presence_problem.is_some() => "New messages are only on this disk",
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
    let is_owner = report.role.is_owner();
    let code = queue.outbox.lock().code();
    let is_behind = report.role == Role::Standby && lag > Some(MAX_LAG);
    [
        report.problem.as_ref().map(|cause| format!("{cause}. {consequence}")),
        report.retry_check_problem.clone(),
        report.presence_problem.clone(),
        report.load_problem.as_ref().filter(|_| is_owner).map(|cause| format!("loading is paused: {cause}")),
        report.rewrite_problem.as_ref().filter(|_| is_owner).map(|cause| {
            format!("compaction and backfill are paused, and old entries may expire: {cause}")
        }),
        (report.has_expired_base && is_owner).then(|| {
            "the broker has deleted entries: older messages are unprotected until compaction \
             completes; raise its fileReservedTime or free disk space"
                .to_owned()
        }),
        (code != 0 && is_owner).then(|| {
            format!(
                "the broker responds with code {code}: its slave is down or slow, or its disk is. \
                 New messages would not survive the loss of both the master and this proxy"
            )
        }),
        (report.invalid_entries > 0).then(|| {
            format!(
                "{} foreign, forged or unreadable entries were skipped: check who writes to {}. \
                 A compaction clears this warning",
                report.invalid_entries,
                queue.topic()
            )
        }),
        report.skew_ms.map(|ms| {
            format!("the owner's clock differs by {ms:+} ms, which shifts deliveries after a takeover; run NTP")
        }),
        is_behind.then(|| "this standby is behind, so a takeover would be late".to_owned()),
    ]
    .into_iter()
    .flatten()
    .collect()
}
