//! Spills overdue messages to disk when they fill memory because brokers are not accepting them.
//! The first messages of each lane stay in memory; the rest wait in slot files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::Far;
use crate::clock::EpochMs;
use crate::store::message::{Due, LaneKey};
use crate::store::near::order_gate::{Notice, Shed};

/// Minimum interval between spills.
const AGAIN_AFTER_MS: i64 = 5_000;

impl Far {
    /// Compacts the oldest segments, then asks the dispatcher for messages beyond each lane's
    /// share.
    pub(super) fn relieve(&mut self, now: EpochMs) -> io::Result<()> {
        // Copy far messages first, so that compaction does not mistake them for stragglers.
        self.advance()?;
        self.evacuate(true)?;
        let keep = usize::try_from(self.feed.share()).unwrap_or(usize::MAX);
        let inbox = Arc::clone(&self.parts.inbox);
        let shed = Shed::new(keep, self.parts.moved.before(), move |dues| inbox.give(dues));
        self.parts.timer.tell(Notice::Shed(shed));
        self.sheds = true;
        self.relieve_at = now.saturating_add(AGAIN_AFTER_MS);
        self.parts.inbox.relieved();
        Ok(())
    }

    /// Whether memory is low and a spill can start.
    pub(super) fn is_jammed(&self) -> bool {
        self.parts.inbox.is_jammed() && !self.sheds && !self.full
    }

    /// Drops spilled messages from memory. Those not found in a slot file return to the wheel.
    pub(super) fn put_back(&mut self, dues: Vec<Due>) {
        if !dues.is_empty() {
            tracing::info!(
                messages = dues.len(),
                "memory is low; spilling overdue messages to disk"
            );
        }
        self.parts.counts.taken_back(dues.len() as u64);
        let mut by_file: BTreeMap<u32, Vec<Due>> = BTreeMap::new();
        let mut touched: BTreeSet<LaneKey> = BTreeSet::new();
        for due in dues {
            touched.extend(self.parts.lanes.get(due.lane).map(|lane| (*lane).clone()));
            by_file.entry(self.parts.moved.find(due).home.file).or_default().push(due);
        }
        for (number, dues) in by_file {
            let mut places: Vec<_> = dues.iter().map(|due| (due.due_ms, due.lsn)).collect();
            places.sort_unstable();
            let file = self.catalog.closed_file(number);
            if !file.is_some_and(|file| file.put_back(&places)) {
                self.parts.timer.insert(dues);
                continue;
            }
            for due in dues {
                let Some(lane) = self.parts.lanes.get(due.lane) else { continue };
                self.feed.hold_back(&lane, (due.due_ms, due.lsn));
                if due.home.is_log() {
                    self.parts.moved.take(due);
                } else {
                    self.parts.lanes.fed_ended(due.lane);
                }
                self.parts.lanes.give_back(due.lane, 1);
            }
            self.parts.counts.written_out(places.len() as u64);
        }
        for lane in touched {
            self.feed.tell(&lane);
        }
    }
}
