//! The names of the withdrawn messages that may still arrive: a broker has not answered a delivery
//! attempt, or the journal lacks the tombstone. This is an index of their cancel records.

use crate::clock::EpochMs;
use crate::store::cancel_record::CancelRecord;
use crate::sync::Mutex;

/// 8 MiB. With 10,000 names, 0.04% of the others match too.
const SLOTS: usize = 1 << 20;

/// A Bloom filter whose entries expire. Each slot has the latest expiry of its hashes.
#[derive(Default)]
pub(crate) struct UnansweredNames(Mutex<Filter>);

#[derive(Default)]
struct Filter {
    /// Empty until the first insertion.
    slots: Vec<EpochMs>,
    damaged_ms: EpochMs,
    attempts_damaged_ms: EpochMs,
}

fn slots_of(hash: u64) -> [usize; 2] {
    [hash, hash >> 32].map(|bits| bits as usize % SLOTS)
}

impl UnansweredNames {
    /// Ignores the records of messages that cannot arrive.
    pub(crate) fn add(&self, record: &CancelRecord) {
        if let Some(hash) = record.unique_key_hash.filter(|_| record.may_arrive()) {
            self.insert(hash.get(), record.latest_due_ms);
        }
    }

    /// The records up to `all_ms` may be missing, and those of attempts up to `attempts_ms`.
    pub(crate) fn set_damage(&self, attempts_ms: EpochMs, all_ms: EpochMs) {
        let mut filter = self.0.lock();
        filter.attempts_damaged_ms = attempts_ms;
        filter.damaged_ms = all_ms;
    }

    /// `is_bypassed`: a journal may lack tombstones, so the records of any due time matter.
    pub(crate) fn damaged_until_ms(&self, is_bypassed: bool) -> EpochMs {
        let filter = self.0.lock();
        if is_bypassed { filter.damaged_ms } else { filter.attempts_damaged_ms }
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

    pub(crate) fn may_contain(&self, hash: u64, now_ms: EpochMs) -> bool {
        let filter = self.0.lock();
        let is_set = |at: &usize| filter.slots.get(*at).is_some_and(|until_ms| *until_ms > now_ms);
        slots_of(hash).iter().all(is_set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::key_hash::key_hash;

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
