//! Spills overdue messages to disk when they fill memory because brokers are not accepting them.
//! The first messages of each lane stay in memory; the rest wait in slot files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{WheelLoader, key_after};
use crate::store::message::{Due, LaneKey};
use crate::store::near::order_gate::{Notice, SpillRequest};

impl WheelLoader {
    /// Asks the dispatcher for the messages beyond each lane's share.
    pub(super) fn begin_spill(&mut self) {
        let keep = usize::try_from(self.backlog.share()).unwrap_or(usize::MAX);
        let inbox = Arc::clone(&self.ctx.loader);
        let reply = move |dues| inbox.push_spilled(dues);
        let request = SpillRequest::new(keep, self.ctx.relocations.before(), reply);
        self.ctx.timer.notify(Notice::Shed(request));
        self.is_spilling = true;
    }

    /// Drops spilled messages from memory. Those not found in a slot file return to the wheel.
    pub(super) fn finish_spill(&mut self, dues: Vec<Due>) {
        self.is_spilling = false;
        if !dues.is_empty() {
            tracing::info!(
                messages = dues.len(),
                "memory is low; spilling overdue messages to disk"
            );
        }
        self.ctx.counts.sub_overdue(dues.len() as u64);
        let mut by_file: BTreeMap<u32, Vec<Due>> = BTreeMap::new();
        let mut touched: BTreeSet<LaneKey> = BTreeSet::new();
        for due in dues {
            touched.extend(self.ctx.lanes.get(due.lane).map(|lane| (*lane).clone()));
            by_file.entry(self.ctx.relocations.resolve(due).home.file).or_default().push(due);
        }
        let files = self.ownership.files();
        for (number, dues) in by_file {
            let mut keys: Vec<_> = dues.iter().map(|due| (due.due_ms, due.lsn)).collect();
            keys.sort_unstable();
            let file = files.sealed.get(&number);
            let ordinals = file.and_then(|file| file.ordinals(&keys).ok());
            let Some((file, ordinals)) = file.zip(ordinals.filter(|it| it.len() == keys.len()))
            else {
                self.ctx.timer.insert(dues);
                continue;
            };
            for due in dues {
                let Some(lane) = self.ctx.lanes.get(due.lane) else { continue };
                self.scanned_to = self.scanned_to.max(key_after((due.due_ms, due.lsn)));
                self.backlog.lower_stop(&lane, (due.due_ms, due.lsn));
                if due.home.is_log() {
                    self.ctx.relocations.take(due);
                } else {
                    self.ctx.lanes.decrement_loaded(due.lane);
                }
                self.ctx.lanes.release(due.lane, 1);
            }
            self.ownership.unload(file, &ordinals);
        }
        for lane in touched {
            self.backlog.publish_stop(&lane);
        }
    }
}
