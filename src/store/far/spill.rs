//! Spills overdue messages to disk when they fill memory because brokers are not accepting them.
//! The first messages of each lane stay in memory; the rest wait in slot files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::Far;
use crate::clock::EpochMs;
use crate::store::message::{Due, LaneKey};
use crate::store::near::order_gate::{Notice, SpillRequest};

/// Minimum interval between spills.
const MIN_SPILL_INTERVAL_MS: i64 = 5_000;

impl Far {
    /// Compacts the oldest segments, then asks the dispatcher for messages beyond each lane's
    /// share.
    pub(super) fn spill(&mut self, now: EpochMs) -> io::Result<()> {
        // Copy far messages first, so that compaction does not mistake them for stragglers.
        self.advance()?;
        self.compact(true)?;
        let keep = usize::try_from(self.loader.backlog.share()).unwrap_or(usize::MAX);
        let inbox = Arc::clone(&self.ctx.inbox);
        let request = SpillRequest::new(keep, self.ctx.relocations.before(), move |dues| {
            inbox.push_spilled(dues)
        });
        self.ctx.timer.notify(Notice::Shed(request));
        self.spill_in_flight = true;
        self.next_spill_at = now.saturating_add(MIN_SPILL_INTERVAL_MS);
        self.ctx.inbox.clear_backlogged();
        Ok(())
    }

    /// Whether memory is low and a spill can start.
    pub(super) fn should_spill(&self) -> bool {
        self.ctx.inbox.is_backlogged() && !self.spill_in_flight && !self.disk_full
    }

    /// Drops spilled messages from memory. Those not found in a slot file return to the wheel.
    pub(super) fn unload_spilled(&mut self, dues: Vec<Due>) {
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
        for (number, dues) in by_file {
            let mut keys: Vec<_> = dues.iter().map(|due| (due.due_ms, due.lsn)).collect();
            keys.sort_unstable();
            let file = self.catalog.sealed_file(number);
            if !file.is_some_and(|file| file.mark_unloaded(&keys)) {
                self.ctx.timer.insert(dues);
                continue;
            }
            for due in dues {
                let Some(lane) = self.ctx.lanes.get(due.lane) else { continue };
                self.loader.lower_stop(&lane, (due.due_ms, due.lsn));
                if due.home.is_log() {
                    self.ctx.relocations.take(due);
                } else {
                    self.ctx.lanes.decrement_loaded(due.lane);
                }
                self.ctx.lanes.release(due.lane, 1);
            }
            self.ctx.counts.record_unloaded(keys.len() as u64);
        }
        for lane in touched {
            self.loader.backlog.publish_stop(&lane);
        }
    }
}
