//! The names of the withdrawn messages that may still arrive: a broker has not answered a delivery
//! attempt, or the journal lacks the tombstone. This is an index of their cancel records.

use super::cancel_record::CancelRecord;
use super::handle::Store;
use super::key_hash::key_hash;
use super::query::LookupError;
use crate::clock::EpochMs;
use crate::sync::Mutex;

/// How long a broker is assumed to be able to store an attempt that it has not answered.
pub(super) const UNANSWERED_RETENTION_MS: i64 = 72 * 3_600_000;
/// 8 MiB. With 10,000 names, 0.04% of the others match too.
const SLOTS: usize = 1 << 20;

/// A Bloom filter whose entries expire. Each slot has the latest expiry of its hashes.
#[derive(Default)]
pub(super) struct UnansweredNames(Mutex<Filter>);

#[derive(Default)]
struct Filter {
    /// Empty until the first insertion.
    slots: Vec<EpochMs>,
    /// The records up to this time may be missing.
    damaged_ms: EpochMs,
    /// The same, if only those of unanswered attempts matter.
    attempts_damaged_ms: EpochMs,
}

fn slots_of(hash: u64) -> [usize; 2] {
    [hash, hash >> 32].map(|bits| bits as usize % SLOTS)
}

impl UnansweredNames {
    /// Ignores the records of messages that cannot arrive.
    pub(super) fn add(&self, record: &CancelRecord) {
        if let Some(hash) = record.unique_key_hash.filter(|_| record.may_arrive()) {
            self.insert(hash.get(), record.latest_due_ms);
        }
    }

    fn insert(&self, hash: u64, until_ms: EpochMs) {
        let slots = &mut self.0.lock().slots;
        if slots.is_empty() {
            *slots = vec![0; SLOTS];
        }
        for at in slots_of(hash) {
            slots[at] = slots[at].max(until_ms);
        }
    }

    fn may_contain(&self, hash: u64, now_ms: EpochMs) -> bool {
        let filter = self.0.lock();
        let is_set = |at: &usize| filter.slots.get(*at).is_some_and(|until_ms| *until_ms > now_ms);
        slots_of(hash).iter().all(is_set)
    }
}

impl Store {
    /// Reads the cancel records of earlier processes.
    pub(crate) async fn load_unanswered_names(&self) -> Result<(), LookupError> {
        let now_ms = self.shared.history.now_ms();
        let attempts_end_ms = now_ms.saturating_add(UNANSWERED_RETENTION_MS);
        let (attempts, near) =
            self.scan_cancels(now_ms..attempts_end_ms, CancelRecord::may_arrive).await?;
        let (later, far) =
            self.scan_cancels(attempts_end_ms..EpochMs::MAX, CancelRecord::may_arrive).await?;
        let names = &self.shared.queue.unanswered_names;
        attempts.iter().chain(&later).for_each(|record| names.add(record));
        let mut filter = names.0.lock();
        filter.attempts_damaged_ms = near.damaged_ms.min(attempts_end_ms);
        filter.damaged_ms = near.damaged_ms.max(far.damaged_ms);
        Ok(())
    }

    /// Whether a damaged cancel file may hide a name. `is_bypassed`: a journal may lack tombstones.
    pub(crate) fn may_lack_unanswered_names(&self, is_bypassed: bool) -> bool {
        let filter = self.shared.queue.unanswered_names.0.lock();
        let until_ms = if is_bypassed { filter.damaged_ms } else { filter.attempts_damaged_ms };
        until_ms > self.shared.history.now_ms()
    }

    /// Whether a withdrawn message with this mark of a name may still arrive. Call it after
    /// [`Self::load_unanswered_names`].
    pub(crate) fn has_unanswered_attempt(&self, topic: &[u8], mark: &str) -> bool {
        let hash = key_hash(topic, mark.as_bytes());
        self.shared.queue.unanswered_names.may_contain(hash, self.shared.history.now_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_matches_until_its_own_expiry_however_many_follow() {
        let hash = |number: u64| key_hash(b"Orders", &number.to_be_bytes());
        let names = UnansweredNames::default();
        assert!(!names.may_contain(hash(0), 1));
        names.insert(hash(0), 9);
        (0..10_000).for_each(|number| names.insert(hash(number), 5));
        assert_eq!([8, 9].map(|now_ms| names.may_contain(hash(0), now_ms)), [true, false]);
        let false_matches = (10_000..20_000).filter(|it| names.may_contain(hash(*it), 4)).count();
        assert!(false_matches < 15, "{false_matches}");
    }
}
