//! The peers that this proxy has seen, by the id of their data directory, in `peers.json`.
//!
//! A peer that drops out of DNS may still hold messages. It is remembered until it shuts down empty
//! or an operator removes it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::api::journal::JournalScope;
use crate::disk::Disk;
use crate::disk::state_file::{Policy, StateFile};
use crate::sync::{Mutex, MutexGuard};

const MAX_MEMBERS: usize = 1_000;
/// Their addresses are listed in a response header.
const MAX_DEPARTED: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) address: SocketAddr,
    /// The entry of `--peers` that it was found through.
    pub(crate) name: String,
    /// Its `--name`, if it has a journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) journal: Option<String>,
    /// See [`JournalScope::checks_requests`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) checks_requests: bool,
}

impl Member {
    /// Whether an entry of `unanswered` stands for this member, which has that store id.
    pub(super) fn is_called(&self, store: &str, peer: &str) -> bool {
        peer == self.name || self.is_at(store, peer)
    }

    /// Like [`Self::is_called`], but not for a host name, which may stand for further proxies.
    pub(super) fn is_at(&self, store: &str, peer: &str) -> bool {
        peer == self.address.to_string() || peer.contains(store)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    peers: BTreeMap<String, Member>,
    /// The stores of the last peers that left or were removed.
    #[serde(default, rename = "former")]
    removed_stores: VecDeque<String>,
    /// The last peers with a journal that left. `--peers` may still list their addresses.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    departed: VecDeque<Member>,
    /// Processes that have left. Their last responses must not add them again.
    #[serde(skip)]
    stopped_processes: VecDeque<String>,
    #[serde(skip)]
    is_unsaved: bool,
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
        self.lock().peers.clone()
    }

    /// The addresses and names under which only proxies have been seen that `owner` responds for.
    pub(super) fn represented_by(&self, owner: &JournalScope) -> BTreeSet<String> {
        let is_owned = |name: &String| {
            *name != owner.name && owner.owned.contains(name) && !owner.present.contains(name)
        };
        let mut represented = BTreeSet::new();
        let mut others = BTreeSet::new();
        let state = self.lock();
        let is_represented = |member: &Member| member.journal.iter().any(is_owned);
        let departed = state.departed.iter().filter(|member| is_represented(member));
        for member in state.peers.values().chain(departed) {
            let names = if is_represented(member) { &mut represented } else { &mut others };
            names.extend([member.address.to_string(), member.name.clone()]);
        }
        &represented - &others
    }

    /// The name of the member that an entry of `unanswered` stands for.
    pub(super) fn journal_of(&self, peer: &str) -> Option<String> {
        let state = self.lock();
        let (_, member) = state.peers.iter().find(|(store, it)| it.is_called(store, peer))?;
        member.journal.clone()
    }

    pub(super) fn count(&self) -> usize {
        self.lock().peers.len()
    }

    /// Whether any peer is known, or has left or was removed.
    pub(super) fn has_ever_had_any(&self) -> bool {
        let state = self.lock();
        !state.peers.is_empty() || !state.removed_stores.is_empty()
    }

    pub(super) fn has_left(&self, store: &str) -> bool {
        let state = self.lock();
        !state.peers.contains_key(store) && state.removed_stores.iter().any(|it| it == store)
    }

    pub(super) fn insert(&self, store: &str, process: &String, member: Member) {
        let mut state = self.lock();
        let known = state.peers.get(store);
        let fits = known.is_some() || state.peers.len() < MAX_MEMBERS;
        if known != Some(&member) && fits && !state.stopped_processes.contains(process) {
            state.departed.retain(|it| it.address != member.address);
            state.peers.insert(store.to_owned(), member);
            state.is_unsaved = true;
        }
    }

    /// Removes the peers with this address, store id or name, and returns them.
    pub(crate) fn remove(&self, name: &str, leaving_process: Option<String>) -> Vec<Member> {
        let state = &mut *self.lock();
        let is_named = |store: &String, it: &mut Member| {
            store == name || it.address.to_string() == name || it.journal.as_deref() == Some(name)
        };
        let mut removed = Vec::new();
        for (store, member) in state.peers.extract_if(.., is_named) {
            removed.push(member.clone());
            state.removed_stores.push_back(store);
            if leaving_process.is_some() && member.journal.is_some() {
                state.departed.push_back(member);
            }
        }
        state.departed.drain(..state.departed.len().saturating_sub(MAX_DEPARTED));
        state.stopped_processes.extend(leaving_process);
        for list in [&mut state.removed_stores, &mut state.stopped_processes] {
            list.drain(..list.len().saturating_sub(MAX_MEMBERS));
        }
        state.is_unsaved |= !removed.is_empty();
        removed
    }

    /// Writes the file if anything has changed.
    pub(crate) async fn save(&self) -> io::Result<()> {
        let _permit = self.writer.acquire().await;
        let snapshot = Some(self.lock().clone()).filter(|state| state.is_unsaved);
        let Some(snapshot) = snapshot else { return Ok(()) };
        self.file.save(snapshot.clone()).await?;
        let mut state = self.lock();
        state.is_unsaved = state.peers != snapshot.peers;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_that_has_left_by_itself_has_departed_until_it_returns() {
        let dir = tempfile::tempdir().unwrap();
        let members = PeerMembers::read(&Disk::default(), dir.path()).unwrap();
        let add = |store: &str, port| {
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            let journal = Some("a".to_owned());
            let member = Member { address, name: "pods:1".into(), journal, checks_requests: true };
            members.insert(store, &store.to_owned(), member);
        };
        let departed = || ["a", "pods:1", "127.0.0.1:1"].map(|it| members.has_departed(it));
        add("a1", 1);
        members.remove("a1", None);
        assert_eq!(departed(), [false; 3]);
        add("2", 1);
        members.remove("2", Some("2".to_owned()));
        assert_eq!(departed(), [true, false, true]);
        add("3", 2);
        assert_eq!(departed(), [false, false, true]);
    }

    #[test]
    fn an_owner_represents_an_address_only_if_it_has_every_journal_seen_there() {
        let dir = tempfile::tempdir().unwrap();
        let members = PeerMembers::read(&Disk::default(), dir.path()).unwrap();
        for (store, port, name, journal) in [
            ("1", 1, "c:1", Some("c")),
            ("2", 2, "group:2", Some("d")),
            ("3", 3, "group:2", Some("e")),
            ("4", 4, "plain:4", None),
            ("5", 5, "former:5", Some("b")),
        ] {
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            let journal = journal.map(Into::into);
            let member = Member { address, name: name.into(), journal, checks_requests: true };
            members.insert(store, &store.to_owned(), member);
        }
        let owned = ["b", "c", "d"].map(String::from).into();
        let owner = JournalScope { name: "b".into(), owned, ..JournalScope::default() };
        let represented = Vec::from_iter(members.represented_by(&owner));
        assert_eq!(represented, ["127.0.0.1:1", "127.0.0.1:2", "c:1"]);
        let owner = JournalScope { present: ["c".to_owned()].into(), ..owner };
        assert_eq!(Vec::from_iter(members.represented_by(&owner)), ["127.0.0.1:2"]);
    }
}
