//! Interns lane keys as small ids, so that a pending message needs only 32 bytes.
//!
//! Ids are reference-counted by pending messages. The store's threads acquire and release them; the
//! dispatcher resolves them.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use slab::Slab;

use crate::store::message::{LaneId, LaneKey};

/// The lane ids in use.
#[derive(Debug, Default)]
pub(crate) struct LaneIds {
    table: RwLock<LaneIdTable>,
}

#[derive(Debug, Default)]
struct LaneIdTable {
    ids: HashMap<Arc<LaneKey>, LaneId>,
    lanes: Slab<InternedLane>,
}

#[derive(Debug)]
struct InternedLane {
    key: Arc<LaneKey>,
    pending: u64,
    /// How many of the pending messages were loaded from slot files.
    loaded: u64,
    /// Whether the dispatcher is delivering messages of this lane.
    delivering: bool,
}

impl LaneIds {
    /// Returns the lane's id and adds `count` references to it.
    pub(crate) fn acquire(&self, key: &LaneKey, count: u64) -> LaneId {
        let mut table = self.table.write();
        let id = table.ids.get(key).copied().unwrap_or_else(|| {
            let key = Arc::new(key.clone());
            let lane =
                InternedLane { key: Arc::clone(&key), pending: 0, loaded: 0, delivering: false };
            let id = LaneId(table.lanes.insert(lane) as u32);
            table.ids.insert(key, id);
            id
        });
        table.lanes[id.0 as usize].pending += count;
        id
    }

    /// Like [`LaneIds::acquire`], for messages loaded from slot files.
    pub(crate) fn acquire_loaded(&self, key: &LaneKey, count: u64) -> LaneId {
        let id = self.acquire(key, count);
        self.update(id, |lane| lane.loaded += count);
        id
    }

    /// Number of the lane's messages in memory that were loaded from slot files.
    pub(crate) fn loaded(&self, key: &LaneKey) -> u64 {
        let table = self.table.read();
        let lane = table.ids.get(key).and_then(|id| table.lanes.get(id.0 as usize));
        lane.map_or(0, |lane| lane.loaded)
    }

    /// Returns `None` if the lane has no pending messages.
    pub(crate) fn is_delivering(&self, key: &LaneKey) -> Option<bool> {
        let table = self.table.read();
        let id = table.ids.get(key)?;
        table.lanes.get(id.0 as usize).map(|lane| lane.delivering)
    }

    /// Called by the dispatcher.
    pub(crate) fn set_delivering(&self, id: LaneId, delivering: bool) {
        self.update(id, |lane| lane.delivering = delivering);
    }

    /// Decrements the count of loaded messages. The caller must also call [`LaneIds::release`].
    pub(crate) fn decrement_loaded(&self, id: LaneId) {
        self.update(id, |lane| lane.loaded = lane.loaded.saturating_sub(1));
    }

    fn update(&self, id: LaneId, change: impl FnOnce(&mut InternedLane)) {
        let mut table = self.table.write();
        if let Some(lane) = table.lanes.get_mut(id.0 as usize) {
            change(lane);
        }
    }

    /// Drops `count` references, and frees the id with the last one.
    pub(crate) fn release(&self, id: LaneId, count: u64) {
        let mut table = self.table.write();
        let Some(lane) = table.lanes.get_mut(id.0 as usize) else { return };
        lane.pending -= count;
        if lane.pending == 0 {
            let key = table.lanes.remove(id.0 as usize).key;
            table.ids.remove(&key);
        }
    }

    pub(crate) fn get(&self, id: LaneId) -> Option<Arc<LaneKey>> {
        let table = self.table.read();
        let lane = table.lanes.get(id.0 as usize)?;
        Some(Arc::clone(&lane.key))
    }

    /// Number of lanes with pending messages.
    pub(crate) fn len(&self) -> usize {
        self.table.read().ids.len()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn key(topic: &'static str) -> LaneKey {
        LaneKey {
            broker: "b".into(),
            topic: Bytes::from_static(topic.as_bytes()),
            queue: 1,
            ordered: false,
        }
    }

    #[test]
    fn ids_stay_valid_while_messages_are_pending() {
        let lanes = LaneIds::default();
        let a = lanes.acquire(&key("a"), 1);
        assert_eq!(lanes.acquire(&key("a"), 1), a);
        let b = lanes.acquire(&key("b"), 1);
        assert_ne!(a, b);
        lanes.release(a, 1);
        assert_eq!(lanes.get(a).unwrap().topic, "a");
        lanes.release(a, 1);
        assert_eq!(lanes.get(a), None);
        assert_eq!(lanes.acquire(&key("c"), 1), a);
        assert_eq!(lanes.get(b).unwrap().topic, "b");
        assert_eq!(lanes.len(), 2);
    }
}
