//! Follows the messages that are rescheduled while an export runs.
//!
//! An export lists the records that were pending when it began, in the order of their places. A
//! reschedule completes such a record, so the writer notes its place here. The page that covers the
//! place then looks the message up by its id. Each message thus belongs to exactly one page,
//! wherever it is moved.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;

use crate::clock::{Clock, EpochMs};
use crate::store::loss::LossReport;
use crate::store::message::{Lsn, Place, TimerId};
use crate::util::random::new_rng;

const MAX_EXPORTS: usize = 64;
/// The limit for all exports together. An entry takes about 60 bytes.
const MAX_REPLACED_RECORDS: usize = 1_000_000;
const MAX_IDLE_TIME: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExportId(pub(crate) u64);

/// A message whose record has been replaced since the export began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rescheduled {
    pub(crate) id: TimerId,
    /// The size of the new record.
    pub(crate) len: u32,
}

struct Export {
    id: ExportId,
    /// The end of the log when it began.
    start: Lsn,
    due_ms: Range<EpochMs>,
    /// The cursor of the latest request. Only reschedules after it are tracked.
    after: Option<Place>,
    replaced: BTreeMap<Place, Rescheduled>,
    losses: LossReport,
    last_used: Duration,
}

struct State {
    /// The ids that this process has issued.
    ids: Range<u64>,
    /// The most recently used one is last.
    exports: Vec<Export>,
    has_interrupted_reschedules: bool,
}

pub(crate) struct ExportTracker {
    state: Mutex<State>,
    clock: Arc<dyn Clock>,
}

impl ExportTracker {
    pub(in crate::store) fn new(clock: Arc<dyn Clock>) -> Self {
        let first_id = new_rng().random::<u64>() >> 1;
        let state = State {
            ids: first_id..first_id,
            exports: Vec::new(),
            has_interrupted_reschedules: false,
        };
        Self { state: Mutex::new(state), clock }
    }

    /// Starts tracking the records before the position that `start` returns. `start` runs under the
    /// lock, so that no later reschedule is missed.
    pub(in crate::store) fn begin(
        &self,
        due_ms: Range<EpochMs>,
        after: Option<Place>,
        start: impl FnOnce() -> Lsn,
    ) -> (ExportId, Lsn) {
        let mut state = self.state.lock();
        let id = ExportId(state.ids.end);
        state.ids.end += 1;
        if state.exports.len() == MAX_EXPORTS {
            state.exports.remove(0);
        }
        let start = start();
        state.exports.push(Export {
            id,
            start,
            due_ms,
            after,
            replaced: BTreeMap::new(),
            losses: LossReport::default(),
            last_used: self.clock.monotonic(),
        });
        (id, start)
    }

    pub(in crate::store) fn has_issued(&self, id: ExportId) -> bool {
        self.state.lock().ids.contains(&id.0)
    }

    /// Moves the export's cursor. Returns `false` if the export is unknown or already past `after`.
    pub(in crate::store) fn advance(&self, id: ExportId, after: Place) -> bool {
        let exports = &mut self.state.lock().exports;
        let is_usable = |it: &Export| it.id == id && it.after <= Some(after);
        let Some(position) = exports.iter().position(is_usable) else { return false };
        let mut export = exports.remove(position);
        export.after = Some(after);
        export.replaced = export.replaced.split_off(&after);
        export.last_used = self.clock.monotonic();
        exports.push(export);
        true
    }

    pub(crate) fn end(&self, id: ExportId) {
        self.state.lock().exports.retain(|export| export.id != id);
    }

    /// Stops tracking all exports, so each must check whether it can resume. Call this before a
    /// reassigned message completes.
    pub(crate) fn forget_all(&self) {
        self.state.lock().exports.clear();
    }

