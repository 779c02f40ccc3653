//! The latest tombstones of a queue, which become the history of its next owner. They are indexed,
//! so that a lookup need not wait until that owner has loaded them all.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::{bail, ensure};
use bytes::Bytes;

use super::{Copies, TOMBSTONES, numbered};
use crate::journal::format::record::{Record, take_record};
use crate::journal::host::TableBatch;
use crate::store::HistoryRecord;

const HISTORY_INDEX: u8 = b'x';
/// The size of the ring.
const MAX_TOMBSTONES: u64 = 1_000_000;

impl Copies {
    /// Replaces the oldest tombstone if the ring is full. `record` has the hashes to index.
    pub(super) fn put_history(
        &self,
        batch: &mut TableBatch,
        record: &HistoryRecord,
        encoded: &[u8],
    ) -> anyhow::Result<()> {
        let count = self.tombstones.fetch_add(1, Ordering::Relaxed);
        let position = count % MAX_TOMBSTONES;
        if count >= MAX_TOMBSTONES
            && let Some(oldest) = self.history_at(position)?
        {
            oldest.hashes().for_each(|hash| batch.delete(&history_key(hash, position)));
        }
        record.hashes().for_each(|hash| batch.put(&history_key(hash, position), &[]));
        batch.put(&numbered(TOMBSTONES, position), encoded);
        Ok(())
    }

    /// Adds the index to the table of an earlier release.
    pub(super) fn index_history(&self) -> anyhow::Result<()> {
        for position in 0..MAX_TOMBSTONES {
            let Some(record) = self.history_at(position)? else { break };
            let mut batch = TableBatch::default();
            record.hashes().for_each(|hash| batch.put(&history_key(hash, position), &[]));
            self.table.write(batch)?;
        }
        Ok(())
    }

    /// The records with one of these hashes. Fails beyond `limit`.
    pub(in crate::journal) fn find_history(
        &self,
        hashes: &[u64],
        limit: usize,
    ) -> anyhow::Result<Vec<HistoryRecord>> {
        let mut positions = BTreeSet::new();
        for prefix in hashes.iter().map(|hash| numbered(HISTORY_INDEX, *hash)) {
            self.table.scan(&prefix, &mut |key, _| {
                let Some(position) = key.strip_prefix(&prefix[..]) else { return Ok(false) };
                positions.insert(u64::from_be_bytes(position.try_into()?));
                ensure!(positions.len() <= limit, "more than {limit} tombstones match");
                Ok(true)
            })?;
        }
        let records = positions.into_iter().filter_map(|it| self.history_at(it).transpose());
        let mut records = records.collect::<anyhow::Result<Vec<_>>>()?;
        // After a downgrade, release 0.4.0 replaces tombstones and leaves their index keys.
        let wanted = BTreeSet::from_iter(hashes);
        records.retain(|record| record.hashes().any(|hash| wanted.contains(&hash)));
        Ok(records)
    }

    fn history_at(&self, position: u64) -> anyhow::Result<Option<HistoryRecord>> {
        let Some(value) = self.table.get(&numbered(TOMBSTONES, position))? else { return Ok(None) };
        match take_record(&mut Bytes::from(value)) {
            Some(Record::Tombstone(key, record)) => Ok(Some(record.into_foreign(key))),
            _ => bail!("a copy is corrupt"),
        }
    }
}

fn history_key(hash: u64, position: u64) -> Vec<u8> {
    [&numbered(HISTORY_INDEX, hash)[..], &position.to_be_bytes()].concat()
}
