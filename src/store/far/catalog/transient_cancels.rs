//! Reclaims the cancel records of replaced messages, once the messages' own records are gone.
//!
//! The oldest file is dropped, and any records still needed are appended again. Two bytes are
//! examined per new byte, so the files stay within about twice the size of the needed records.

use super::Catalog;
use crate::store::cancel_record::{CANCEL_RECORD_LEN, CancelRecord};
use crate::store::far::cancel_files::{CancelFiles, TRANSIENT_FILE_BYTES};
use crate::store::message::{Lsn, Place};

const READS_PER_APPENDED_BYTE: u64 = 2;
/// Limits how long one checkpoint takes.
const MAX_BUDGET_BYTES: u64 = 32 * TRANSIENT_FILE_BYTES;

impl Catalog {
    /// Takes files out of `cancels`, and returns their numbers. `appended` are the records that the
    /// checkpoint adds.
    pub(super) fn reclaim_transient(
        &mut self,
        cancels: &mut CancelFiles,
        appended: &mut Vec<CancelRecord>,
        log_start: Lsn,
    ) -> Vec<u32> {
        let new_bytes = appended.iter().filter(|it| it.is_transient).count() * CANCEL_RECORD_LEN;
        self.reclaim_budget += READS_PER_APPENDED_BYTE * new_bytes as u64;
        self.reclaim_budget = self.reclaim_budget.min(MAX_BUDGET_BYTES);
        let mut reclaimed = Vec::new();
        for file in cancels.files.iter().filter(|file| file.is_transient) {
            let cost = file.len.min(MAX_BUDGET_BYTES);
            let Some(rest) = self.reclaim_budget.checked_sub(cost) else { break };
            let mut records = Vec::new();
            let end =
                file.read(&self.dir, &self.format, 0..file.len, &mut |_, it| records.push(*it));
            // A damaged file stays until it expires, so that its loss remains known.
            if end.is_ok_and(|end| end == file.len) {
                // One record stays, so that the slot's expiry still moves the cancel horizon.
                appended.extend(records.pop());
                appended
                    .extend(records.iter().filter(|it| self.may_be_on_disk(it.place, log_start)));
                reclaimed.push(file.number);
                self.reclaim_budget = rest;
            }
        }
        cancels.files.retain(|file| !reclaimed.contains(&file.number));
        reclaimed
    }

    /// Whether the timerlog or a slot file may have the record of a completed message.
    fn may_be_on_disk(&self, place: Place, log_start: Lsn) -> bool {
        let unsealed = self.unsealed.lock();
        // Only an unsealed file lists its completed records.
        let may_have = |number| {
            let is_set_aside = !self.files.contains_key(&number);
            is_set_aside || self.is_sealed(number) || unsealed.completions.contains(number, place)
        };
        place.1 >= log_start || unsealed.files.containing(place).into_iter().any(may_have)
    }
}
