//! Read-only verification of checkpointed slot files. Reports pending messages and corruption.

use std::collections::HashSet;
use std::io;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::checkpoint::FileState;
use super::completed_set::{Done, done_path};
use super::early_completions::{self, ends_path};
use super::index_entry::Entry;
use super::pending_reader;
use super::slot_file::{self, Head, SlotFile, slot_path};
use super::slot_index::{Sorted, index_path};
use crate::store::corruption::Damage;
use crate::store::log::lock_and_format::Format;
use crate::store::log::record::Codec;
use crate::store::message::{LaneKey, Lsn};

/// A result reported by [`SlotVerifier`].
pub(in super::super) enum Finding<'a> {
    /// A pending message and its lane.
    Pending(&'a LaneKey, &'a Entry),
    Damaged(&'a Path, Damage),
    /// An unusual but harmless condition.
    Note(&'a Path, &'static str),
}

/// Verifies slot files with their indexes and completions.
pub(in super::super) struct Auditor<'a> {
    pub(in super::super) dir: &'a Path,
    pub(in super::super) format: &'a Format,
    /// Completions in the timerlog that may be missing from the completed sets.
    pub(in super::super) ended: &'a HashSet<Lsn>,
    /// Whether to read every record, or only indexes and block headers.
    pub(in super::super) records: bool,
}

/// An order-independent digest of entries.
#[derive(Debug, Default, PartialEq, Eq)]
struct Sum {
    entries: u64,
    hashes: u64,
}

impl Sum {
    fn add(&mut self, entry: &Entry) {
        // Ignore the lane: block headers and indexes number lanes differently.
        let mut bytes = Vec::new();
        Entry { lane: 0, ..*entry }.encode(&mut bytes);
        self.entries += 1;
        self.hashes = self.hashes.wrapping_add(xxh3_64(&bytes));
    }
}

// === impl SlotVerifier ===

impl Auditor<'_> {
    /// Verifies one file. Returns the number of messages in it.
    pub(in super::super) fn look_at(
        &self,
        state: &FileState,
        tell: &mut dyn FnMut(Finding<'_>),
    ) -> u64 {
        let path = slot_path(self.dir, state.number);
        match self.try_look_at(state, &path, tell) {
            Ok(held) => held,
            Err(_) => {
                let why = "cannot read slot file; its messages are lost unless it is restored";
                tell(Finding::Damaged(&path, Damage { offset: 0, len: 0, why }));
                0
            }
        }
    }

    fn try_look_at(
        &self,
        state: &FileState,
        path: &Path,
        tell: &mut dyn FnMut(Finding<'_>),
    ) -> io::Result<u64> {
        let file = SlotFile::open_to_read(self.dir, state.number)?;
        let len = file.file.metadata()?.len();
        if len < state.len {
            let why = "slot file is shorter than its checkpointed length";
            tell(Finding::Damaged(path, Damage { offset: len, len: state.len - len, why }));
        }
        if let Err(why) = file.check(state.slot, self.format)? {
            tell(Finding::Damaged(path, Damage { offset: 0, len: slot_file::HEADER_LEN, why }));
        }
        let index = if state.closed { self.index(state, tell)? } else { None };
        if let Some(index) = &index {
            self.tell_pending(state, index, tell)?;
        }
        if index.is_none() || self.records {
            let sum = self.walk(&file, state, index.is_none(), tell)?;
            if let Some(index) = &index
                && sum_of(index)? != sum
            {
                let why = "index does not match its slot file";
                let path = index_path(self.dir, state.number);
                tell(Finding::Damaged(&path, Damage { offset: 0, len: 0, why }));
            }
        }
        Ok(index.map_or(state.messages, |index| index.entries))
    }

    /// Returns the index of a sealed file if it is fully intact.
    fn index(
        &self,
        state: &FileState,
        tell: &mut dyn FnMut(Finding<'_>),
    ) -> io::Result<Option<Sorted>> {
        let path = index_path(self.dir, state.number);
        if !path.exists() {
            tell(Finding::Note(&path, "index is missing; the proxy rebuilds it at startup"));
            return Ok(None);
        }
        let index = Sorted::open(self.dir, state.number, state.len, self.format)?;
        let is_whole = |index: &Sorted| {
            (0..index.chunks()).all(|chunk| matches!(index.chunk(chunk), Ok(Some(_))))
        };
        let index = index.filter(is_whole);
        if index.is_none() {
            let why = "index is corrupt or belongs to another slot file; the proxy rebuilds it";
            tell(Finding::Damaged(&path, Damage { offset: 0, len: 0, why }));
        }
        Ok(index)
    }

    fn tell_pending(
        &self,
        state: &FileState,
        index: &Sorted,
        tell: &mut dyn FnMut(Finding<'_>),
    ) -> io::Result<()> {
        let (done, damage) = Done::read(self.dir, state.number, index.entries, self.format)?;
        if let Some(damage) = damage {
            tell(Finding::Damaged(&done_path(self.dir, state.number), damage));
        }
        for chunk in 0..index.chunks() {
            let entries = index.chunk(chunk)?.unwrap_or_default();
            for entry in pending_reader::of_chunk((chunk, &entries), &done, self.ended) {
                if let Some(lane) = index.lanes.lanes().get(entry.lane as usize) {
                    tell(Finding::Pending(lane, entry));
                }
            }
        }
        Ok(())
    }

    /// Scans all blocks. Also reports the pending messages if `report_pending` is set.
    fn walk(
        &self,
        file: &SlotFile,
        state: &FileState,
        pending: bool,
        tell: &mut dyn FnMut(Finding<'_>),
    ) -> io::Result<Sum> {
        let codec = Codec::new(self.format.store_id);
        let mut sum = Sum::default();
        let mut bad = Vec::new();
        let withdrawn = early_completions::read(self.dir, state.number, self.format)?;
        if withdrawn.is_none() && !state.closed {
            let damage = Damage { offset: 0, len: 0, why: "completion list is corrupt" };
            tell(Finding::Damaged(&ends_path(self.dir, state.number), damage));
        }
        let withdrawn = withdrawn.unwrap_or_default();
        let mut block = |head: Head| {
            if self.records {
                file.records(&head, &codec, &mut |entry, record| {
                    if record.is_none() {
                        tell(Finding::Damaged(&file.path, entry.bad()));
                    }
                });
            }
            head.entries.iter().for_each(|entry| sum.add(entry));
            for entry in pending_reader::of_block(&head, &withdrawn, self.ended).filter(|_| pending)
            {
                if let Some(lane) = head.lanes.lanes().get(entry.lane as usize) {
                    tell(Finding::Pending(lane, entry));
                }
            }
            Ok(())
        };
        let from = state.split.max(slot_file::HEADER_LEN);
        file.walk(from, state.len, state.len, &codec, &mut block, &mut |found| bad.push(found))?;
        for found in bad {
            tell(Finding::Damaged(&file.path, found));
        }
        Ok(sum)
    }
}

fn sum_of(index: &Sorted) -> io::Result<Sum> {
    let mut sum = Sum::default();
    for chunk in 0..index.chunks() {
        index.chunk(chunk)?.unwrap_or_default().iter().for_each(|entry| sum.add(entry));
    }
    Ok(sum)
}
