//! The peers that this proxy has seen, by the id of their data directory, in `peers.json`.
//!
//! A peer that drops out of DNS may still hold messages. It is remembered until it shuts down empty
//! or an operator removes it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::disk::Disk;
use crate::disk::state_file::{Policy, StateFile};

const MAX_MEMBERS: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) address: SocketAddr,
    /// The entry of `--peers` that it was found through.
    pub(crate) name: String,
    /// Its `--name`, if it has a journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) journal: Option<String>,
}

impl Member {
    /// Whether `peer`, an entry of `unanswered`, refers to this member. `store` is its store id.
    pub(super) fn matches_peer(&self, store: &str, peer: &str) -> bool {
        peer == self.name || self.is_at(store, peer)
    }

    /// Like [`Self::matches_peer`], but ignores the host name, which several proxies may share.
    pub(super) fn is_at(&self, store: &str, peer: &str) -> bool {
        peer == self.address.to_string() || peer.contains(store)
    }
}

/// The file has only its store id.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
struct FormerMember {
    store: String,
    #[serde(skip)]
    journal: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    peers: BTreeMap<String, Member>,
    /// The last peers that left or were removed.
    #[serde(default)]
    former: VecDeque<FormerMember>,
    /// Processes that have left. Their last responses must not add them again.
    #[serde(skip)]
    stopped_processes: VecDeque<String>,
}

pub(crate) struct PeerMembers {
    file: StateFile<State>,
    state: Mutex<State>,
    writer: Semaphore,
}

impl PeerMembers {
    pub(super) fn read(disk: &Disk, data_dir: &Path) -> io::Result<Self> {
        let file = StateFile::new(disk.clone(), data_dir.join("peers.json"), Policy::Required);
        let state = Mutex::new(file.load()?.unwrap_or_default());
        Ok(Self { state, file, writer: Semaphore::new(1) })
    }

    pub(crate) fn all(&self) -> BTreeMap<String, Member> {
        self.state.lock().peers.clone()
    }

    /// The name of the member that an entry of `unanswered` stands for.
    pub(super) fn journal_of(&self, peer: &str) -> Option<String> {
        let state = self.state.lock();
        let (_, member) = state.peers.iter().find(|(store, it)| it.matches_peer(store, peer))?;
        member.journal.clone()
    }

    pub(super) fn count(&self) -> usize {
        self.state.lock().peers.len()
    }

    /// Whether any peer is known, or has left or was removed.
    pub(super) fn has_ever_had_peers(&self) -> bool {
        let state = self.state.lock();
        !state.peers.is_empty() || !state.former.is_empty()
    }

    pub(super) fn has_left(&self, store: &str) -> bool {
        let state = self.state.lock();
        !state.peers.contains_key(store) && state.former.iter().any(|it| it.store == store)
    }

    pub(super) fn insert(&self, store: &str, process: &String, mut member: Member) {
        let mut state = self.state.lock();
        let known = state.peers.get(store);
        // A stopping peer can introduce itself after it was forgotten. It no longer responds with
        // its name, without which it would never be forgotten again.
        if known.is_none() && member.journal.is_none() {
            let mut former = state.former.iter().rev().filter(|it| it.store == store);
            member.journal = former.find_map(|it| it.journal.clone());
        }
        let fits = known.is_some() || state.peers.len() < MAX_MEMBERS;
        if known != Some(&member) && fits && !state.stopped_processes.contains(process) {
            state.peers.insert(store.to_owned(), member);
        }
    }

    pub(super) fn insert_if_unknown(&self, store: String, member: Member) {
        let mut state = self.state.lock();
        if state.peers.len() < MAX_MEMBERS {
            state.peers.entry(store).or_insert(member);
        }
    }

    /// Removes the peers with this address, store id or name, and returns them.
    pub(crate) fn remove(&self, name: &str, leaving_process: Option<String>) -> Vec<Member> {
        let state = &mut *self.state.lock();
        let is_named = |store: &String, it: &mut Member| {
            store == name || it.address.to_string() == name || it.journal.as_deref() == Some(name)
        };
        let mut removed = Vec::new();
        for (store, member) in state.peers.extract_if(.., is_named) {
            state.former.push_back(FormerMember { store, journal: member.journal.clone() });
            removed.push(member);
        }
        state.stopped_processes.extend(leaving_process);
        state.stopped_processes.drain(..state.stopped_processes.len().saturating_sub(MAX_MEMBERS));
        state.former.drain(..state.former.len().saturating_sub(MAX_MEMBERS));
        removed
    }

    /// Writes the file if anything has changed.
    pub(crate) async fn save(&self) -> io::Result<()> {
        let _permit = self.writer.acquire().await;
        if self.has_ever_had_peers() {
            let snapshot = self.state.lock().clone();
            self.file.save(snapshot).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_peer_that_introduces_itself_keeps_its_journal_name() {
        let dir = tempfile::tempdir().unwrap();
        let members = PeerMembers::read(&Disk::default(), dir.path()).unwrap();
        let (address, process) = ("127.0.0.1:9878".parse().unwrap(), "7".to_owned());
        let member = |journal| Member { address, name: "host:9878".to_owned(), journal };
        members.insert("store", &process, member(Some("c".to_owned())));
        members.remove("store", None);

        members.insert("store", &process, member(None));
        members.insert("other", &process, member(None));

        let journal_of = |store: &str| members.all()[store].journal.clone();
        assert_eq!([journal_of("store"), journal_of("other")], [Some("c".to_owned()), None]);
    }

    #[test]
    fn the_file_lists_former_peers_by_store_id() {
        let text = r#"{"peers":{},"former":["store"]}"#;
        let mut state: State = serde_json::from_str(text).unwrap();
        state.former[0].journal = Some("c".to_owned());
        assert_eq!(serde_json::to_string(&state).unwrap(), text);
    }
}
