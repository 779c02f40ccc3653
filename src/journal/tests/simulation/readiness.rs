//! Checks that a proxy on a new directory is not ready while a peer has the only copy of a message.

use super::ledger::{Violation, index_of};
use super::world::{Machine, World};
use crate::journal::tests::hold;
use crate::peers::PeerSurvey;
use crate::store::LookupHashes;

impl World {
    /// Requires the machine's new directory to have the pending messages of its peers when it first
    /// becomes ready. The peers must have claimed their queues: random runs have no surveys, so
    /// only the queues show that they have messages.
    pub(super) fn watch_readiness(&mut self, machine: usize) {
        let machine = &mut self.machines[machine];
        let ledger = self.shared.ledger.lock();
        for (index, message) in ledger.messages.iter().enumerate() {
            if message.is_pending() && message.journal != machine.name {
                machine.awaited_messages.push(index);
            }
        }
    }

    /// Gives the machine what one survey of its peer would. A frozen peer is silent.
    pub(super) fn survey(&self, machine: usize, peer: usize) {
        let name = self.machines[peer].name.clone();
        let mut survey = PeerSurvey::default();
        match &self.machines[peer].process {
            None => survey.stopped.push(name),
            Some(process) if !process.is_serving(self.now()) => survey.silent.push(name),
            Some(process) => survey.queues = process.enter(|app| app.journal.describe()),
        }
        self.process(machine).enter(|app| app.journal.readiness.record_survey(survey));
    }

    pub(super) fn check_readiness(&mut self) {
        for machine in &mut self.machines {
            if machine.process.is_none() || !machine.directory.lock().has_been_ready {
                continue;
            }
            let mut ledger = self.shared.ledger.lock();
            for message in std::mem::take(&mut machine.awaited_messages) {
                if ledger.messages[message].is_pending() && !has_message(machine, message) {
                    ledger
                        .report(Violation::ReadyWithoutCopy { message, at: machine.name.clone() });
                }
            }
        }
    }
}

/// Whether the message is in the store or the copies of the machine's running process.
fn has_message(machine: &Machine, index: usize) -> bool {
    if machine.directory.lock().messages.values().any(|it| index_of(&it.held.hold) == index) {
        return true;
    }
    let unique_key = hold(index as u64).unique_key;
    let names = LookupHashes::new([], [&unique_key[..]]);
    let queues = machine.process.as_ref().unwrap().app.journal.queues.all();
    let mut all_copies = queues.iter().filter_map(|queue| queue.latest_copies());
    all_copies.any(|copies| !copies.names_in_use(&names).unwrap().is_empty())
}
