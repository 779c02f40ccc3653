//! Gives memory back that is full of messages whose brokers take nothing: these wait on disk, as far ones
//! do, behind the first ones of their lane.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::Far;
use crate::clock::EpochMs;
use crate::store::message::{Due, LaneKey};
use crate::store::near::order_gate::{Notice, Shed};

/// Between two times, where the last one did not help enough.
const AGAIN_AFTER_MS: i64 = 5_000;

impl Far {
    /// Copies some of the oldest messages into files, then asks for what each lane has beyond its share.
    pub(super) fn relieve(&mut self, now: EpochMs) -> io::Result<()> {
        // What has no file yet must not be taken for a straggler.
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

    /// Whether there is something to do about memory that is short.
    pub(super) fn is_jammed(&self) -> bool {
        self.parts.inbox.is_jammed() && !self.sheds && !self.full
    }

    /// The files have these alone again. What cannot be found there stays in memory.
    pub(super) fn put_back(&mut self, dues: Vec<Due>) {
        if !dues.is_empty() {
            tracing::info!(
                messages = dues.len(),
                "overdue messages wait on disk for room in memory"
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
