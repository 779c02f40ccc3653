//! The peers that this proxy has seen, by the id of their data directory, in `peers.json`.
//!
//! A peer that drops out of DNS may still hold messages. It is remembered until it shuts down empty
//! or an operator removes it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::missing::Missing;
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
    /// Whether `peer` refers to this member. `store` is its store id.
    pub(super) fn matches_peer(&self, store: &str, peer: &Missing) -> bool {
        let has_name = match peer {
            Missing::Unresolved(name) => *name == self.name,
            Missing::Peer(address) => self.name.parse() == Ok(*address),
            _ => false,
        };
        has_name || self.is_at(store, peer)
    }

    /// Like [`Self::matches_peer`], but ignores the host name, which several proxies may share.
    pub(crate) fn is_at(&self, store: &str, peer: &Missing) -> bool {
        match peer {
            Missing::Peer(address) => *address == self.address,
            Missing::FormerStore { store: former, .. } => former == store,
            _ => false,
        }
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
pub(crate) struct Members {
    peers: BTreeMap<String, Member>,
    /// The last peers that left or were removed.
    #[serde(default)]
    former: VecDeque<FormerMember>,
    /// Processes that have left. Their last responses must not add them again.
    #[serde(skip)]
    stopped_processes: VecDeque<String>,
}

impl Members {
    /// By store id.
    pub(crate) fn all(&self) -> &BTreeMap<String, Member> {
        &self.peers
    }

    /// The name of the member that `peer` stands for.
    pub(super) fn journal_of(&self, peer: &Missing) -> Option<String> {
        let (_, member) = self.peers.iter().find(|(store, it)| it.matches_peer(store, peer))?;
        member.journal.clone()
    }

    /// Whether any peer is known, or has left or was removed.
    pub(super) fn has_ever_had_peers(&self) -> bool {
        !self.peers.is_empty() || !self.former.is_empty()
    }

    pub(crate) fn has_left(&self, store: &str) -> bool {
        !self.peers.contains_key(store) && self.former.iter().any(|it| it.store == store)
    }

    pub(super) fn insert(&mut self, store: &str, process: &str, mut member: Member) {
        let known = self.peers.get(store);
        // A stopping peer can introduce itself after it was forgotten. It no longer responds with
        // its name, without which it would never be forgotten again.
        if known.is_none() && member.journal.is_none() {
            let mut former = self.former.iter().rev().filter(|it| it.store == store);
            member.journal = former.find_map(|it| it.journal.clone());
        }
        let fits = known.is_some() || self.peers.len() < MAX_MEMBERS;
        if known != Some(&member) && fits && self.stopped_processes.iter().all(|it| it != process) {
            self.peers.insert(store.to_owned(), member);
        }
    }

    pub(super) fn insert_if_unknown(&mut self, store: String, member: Member) {
        if self.peers.len() < MAX_MEMBERS {
            self.peers.entry(store).or_insert(member);
        }
    }

    /// Removes the peers with this address, store id or name, and returns them.
    pub(super) fn remove(&mut self, name: &str, leaving_process: Option<String>) -> Vec<Member> {
        let is_named = |store: &String, it: &mut Member| {
            store == name || it.address.to_string() == name || it.journal.as_deref() == Some(name)
        };
        let mut removed = Vec::new();
        for (store, member) in self.peers.extract_if(.., is_named) {
            self.former.push_back(FormerMember { store, journal: member.journal.clone() });
            removed.push(member);
        }
        self.stopped_processes.extend(leaving_process);
        self.stopped_processes.drain(..self.stopped_processes.len().saturating_sub(MAX_MEMBERS));
        self.former.drain(..self.former.len().saturating_sub(MAX_MEMBERS));
        removed
    }
}

pub(super) struct MembersFile {
    file: StateFile<Members>,
    writer: Semaphore,
}

impl MembersFile {
    pub(super) fn open(disk: &Disk, data_dir: &Path) -> io::Result<(Self, Members)> {
        let file = StateFile::new(disk.clone(), data_dir.join("peers.json"), Policy::Required);
        let members = file.load()?.unwrap_or_default();
        Ok((Self { file, writer: Semaphore::new(1) }, members))
    }

    /// Writes the file if anything has changed. `current` is called once it is this call's turn.
    pub(super) async fn save(&self, current: impl FnOnce() -> Members) -> io::Result<()> {
        let _permit = self.writer.acquire().await;
        let members = current();
        if members.has_ever_had_peers() {
            self.file.save(members).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_peer_that_introduces_itself_keeps_its_journal_name() {
        let mut members = Members::default();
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
        let mut state: Members = serde_json::from_str(text).unwrap();
        state.former[0].journal = Some("c".to_owned());
        assert_eq!(serde_json::to_string(&state).unwrap(), text);
    }
}
