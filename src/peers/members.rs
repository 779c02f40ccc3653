//! The peers that this proxy has seen, by the id of their data directory, in `peers.json`.
//!
//! A peer that drops out of DNS may still hold messages. It is remembered until it leaves empty or an
//! operator removes it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::disk::table;

const MAX_MEMBERS: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) address: SocketAddr,
    /// The entry of `--peers` that it was found through.
    pub(crate) name: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    peers: BTreeMap<String, Member>,
    /// Processes that have left. Their last responses must not add them again.
    #[serde(skip)]
    departed: VecDeque<String>,
    #[serde(skip)]
    is_unsaved: bool,
}

pub(crate) struct Members {
    file: PathBuf,
    state: Mutex<State>,
    writer: Semaphore,
}

impl Members {
    pub(super) fn read(data_dir: &Path) -> Self {
        let file = data_dir.join("peers.json");
        Self {
            state: Mutex::new(table::read(&file).unwrap_or_default()),
            file,
            writer: Semaphore::new(1),
        }
    }

    pub(crate) fn all(&self) -> BTreeMap<String, Member> {
        self.lock().peers.clone()
    }

    pub(super) fn insert(&self, store: &str, process: &String, member: Member) {
        let mut state = self.lock();
        let known = state.peers.get(store);
        let fits = known.is_some() || state.peers.len() < MAX_MEMBERS;
        if known != Some(&member) && fits && !state.departed.contains(process) {
            state.peers.insert(store.to_owned(), member);
            state.is_unsaved = true;
        }
    }

    /// Removes the peers with this address or store id. Returns whether there was one.
    pub(crate) fn remove(&self, name: &str, leaving_process: Option<String>) -> bool {
        let mut state = self.lock();
        let before = state.peers.len();
        state.peers.retain(|store, member| store != name && member.address.to_string() != name);
        state.departed.extend(leaving_process);
        if state.departed.len() > MAX_MEMBERS {
            state.departed.pop_front();
        }
        let is_removed = state.peers.len() < before;
        state.is_unsaved |= is_removed;
        is_removed
    }

    /// Writes the file if anything has changed.
    pub(crate) async fn save(&self) -> io::Result<()> {
        let _permit = self.writer.acquire().await;
        let snapshot = Some(self.lock().clone()).filter(|state| state.is_unsaved);
        let Some(snapshot) = snapshot else { return Ok(()) };
        table::write(&self.file, snapshot.clone()).await?;
        let mut state = self.lock();
        state.is_unsaved = state.peers != snapshot.peers;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
