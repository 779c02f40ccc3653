//! Reads the slot files that a checkpoint names and changes nothing: what is pending in them, and
//! what is not as it was written.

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

/// What the auditor tells.
pub(in super::super) enum Finding<'a> {
    /// A message of the file that is looked at, by its lane.
    Pending(&'a LaneKey, &'a Entry),
    Damaged(&'a Path, Damage),
    /// Odd and harmless.
    Note(&'a Path, &'static str),
}

/// Looks at slot files.
pub(in super::super) struct Auditor<'a> {
    pub(in super::super) dir: &'a Path,
    pub(in super::super) format: &'a Format,
    /// Ends in the timerlog that completed sets need not have yet.
    pub(in super::super) ended: &'a HashSet<Lsn>,
    /// Whether every record is read, or only the tables.
    pub(in super::super) records: bool,
}

/// Tells lists of entries apart, whatever their order.
#[derive(Debug, Default, PartialEq, Eq)]
struct Sum {
    entries: u64,
    hashes: u64,
}

impl Sum {
    fn add(&mut self, entry: &Entry) {
        // Lanes are numbered by block here, by file there.
        let mut bytes = Vec::new();
        Entry { lane: 0, ..*entry }.encode(&mut bytes);
        self.entries += 1;
        self.hashes = self.hashes.wrapping_add(xxh3_64(&bytes));
    }
}

// === impl Auditor ===

impl Auditor<'_> {
    /// Looks at one file; returns how many messages it holds.
    pub(in super::super) fn look_at(
        &self,
        state: &FileState,
        tell: &mut dyn FnMut(Finding<'_>),
    ) -> u64 {
        let path = slot_path(self.dir, state.number);
        match self.try_look_at(state, &path, tell) {
            Ok(held) => held,
            Err(_) => {
                let why = "cannot be read: the messages in it are lost unless it is put back";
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
            let why = "shorter than the checkpoint says";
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
                let why = "says other than its slot file";
                let path = index_path(self.dir, state.number);
                tell(Finding::Damaged(&path, Damage { offset: 0, len: 0, why }));
            }
        }
        Ok(index.map_or(state.messages, |index| index.entries))
    }

    /// The index of a closed file, if all of it can be used.
    fn index(
        &self,
        state: &FileState,
        tell: &mut dyn FnMut(Finding<'_>),
    ) -> io::Result<Option<Sorted>> {
        let path = index_path(self.dir, state.number);
        if !path.exists() {
            tell(Finding::Note(&path, "not there: a start would read the slot file and write it"));
            return Ok(None);
        }
        let index = Sorted::open(self.dir, state.number, state.len, self.format)?;
        let is_whole = |index: &Sorted| {
            (0..index.chunks()).all(|chunk| matches!(index.chunk(chunk), Ok(Some(_))))
        };
        let index = index.filter(is_whole);
        if index.is_none() {
            let why = "no index of this slot file: a start would build it again";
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

    /// Goes through the blocks; tells what is pending if nothing else has.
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
            let damage = Damage { offset: 0, len: 0, why: "no list of ends" };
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
