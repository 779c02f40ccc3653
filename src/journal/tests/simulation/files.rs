//! A simulated data directory, and the journal's files in it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;

use super::ledger::index_of;
use super::store::RECORD_BYTES;
use super::world::{Defect, Shared};
use crate::clock::EpochMs;
use crate::journal::copies::{LOOKUP_KEYS, MESSAGES};
use crate::journal::format::owner_state::{OwnerState, Urgency};
use crate::journal::host::{
    JournalFiles, OnOpenError, Table, TableBatch, TableFuture, TableVisitor,
};
use crate::overrides::Overrides;
use crate::overrides::store::OverrideStorage;
use crate::store::{CancelRecord, Completion, Found, Held, Hold, Lsn, TimerId};

/// What survives a crash.
#[derive(Clone, Default)]
pub(super) struct Directory {
    pub(super) log_end: u64,
    /// Where the log ended when the journal was first turned on.
    pub(super) first_log_end: u64,
    pub(super) has_been_ready: bool,
    pub(super) messages: BTreeMap<TimerId, Found>,
    /// The records of the latest completed messages, whose space is not reclaimed yet.
    pub(super) completed: VecDeque<Found>,
    pub(super) cancels: Vec<CancelRecord>,
    /// The cancels that wait for the journal.
    pub(super) unconfirmed: BTreeMap<TimerId, (Held, Completion)>,
    /// By journal and broker.
    pub(super) states: BTreeMap<(String, String), OwnerState>,
    pub(super) overrides: Overrides,
    /// The last flush of any table of each queue, even if that table was dropped later.
    pub(super) tables: BTreeMap<String, Entries>,
    /// How often the space of a table was reclaimed.
    pub(super) reclaims: u64,
}

impl Directory {
    /// Stores a message as a proxy without a journal does.
    pub(super) fn add_message(&mut self, hold: Hold) {
        let id = TimerId(self.log_end);
        self.messages.insert(id, Found { lsn: Lsn(self.log_end), held: Held { id, hold } });
        self.log_end += RECORD_BYTES;
    }

    /// Returns whether the message was pending.
    pub(super) fn complete(&mut self, id: TimerId) -> bool {
        let Some(record) = self.messages.remove(&id) else { return false };
        self.completed.push_front(record);
        self.completed.truncate(MAX_COMPLETED);
        true
    }

    pub(super) fn record(&self, id: TimerId) -> Option<&Found> {
        self.messages.get(&id).or_else(|| self.completed.iter().find(|it| it.held.id == id))
    }
}

const MAX_COMPLETED: usize = 32;

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// A table is flushed after this many batches.
const BATCHES_PER_FLUSH: u64 = 16;

/// The disk of one machine.
#[derive(Clone)]
pub(super) struct MemoryDisk {
    pub(super) shared: Arc<Shared>,
    pub(super) machine: usize,
    pub(super) directory: Arc<Mutex<Directory>>,
    /// The tables that this process found at its start.
    pub(super) unopened_tables: Arc<Mutex<BTreeMap<String, Entries>>>,
}

impl MemoryDisk {
    pub(super) fn is_full(&self) -> bool {
        let state = self.shared.state.lock();
        state.now < state.full_until[self.machine]
    }

    pub(super) async fn wait_for_history(&self) {
        let delay = self.shared.state.lock().history_delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    /// Waits as long as a sync takes.
    pub(super) async fn sync(&self) {
        let latency = self.shared.state.lock().disk_latency();
        tokio::time::sleep(latency).await;
    }

    async fn write(&self, needs_room: bool, change: impl FnOnce(&mut Directory)) -> io::Result<()> {
        self.sync().await;
        if needs_room && self.is_full() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        change(&mut self.directory.lock());
        Ok(())
    }

    async fn table(&self, queue: String, entries: Entries) -> anyhow::Result<Box<dyn Table>> {
        self.write(true, |_| ()).await?;
        Ok(Box::new(MemoryTable {
            defect: self.shared.defect,
            directory: Arc::clone(&self.directory),
            queue,
            entries: Mutex::new(entries),
            batches: AtomicU64::new(0),
        }))
    }
}

fn key_of(state: &OwnerState) -> (String, String) {
    (state.journal.clone(), state.broker.clone())
}

impl JournalFiles for MemoryDisk {
    fn save_state(&self, state: OwnerState, urgency: Urgency) -> BoxFuture<'_, io::Result<()>> {
        let save = |it: &mut Directory| drop(it.states.insert(key_of(&state), state));
        Box::pin(self.write(urgency == Urgency::Optional, save))
    }