    /// The first `limit` replaced records after a cursor. `None` if they are not remembered.
    pub(crate) fn replaced(
        &self,
        id: ExportId,
        after: Option<Place>,
        limit: usize,
    ) -> Option<Vec<(Place, Rescheduled)>> {
        let state = self.state.lock();
        let export = state.exports.iter().find(|it| it.id == id && it.after <= after)?;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let replaced = export.replaced.range((from, Bound::Unbounded)).take(limit);
        Some(replaced.map(|(place, message)| (*place, *message)).collect())
    }

    /// Adds to the export's losses, and returns all that are remembered.
    pub(crate) fn add_losses(&self, id: ExportId, losses: Vec<String>) -> LossReport {
        let exports = &mut self.state.lock().exports;
        let Some(export) = exports.iter_mut().find(|it| it.id == id) else {
            return LossReport::default();
        };
        export.losses.extend(losses);
        export.losses.clone()
    }

    /// The writer calls it before any scan can see that the record at `old` has completed.
    pub(in crate::store) fn record_reschedule(&self, old: Place, new: Lsn, message: Rescheduled) {
        let exports = &mut self.state.lock().exports;
        if exports.is_empty() {
            return;
        }
        let now = self.clock.monotonic();
        exports.retain(|export| now.saturating_sub(export.last_used) < MAX_IDLE_TIME);
        for export in exports.iter_mut() {
            let is_first_reschedule = old.1 < export.start && export.start <= new;
            if is_first_reschedule && export.due_ms.contains(&old.0) && export.after < Some(old) {
                export.replaced.insert(old, message);
            }
        }
        // Evict the least recently used exports first.
        while exports.iter().map(|it| it.replaced.len()).sum::<usize>() > MAX_REPLACED_RECORDS {
            exports.remove(0);
        }
    }

    /// Records that a failed sync left rescheduled messages at neither their old nor their new
    /// place.
    pub(in crate::store) fn record_interrupted_reschedules(&self) {
        self.state.lock().has_interrupted_reschedules = true;
    }

    pub(in crate::store) fn has_interrupted_reschedules(&self) -> bool {
        self.state.lock().has_interrupted_reschedules
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    const MESSAGE: Rescheduled = Rescheduled { id: TimerId(1), len: 8 };

    fn begin(tracker: &ExportTracker) -> ExportId {
        tracker.begin(0..100, None, || Lsn(50)).0
    }

    #[test]
    fn remembers_only_the_records_that_the_export_has_yet_to_list() {
        let tracker = ExportTracker::new(Arc::new(ManualClock::new(0)));
        let id = begin(&tracker);
        let cursor = (10, Lsn(5));
        assert!(tracker.advance(id, cursor));
        for (due_ms, old, new) in
            [(10, 5, 60), (100, 6, 61), (20, 7, 49), (20, 50, 62), (30, 49, 50)]
        {
            tracker.record_reschedule((due_ms, Lsn(old)), Lsn(new), MESSAGE);
        }
        assert_eq!(tracker.replaced(id, Some(cursor), 9), Some(vec![((30, Lsn(49)), MESSAGE)]));
        assert_eq!(tracker.replaced(id, None, 9), None);
        assert!(!tracker.advance(id, (9, Lsn(5))));
    }

    #[test]
    fn forgets_exports_that_are_idle_or_least_recently_used() {
        let clock = ManualClock::new(0);
        let tracker = ExportTracker::new(Arc::new(clock.clone()));
        let ids: Vec<_> = (0..MAX_EXPORTS).map(|_| begin(&tracker)).collect();
        let is_known = |id| tracker.advance(id, (0, Lsn(0)));
        assert!(is_known(ids[0]));
        begin(&tracker);
        assert!(is_known(ids[0]) && !is_known(ids[1]));
        clock.advance(MAX_IDLE_TIME);
        assert!(is_known(ids[2]));
        tracker.record_reschedule((1, Lsn(1)), Lsn(60), MESSAGE);
        assert!(is_known(ids[2]) && !is_known(ids[0]));
    }
}
