//! The operator's commands: retire, compact and force a takeover.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::outbox::Mode;
use super::queue::Queue;
use super::service::Journal;
use super::twins;
use crate::api::journal::Role;

const RETIRE_TIMEOUT: Duration = Duration::from_secs(10);

impl Journal {
    fn named(&self, name: &str) -> Result<Vec<Arc<Queue>>, String> {
        let queues = self.queues.of_journal(name);
        if queues.is_empty() {
            return Err(format!("this proxy neither owns nor follows a journal named {name:?}"));
        }
        Ok(queues)
    }

    /// Makes standbys drop their copies, and stops journaling until the next start.
    pub(crate) async fn retire(&self, name: &str) -> Result<(), String> {
        let queues = self.named(name)?;
        let totals = self.context.store().totals_by_broker(Box::new(|_, _| false)).await;
        let totals = totals.map_err(|err| err.to_string())?;
        for queue in &queues {
            let report = queue.report.lock().clone();
            let has_no_master = self.context.parts.cluster.master(&queue.broker).is_none();
            let is_free = report.is_unused || (has_no_master && queue.mode() == Mode::Local);
            if !matches!(report.role, Role::Owner | Role::Retired | Role::Forced) && !is_free {
                return Err(match report.owner.filter(|_| report.problem.is_none()) {
                    Some(owner) if report.role == Role::Standby => {
                        format!("{owner} owns the journal {name}: retire it there")
                    }
                    _ => format!(
                        "{}. For a broker that is gone, run `redirect --force` first",
                        queue.unavailable()
                    ),
                });
            }
            if let Some(totals) = totals.get(&queue.lane_broker).filter(|_| !queue.is_own()) {
                return Err(format!(
                    "{} messages of {name} are still pending here: evacuate them, or wait until \
                     they are delivered",
                    totals.messages
                ));
            }
        }
        queues.iter().for_each(|queue| queue.wants_retire.store(true, Ordering::Release));
        self.wake_all();
        let is_active = |queue: &Queue| queue.journal == name && queue.role() != Role::Retired;
        self.wait_while(RETIRE_TIMEOUT, is_active).await;
        queues.iter().for_each(|queue| queue.wants_retire.store(false, Ordering::Release));
        match queues.iter().find(|queue| is_active(queue)) {
            Some(queue) => Err(format!("{}. Repeat the command", queue.unavailable())),
            None => Ok(()),
        }
    }

    /// Starts a compaction pass in each owned queue of a journal.
    pub(crate) fn compact(&self, name: &str) -> Result<(), String> {
        let queues = self.named(name)?;
        let owned: Vec<_> = queues.iter().filter(|queue| queue.role().is_owner()).collect();
        if owned.is_empty() {
            return Err(queues[0].unavailable());
        }
        owned.iter().for_each(|queue| queue.wants_compaction.store(true, Ordering::Release));
        self.wake_all();
        Ok(())
    }

    /// Lets blocked queues be claimed despite their obstacles, and accepts that messages of former
    /// names are missing. The owner must still be silent for the takeover timeout.
    ///
    /// A queue that cannot be read keeps its checks for when its broker returns: the operator has
    /// not seen what they find.
    pub(crate) fn force_takeover(&self, name: &str) -> Result<(), String> {
        let queues = self.named(name)?;
        let mut has_effect = false;
        for queue in &queues {
            if queue.report.lock().has_obstacle {
                queue.skips_unreadable.store(true, Ordering::Release);
                has_effect = true;
            }
            has_effect |= twins::skip(queue);
            if self.misses_former_names(queue) {
                queue.report.lock().former_names.is_accepted = true;
                has_effect = true;
            }
        }
        if has_effect {
            return Ok(());
        }
        Err(match queues.iter().find(|queue| queue.report.lock().problem.is_some()) {
            Some(queue) => format!("a forced takeover does not help: {}", queue.unavailable()),
            None => {
                format!("nothing blocks a takeover of {name}; it happens once its owner is silent")
            }
        })
    }
}
