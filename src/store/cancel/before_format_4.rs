//! What a directory has from the formats before 4, which had no cancel records: a range of ids
//! whose cancels are unknown, and tombstones.

use std::collections::HashSet;

use crate::store::cancel_record::CancelRecord;
use crate::store::far::tombstones::{Tombstone, find_tombstones};
use crate::store::handle::Store;
use crate::store::message::TimerId;
use crate::store::query::{Finder, LookupError, lookup_io_error};

impl Store {
    /// The gap marker for the ids that an earlier release issued in this store, if there are any.
    pub(in crate::store) fn own_unrecorded_marker(
        &self,
    ) -> Result<Option<CancelRecord>, LookupError> {
        let end = self.shared.finder.key_index.latest()?.cancels.recorded_from;
        let ids = self.shared.finder.files.dir.format.ids_before(end);
        Ok((!ids.is_empty()).then(|| CancelRecord::unrecorded_ids(ids.end)))
    }

    /// Whether a release without cancel records may have held messages in this store.
    pub(crate) fn has_unrecorded_ids(&self) -> bool {
        !matches!(self.own_unrecorded_marker(), Ok(None))
    }

    /// Whether a release without cancel records has issued the id in this store.
    pub(crate) fn predates_cancel_records(&self, id: TimerId) -> bool {
        let checkpoint = self.shared.finder.key_index.latest();
        self.has_issued(id) && checkpoint.is_ok_and(|it| id.0 < it.cancels.recorded_from.0)
    }

    /// Returns the `wanted` tombstones that exist. An earlier release wrote them during compaction.
    pub(crate) async fn find_tombstones(
        &self,
        wanted: Vec<Tombstone>,
    ) -> Result<HashSet<Tombstone>, LookupError> {
        let find = move |finder: &Finder| {
            find_tombstones(&finder.files.dir.far, &wanted).map_err(|err| lookup_io_error(&err))
        };
        self.shared.finder.run_cancel_scan(find).await
    }
}
