//! Reads the bodies of many records that a lookup has found, in pages of bounded size. A page takes
//! one job on the blocking pool, and is read in file order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::bulk_lookup::MAX_BATCHED_KEYS;
use super::log_lookup::LogPosition;
use super::{Finder, Found, LookupError, OnCorrupt};
use crate::store::message::{Held, Lsn, TimerId};

/// A page ends with the message that reaches this size.
const PAGE_BYTES: usize = 16 << 20;
/// Few, because the sizes are not known yet.
const FIRST_PAGE_RECORDS: usize = 16;
const MAX_PAGE_RECORDS: usize = 1_024;

/// Returns the messages of some records in the given order, with their bodies.
pub(crate) struct BodyReader {
    finder: Finder,
    remaining: VecDeque<(Lsn, TimerId)>,
    page: BTreeMap<Lsn, Held>,
    /// How many of the remaining records the page was read for.
    covered: usize,
    /// The size of the largest message since the page was read. It sets the next page's length.
    largest_bytes: usize,
}

impl BodyReader {
    pub(in crate::store) fn new<'a>(
        finder: Finder,
        records: impl IntoIterator<Item = &'a Found>,
    ) -> Self {
        Self {
            finder,
            remaining: records.into_iter().map(|it| (it.lsn, it.held.id)).collect(),
            page: BTreeMap::new(),
            covered: 0,
            largest_bytes: PAGE_BYTES / FIRST_PAGE_RECORDS,
        }
    }

    /// Call it once for each record. `None` if the message has completed and has no record left.
    pub(crate) async fn read_next(&mut self) -> Result<Option<Held>, LookupError> {
        if self.covered == 0 {
            Box::pin(self.read_page()).await?;
        }
        let Some((lsn, id)) = self.remaining.pop_front() else { return Ok(None) };
        self.covered -= 1;
        let held = match self.page.remove(&lsn).filter(|it| it.id == id) {
            Some(held) => Some(held),
            // It did not fit the page, or a later record has replaced it.
            None => Box::pin(self.finder.find_with_body(id)).await?.map(|(_, held)| held),
        };
        self.largest_bytes = self.largest_bytes.max(held.as_ref().map_or(0, size_in_page));
        Ok(held)
    }

    async fn read_page(&mut self) -> Result<(), LookupError> {
        let len = (PAGE_BYTES / self.largest_bytes.max(1)).clamp(1, MAX_PAGE_RECORDS);
        let len = len.min(self.remaining.len());
        let (mut in_log, mut in_slots) = (Vec::new(), BTreeMap::new());
        for (lsn, id) in self.remaining.range(..len) {
            match self.finder.log_position(*lsn) {
                Some(position) => in_log.push(position),
                None => drop(in_slots.insert(*lsn, *id)),
            }
        }
        if !in_slots.is_empty() {
            self.finder.key_index.wait_caught_up().await?;
        }
        let read = move |finder: &Finder| finder.read_bodies(in_log, &in_slots);
        self.page = self.finder.run_by_size(len <= MAX_BATCHED_KEYS, read).await?;
        (self.covered, self.largest_bytes) = (len, 0);
        Ok(())
    }
}

impl Finder {
    /// Leaves out the records that are gone, and those beyond [`PAGE_BYTES`].
    fn read_bodies(
        &self,
        mut in_log: Vec<LogPosition>,
        in_slots: &BTreeMap<Lsn, TimerId>,
    ) -> Result<BTreeMap<Lsn, Held>, LookupError> {
        let used = AtomicUsize::new(0);
        let keep_if_room = |held: Held, _: Lsn| {
            (used.fetch_add(size_in_page(&held), Ordering::Relaxed) < PAGE_BYTES).then_some(held)
        };
        let mut page = BTreeMap::new();
        if !in_slots.is_empty() {
            // A first record is indexed by its position, and a later one by its id as a hash.
            let (mut ids, mut hashes) = (BTreeSet::new(), BTreeSet::new());
            for (lsn, id) in in_slots {
                if lsn.0 == id.0 {
                    ids.insert(*id);
                } else {
                    hashes.insert(id.0);
                }
            }
            let mut locations = self.key_index.locate_all(&hashes, &ids, usize::MAX)?;
            locations.retain(|it| in_slots.contains_key(&it.lsn));
            page = self.read_locations(locations, OnCorrupt::Fail, keep_if_room)?;
        }
        in_log.sort_unstable_by_key(|it| it.lsn);
        for position in in_log.iter().take_while(|_| used.load(Ordering::Relaxed) < PAGE_BYTES) {
            let held = self.read_in_log(position, OnCorrupt::Fail)?;
            page.insert(position.lsn, held.and_then(|it| keep_if_room(it, position.lsn)));
        }
        Ok(page.into_iter().filter_map(|(lsn, held)| Some((lsn, held?))).collect())
    }
}

fn size_in_page(held: &Held) -> usize {
    held.hold.header.len() + held.hold.body.len()
}
