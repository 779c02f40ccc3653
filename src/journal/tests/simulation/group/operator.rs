//! An operator who cancels the messages from before the journal. Unlike a client, the operator also
//! uses proxies that are not ready, and does not repeat a cancel.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::network::Network;
use super::requests::Change;
use crate::journal::tests::simulation::world::World;

const TICKS_PER_CANCEL: u32 = 20;

#[derive(Default)]
pub(super) struct Operator {
    /// The index of each message that is left to cancel.
    pub(super) messages: Vec<usize>,
    attempts: Vec<(Change, oneshot::Receiver<bool>)>,
}

impl Operator {
    pub(super) fn step(&mut self, world: &World, network: &Network, rng: &mut StdRng) {
        for (change, mut response) in std::mem::take(&mut self.attempts) {
            match response.try_recv() {
                Ok(true) => change.confirm(&mut world.shared.ledger.lock()),
                Ok(false) | Err(TryRecvError::Closed) => {}
                Err(TryRecvError::Empty) => self.attempts.push((change, response)),
            }
        }
        if self.messages.is_empty() || !rng.random_ratio(1, TICKS_PER_CANCEL) {
            return;
        }
        let mut machines = Vec::from_iter(0..world.shared.names.len());
        machines.retain(|machine| world.machines[*machine].process.is_some());
        let Some(&machine) = machines.choose(rng) else { return };
        let index = self.messages.swap_remove(rng.random_range(0..self.messages.len()));
        let mut ledger = world.shared.ledger.lock();
        // Even an unconfirmed cancel may be recorded, and take effect in a replay.
        ledger.begin_cancel(index);
        let key = ledger.messages[index].key.clone();
        let change = Change::new(&mut ledger, key, usize::MAX);
        self.attempts.push((change.clone(), network.change(machine, change)));
    }
}
