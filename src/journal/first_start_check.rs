//! Ends the first start of a journal that nobody has asked for, if it cannot work as it is. The
//! operator can still choose then, because no message is journaled yet.

use std::time::Duration;

use crate::clock::since_boot;
use crate::config::journal::{JournalSettings, NameSource};
use crate::journal::queue::Queues;
use crate::journal::queue::state::ProblemKind;

/// A later denial concerns a proxy that is in service, which must go on relaying.
const START_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ChoiceRequired {
    /// If this proxy went on, it would take the journal at the next restart of the other one.
    #[error(
        "another running proxy is also named {0}, which is this one's default name; set --name to \
         one that is unique in the cluster. If this proxy replaces the other, stop that one first"
    )]
    NameInUse(String),
    #[error(
        "cannot start the journal on broker {broker}: {cause}. Or set --journal=false, with which \
         the messages depend on one disk. With ACL, delayed sends also need --acl file"
    )]
    Denied { broker: String, cause: String },
}

/// For a directory without ownership files.
pub(super) struct FirstStartCheck {
    started_at: Duration,
}

impl FirstStartCheck {
    pub(super) fn new() -> Self {
        Self { started_at: since_boot() }
    }

    pub(super) fn run(
        &self,
        settings: &JournalSettings,
        queues: &Queues,
    ) -> Result<(), ChoiceRequired> {
        let own = queues.of_journal(&settings.name);
        if own.iter().any(|queue| queue.state().history.has_been_owned) {
            return Ok(());
        }
        for queue in own {
            let state = queue.state();
            if settings.name_source == NameSource::Machine && state.has_name_conflict {
                return Err(ChoiceRequired::NameInUse(settings.name.clone()));
            }
            if let Some(problem) =
                state.problem.as_ref().filter(|it| it.kind == ProblemKind::Denial)
                && !settings.is_chosen()
                && since_boot() < self.started_at + START_TIME
            {
                let (broker, cause) = (queue.broker.clone(), problem.cause.clone());
                return Err(ChoiceRequired::Denied { broker, cause });
            }
        }
        Ok(())
    }
}
