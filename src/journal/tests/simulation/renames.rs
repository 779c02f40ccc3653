//! A broker that returns under a new name, and how the proxies learn of it.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::world::World;
use crate::overrides::Overrides;
use crate::remoting::route::BrokerId;

/// The mean number of ticks until a proxy's table has the new name, and until it then recognizes
/// the broker.
const TICKS_PER_STEP: u32 = 15;

/// It contains the former name, so a search for that name finds the lanes of both.
pub(super) fn new_name_of(broker: &str) -> String {
    format!("{broker}-renamed")
}

pub(super) fn master_id(name: &str) -> BrokerId {
    BrokerId { cluster: "c".to_owned(), name: name.to_owned(), id: 0 }
}

impl World {
    /// Stops the broker. It returns at `until` with its address and its store.
    pub(super) fn rename_broker(&mut self, broker: &str, until: Duration) {
        let mut state = self.shared.state.lock();
        state.broker(broker).restart(until);
        state.broker(broker).renamed_at = Some(until);
    }

    /// The name under which the machine's running proxy lists the broker.
    pub(super) fn name_in_routes(&self, machine: usize, broker: &str) -> String {
        let cluster = &self.process(machine).app.journal.context.parts.cluster;
        cluster.broker_at(broker).unwrap().name
    }

    /// Does the work of the name server polls and of the rename detector.
    pub(super) fn follow_renames(&self) {
        let now = self.now();
        let table = self.shared.state.lock().addresses();
        for (id, old) in table.iter().filter(|(id, address)| id.name != **address) {
            let processes = self.machines.iter().filter_map(|it| it.process.as_ref());
            for process in processes.filter(|it| it.is_serving(now)) {
                if !self.shared.state.lock().rng.random_ratio(1, TICKS_PER_STEP) {
                    continue;
                }
                let parts = &process.app.journal.context.parts;
                if parts.cluster.master(old).is_some() {
                    parts.cluster.forget(&master_id(old));
                    parts.cluster.learn(&table);
                } else if parts.overrides.snapshot().renamed.get(old) != Some(&id.name) {
                    let overrides = Arc::clone(&parts.overrides);
                    let now_ms = overrides.now_ms();
                    let old = old.clone();
                    let new = id.name.clone();
                    let change = move |all: &mut Overrides| all.follow_rename(&old, &new, now_ms);
                    // After an error, a later tick repeats the change.
                    process.enter(|_| tokio::spawn(async move { overrides.change(change).await }));
                }
            }
        }
    }
}
