//! The cancel records that are in the timerlog, but not yet in a checkpointed cancel file.

use std::collections::VecDeque;

use crate::store::cancel_record::CancelRecord;
use crate::store::message::Lsn;
use crate::sync::Mutex;

/// The records with their LSNs, sorted by LSN. The writer adds them. The far thread removes them
/// after it has published them in a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct RecentCancels(Mutex<VecDeque<(Lsn, CancelRecord)>>);

impl RecentCancels {
    pub(crate) fn add(&self, records: impl IntoIterator<Item = (Lsn, CancelRecord)>) {
        self.0.lock().extend(records);
    }

    /// The records before `position`.
    pub(crate) fn before(&self, position: Lsn) -> Vec<CancelRecord> {
        let all = self.0.lock();
        all.iter().take_while(|(lsn, _)| *lsn < position).map(|(_, record)| *record).collect()
    }

    pub(crate) fn all(&self) -> Vec<CancelRecord> {
        self.before(Lsn(u64::MAX))
    }

    pub(crate) fn count_from(&self, position: Lsn) -> usize {
        let all = self.0.lock();
        all.len() - all.partition_point(|(lsn, _)| *lsn < position)
    }

    pub(crate) fn remove_before(&self, position: Lsn) {
        let mut all = self.0.lock();
        let count = all.partition_point(|(lsn, _)| *lsn < position);
        all.drain(..count);
        // Release the capacity left over from a burst.
        let capacity = 2 * all.len();
        all.shrink_to(capacity);
    }
}
