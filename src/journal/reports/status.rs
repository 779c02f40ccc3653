//! Reports the state of the queues to operators and metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::conditions::QueueReport;
use crate::api::journal::{JournalQueue, Replication, Role};
use crate::api::status::{Condition, ConditionCode, ConditionParams};
use crate::clock::since_boot;
use crate::journal::queue::Queue;
use crate::journal::service::Journal;

const UNKNOWN_BROKER: &str = "*";
pub(in crate::journal) const NOT_READ: &str =
    "no broker has a master, so the journal has not been read";

impl Journal {
    pub(crate) fn describe(&self) -> Vec<JournalQueue> {
        let (queues, overrides) = (self.reported_queues(), self.context.parts.overrides.snapshot());
        // After a forced redirect, scripts wait for a row without messages.
        let is_listed =
            |it: &&Arc<Queue>| !it.is_vacated(&overrides) || overrides.is_forced(&it.broker);
        let listed = queues.iter().filter(is_listed);
        let mut rows: Vec<_> = listed.map(|queue| self.row(queue)).collect();
        if self.is_unread(&queues) {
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
        rows.extend(self.orphans.describe());
        rows
    }

    pub(super) fn report(&self, queue: &Queue) -> QueueReport {
        // Check the old copies first, because they are dropped once their loss is recorded.
        let has_old_copies = queue.old_copies.lock().upgrade().is_some_and(|it| it.len() > 0);
        let state = queue.state();
        let diagnostics = queue.diagnostics.lock().clone();
        let outbox_lag = queue.outbox.lock().lag();
        let settings = &self.context.settings;
        QueueReport {
            roster: self.context.parts.overrides.snapshot(),
            now: since_boot(),
            diagnostics,
            totals: queue.totals(),
            outbox_lag,
            copies_wait: self.readiness.copies_wait(queue, &state),
            redirect_warning: self.redirect_warning(queue),
            is_missing: self.context.is_missing(&state),
            is_of_standby: settings.standbys.contains(&queue.journal),
            has_several_clusters: self.context.parts.cluster.has_several_clusters(),
            is_load_deferred: self.queues.loads.is_deferred(&queue.lane_broker),
            has_old_copies,
            has_set_aside_files: self.has_set_aside_files.load(Ordering::Acquire),
            accepts_async_replication: settings.accepts_async_replication,
            state,
        }
    }

    fn row(&self, queue: &Queue) -> JournalQueue {
        self.report(queue).row(&self.context.settings.name)
    }

    fn has_loss(&self, queue: &Queue) -> bool {
        queue.state().loss_ms(&self.context.parts.overrides.snapshot()).is_some()
    }

    /// A queue with a loss is reported even if its broker is gone.
    fn reported_queues(&self) -> Vec<Arc<Queue>> {
        let relevant = self.relevant_queues();
        let mut queues = self.queues.all();
        queues.retain(|queue| {
            relevant.iter().any(|it| Arc::ptr_eq(it, queue)) || self.has_loss(queue)
        });
        queues
    }

    /// The conditions of all queues.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let mut all = Vec::new();
        for queue in self.reported_queues() {
            let report = self.report(&queue);
            all.extend(report.problems());
            all.extend(report.other_conditions());
        }
        for JournalQueue { journal, broker, problems, .. } in self.orphans.describe() {
            let params = ConditionParams::of_queue(&journal, &broker);
            all.push(ConditionCode::JournalOrphaned.about(params).with_detail(problems.join("; ")));
        }
        if self.has_set_aside_files.load(Ordering::Acquire) {
            let dir = self.context.host.files.set_aside_dir();
            let detail = format!(
                "{} has set-aside messages; restore them with `import --again`",
                dir.display()
            );
            all.push(ConditionCode::JournalSetAside.condition().with_detail(detail));
        }
        all
    }

    pub(in crate::journal) fn update_metrics(&self) {
        let metrics = &self.context.parts.metrics.journal;
        let relevant = self.reported_queues();
        let count = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let unloaded = count(self.queues.loads.remaining());
        let reported = self.reported_unloaded.swap(unloaded, Ordering::AcqRel);
        self.context.parts.metrics.store_pending.inc_by(unloaded - reported);
        metrics.set_aside.set(self.has_set_aside_files.load(Ordering::Acquire).into());
        metrics.orphans.set(count(self.orphans.describe().len() as u64));
        for queue in self.queues.all() {
            let is_relevant = relevant.iter().any(|it| Arc::ptr_eq(it, &queue));
            let state = if is_relevant { self.row(&queue) } else { JournalQueue::default() };
            let gauges = metrics.of(&queue.journal, &queue.broker);
            gauges.owned.set(state.role.is_owner().into());
            // An earlier loss does not keep a standby from taking over.
            let can_take_over = state.problems.len() == usize::from(self.has_loss(&queue));
            gauges.standby.set((state.role == Role::Standby && can_take_over).into());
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
