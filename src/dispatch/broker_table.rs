//! The brokers that the dispatcher has delivered to, by name and by index.

use std::collections::HashMap;
use std::ops::{Index, IndexMut};

use super::broker_state::DispatchBroker;

/// A position in the [`BrokerTable`]. Brokers are never removed, so it is always valid.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct BrokerIndex(usize);

#[derive(Default)]
pub(super) struct BrokerTable {
    brokers: Vec<DispatchBroker>,
    by_name: HashMap<String, BrokerIndex>,
    rotation: usize,
}

impl BrokerTable {
    pub(super) fn find(&self, name: &str) -> Option<BrokerIndex> {
        self.by_name.get(name).copied()
    }

    pub(super) fn add(&mut self, build: impl FnOnce(BrokerIndex) -> DispatchBroker) -> BrokerIndex {
        let index = BrokerIndex(self.brokers.len());
        let broker = build(index);
        self.by_name.insert(broker.name.clone(), index);
        self.brokers.push(broker);
        index
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &DispatchBroker> {
        self.brokers.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (BrokerIndex, &mut DispatchBroker)> {
        (0..).map(BrokerIndex).zip(&mut self.brokers)
    }

    /// All indexes, starting one further on each call.
    pub(super) fn round_robin(&mut self) -> impl Iterator<Item = BrokerIndex> + use<> {
        self.rotation = self.rotation.wrapping_add(1);
        let (first, count) = (self.rotation, self.brokers.len());
        (0..count).map(move |step| BrokerIndex(first.wrapping_add(step) % count))
    }
}

impl Index<BrokerIndex> for BrokerTable {
    type Output = DispatchBroker;

    fn index(&self, index: BrokerIndex) -> &DispatchBroker {
        &self.brokers[index.0]
    }
}

impl IndexMut<BrokerIndex> for BrokerTable {
    fn index_mut(&mut self, index: BrokerIndex) -> &mut DispatchBroker {
        &mut self.brokers[index.0]
    }
}

#[cfg(test)]
impl BrokerIndex {
    pub(super) const fn for_test(index: usize) -> Self {
        Self(index)
    }
}