    fn remove_state<'a>(&'a self, state: &'a OwnerState) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(self.write(false, |it| drop(it.states.remove(&key_of(state)))))
    }

    fn create_table(&self, queue: String) -> TableFuture<'_, Box<dyn Table>> {
        Box::pin(self.table(queue, Entries::new()))
    }

    fn open_table(
        &self,
        queue: String,
        on_error: OnOpenError,
    ) -> TableFuture<'_, Option<Box<dyn Table>>> {
        let entries = self.unopened_tables.lock().remove(&queue);
        Box::pin(async move {
            let Some(entries) = entries else { return Ok(None) };
            let opened = self.table(queue.clone(), entries.clone()).await;
            if opened.is_err() && on_error == OnOpenError::Keep {
                self.unopened_tables.lock().insert(queue, entries);
            }
            opened.map(Some)
        })
    }

    fn delete_unopened_tables(&self, kept: &[String]) -> BoxFuture<'_, ()> {
        self.unopened_tables.lock().retain(|queue, _| kept.contains(queue));
        Box::pin(ready(()))
    }

    fn set_aside_dir(&self) -> &Path {
        Path::new("set-aside")
    }

    fn set_aside(&self, _: &str, messages: Vec<Held>) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            self.write(true, |_| ()).await?;
            for held in messages {
                self.shared.ledger.lock().set_aside(index_of(&held.hold));
            }
            Ok(())
        })
    }

    fn has_set_aside_files(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }
}

impl OverrideStorage for MemoryDisk {
    fn save(&self, overrides: Overrides) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.write(true, |it| it.overrides = overrides))
    }

    fn latest_attempt_ms(&self) -> EpochMs {
        self.shared.wall_ms()
    }
}

struct MemoryTable {
    defect: Option<Defect>,
    directory: Arc<Mutex<Directory>>,
    queue: String,
    entries: Mutex<Entries>,
    batches: AtomicU64,
}

impl Table for MemoryTable {
    fn may_block(&self) -> bool {
        false
    }

    fn get(&self, key: &[u8]) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(self.entries.lock().get(key).cloned())
    }

    fn scan(&self, from: &[u8], visit: TableVisitor<'_>) -> anyhow::Result<()> {
        // Short pages, so that a load takes several. A search by due time reads no page.
        let is_page = from.first() == Some(&MESSAGES) && from.len() != 1 + size_of::<i64>();
        let limit = if is_page { 4 } else { usize::MAX };
        for (key, value) in self.entries.lock().range(from.to_vec()..).take(limit) {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, TableBatch { bytes, changes }: TableBatch) -> anyhow::Result<()> {
        let mut entries = self.entries.lock();
        for (key, value) in changes {
            let key = &bytes[key];
            match (self.defect, key[0], value) {
                (Some(Defect::CopiesDropMessages), MESSAGES, Some(_))
                | (Some(Defect::CopiesLackLookupKeys), LOOKUP_KEYS, Some(_))
                | (Some(Defect::CopiesKeepMessages), _, None) => continue,
                (_, _, Some(value)) => entries.insert(key.to_vec(), bytes[value].to_vec()),
                (_, _, None) => entries.remove(key),
            };
        }
        drop(entries);
        let batches = self.batches.fetch_add(1, Ordering::Relaxed) + 1;
        if batches.is_multiple_of(BATCHES_PER_FLUSH) {
            self.flush()?;
        }
        Ok(())
    }

    fn keep(&self) {}

    fn flush(&self) -> anyhow::Result<()> {
        self.directory.lock().tables.insert(self.queue.clone(), self.entries.lock().clone());
        Ok(())
    }

    fn reclaim(&self, _: u64) -> anyhow::Result<()> {
        self.directory.lock().reclaims += 1;
        Ok(())
    }
}
