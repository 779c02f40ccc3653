//! Merges the unloaded entries of several sealed slot files in (due, LSN) order.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use super::index_entry::{OrdinalEntries, SlotEntry};
use super::sealed_slot::SealedSlot;
use crate::store::message::{Lsn, Place};

/// A k-way merge over slot indexes.
#[derive(Default)]
pub(super) struct MergeIterator {
    cursors: HashMap<u32, FileCursor>,
    /// The next key of each file, or a lower bound for it. A file is read only when it reaches the
    /// front.
    order: BTreeSet<(Place, u32)>,
}

/// The read position in one file.
struct FileCursor {
    file: Arc<SealedSlot>,
    from: Place,
    /// Entries read but not yet returned.
    buffer: VecDeque<(u64, SlotEntry)>,
    next_chunk: Option<u64>,
}

// === impl MergeIterator ===

impl MergeIterator {
    /// Adds a file, skipping entries before `from`.
    pub(super) fn add(&mut self, file: Arc<SealedSlot>, from: Place) {
        let (number, start_ms) = (file.number(), file.slot().start_ms);
        let cursor = FileCursor { file, from, buffer: VecDeque::new(), next_chunk: None };
        self.cursors.insert(number, cursor);
        self.order.insert((from.max((start_ms, Lsn(0))), number));
    }

    /// Returns the smallest remaining key.
    pub(super) fn first(&mut self) -> Option<Place> {
        loop {
            let (key, number) = self.order.first().copied()?;
            let next = self.cursors.get_mut(&number).and_then(FileCursor::peek);
            if next == Some(key) {
                return next;
            }
            self.order.pop_first();
            match next {
                Some(next) => drop(self.order.insert((next, number))),
                None => drop(self.cursors.remove(&number)),
            }
        }
    }

    /// Takes a run of entries from the file with the smallest key. The run stops before `end`,
    /// before the next key of any other file, or after about `count` entries.
    pub(super) fn take(
        &mut self,
        end: Place,
        count: usize,
    ) -> Option<(Arc<SealedSlot>, OrdinalEntries)> {
        self.first().filter(|first| *first < end)?;
        let (_, number) = self.order.pop_first()?;
        let end = self.order.first().map_or(end, |(other, _)| end.min(*other));
        let cursor = self.cursors.get_mut(&number)?;
        let file = Arc::clone(&cursor.file);
        let mut taken = Vec::new();
        // Take at least one, or a message present in two files would stall the merge forever.
        let mut next = cursor.peek();
        while next.is_some_and(|next| next < end || taken.is_empty()) && taken.len() < count {
            let fitting = cursor.buffer.iter().take_while(|(_, entry)| entry.key() < end).count();
            taken.extend(cursor.buffer.drain(..fitting.max(1)));
            next = cursor.peek();
        }
        match next {
            Some(next) => drop(self.order.insert((next, number))),
            None => drop(self.cursors.remove(&number)),
        }
        Some((file, taken))
    }
}

impl FileCursor {
    /// Returns the key of the next unloaded entry.
    fn peek(&mut self) -> Option<Place> {
        while self.buffer.is_empty() {
            let chunk = self.next_chunk.unwrap_or_else(|| self.file.chunk_before(self.from));
            let unloaded = self.file.unloaded_in_chunk(chunk)?.into_iter();
            self.next_chunk = Some(chunk + 1);
            self.buffer.extend(unloaded.filter(|(_, entry)| entry.key() >= self.from));
        }
        self.buffer.front().map(|(_, entry)| entry.key())
    }
}
