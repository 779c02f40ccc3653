//! Decides whose responses a request for messages needs: those of the owners of the journal queues,
//! and those of the peers without a journal. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::members::Member;
use super::missing::Missing;
use crate::api::journal::JournalScope;

/// What the responding proxies own.
pub(super) struct Owners<'a> {
    pub(super) scopes: &'a [JournalScope],
    /// The known peers, by store id.
    pub(super) members: &'a BTreeMap<String, Member>,
    /// This proxy is or has a standby, so the journals identify every proxy that has messages.
    pub(super) is_in_group: bool,
}

impl Owners<'_> {
    fn is_owned(&self, journal: &str) -> bool {
        JournalScope::is_owned_among(self.scopes, journal)
    }

    fn has_responded(&self, name: &str) -> bool {
        self.scopes.iter().any(|scope| scope.name == name)
    }

    fn matching_members<'a>(&'a self, peer: &'a Missing) -> impl Iterator<Item = &'a Member> {
        self.members.iter().filter(|(store, it)| it.matches_peer(store, peer)).map(|(_, it)| it)
    }

    /// Whether other proxies own all queues of the proxy with this name.
    fn is_taken_over(&self, name: &str) -> bool {
        JournalScope::is_owned_among(self.scopes.iter().filter(|it| it.name != name), name)
    }

    /// Whether other proxies respond in place of this peer. It may have stale copies.
    pub(super) fn is_replaced(&self, peer: &Missing) -> bool {
        let is_replaced = |it: &Member| it.journal.iter().any(|name| self.is_taken_over(name));
        self.matching_members(peer).next().is_some() && self.matching_members(peer).all(is_replaced)
    }

    /// Whether a request is incomplete without the response of this peer.
    pub(super) fn needs(&self, peer: &Missing) -> bool {
        if self.matching_members(peer).next().is_none() {
            return !self.is_in_group || matches!(peer, Missing::LoadBalanced(_));
        }
        let is_removed = |name: &String| self.scopes.iter().any(|it| it.removed.contains(name));
        let has_no_messages = |name: &String| self.is_taken_over(name) || is_removed(name);
        !self.matching_members(peer).all(|member| member.journal.iter().any(has_no_messages))
    }

    /// The peers and journals that make a request incomplete, given the `unanswered` peers.
    pub(super) fn missing(&self, mut unanswered: BTreeSet<Missing>) -> BTreeSet<Missing> {
        unanswered.retain(|peer| self.needs(peer));
        unanswered.extend(self.unrecovered());
        if unanswered.is_empty() {
            return self.silent().into_iter().cloned().map(Missing::Owner).collect();
        }
        unanswered
    }

    /// The journals whose messages may be in no proxy's store at the moment.
    pub(super) fn unrecovered(&self) -> impl Iterator<Item = Missing> {
        let changing = self.scopes.iter().flat_map(|it| &it.changing);
        changing.filter(|it| !self.is_owned(it)).cloned().map(Missing::Journal)
    }

    /// The names of the owners that have not responded. Their addresses may be unknown.
    fn silent(&self) -> BTreeSet<&String> {
        let mut followed = self.scopes.iter().flat_map(|scope| &scope.followed);
        // `holders` may be stale: a proxy that does not read a queue learns of a new owner late.
        if followed.all(|journal| self.is_owned(journal) || self.has_responded(journal)) {
            return BTreeSet::new();
        }
        let holders = self.scopes.iter().flat_map(|scope| &scope.holders);
        holders.filter(|name| !self.has_responded(name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "10.0.0.1:9878";
    const UNKNOWN: &str = "10.0.0.9:9878";

    fn peer(address: &str) -> Missing {
        Missing::Peer(address.parse().unwrap())
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn scope(name: &str, owned: &[&str]) -> JournalScope {
        JournalScope { name: name.to_owned(), owned: names(owned), ..JournalScope::default() }
    }

    fn members(journal: Option<&str>) -> BTreeMap<String, Member> {
        let journal = journal.map(str::to_owned);
        [("f1".to_owned(), Member { address: A.parse().unwrap(), name: A.into(), journal })].into()
    }

    #[test]
    fn a_peer_is_needed_until_others_own_its_journal() {
        let members = &members(Some("a"));
        for (scopes, is_needed) in [
            (vec![scope("b", &["b"])], true),
            (vec![scope("b", &["b"]), scope("a", &["a"])], true),
            (vec![scope("b", &["a", "b"]), scope("a", &["a"])], false),
        ] {
            let owners = Owners { scopes: &scopes, members, is_in_group: true };
            assert_eq!(owners.needs(&peer(A)), is_needed, "{scopes:?}");
            assert_eq!(owners.is_replaced(&peer(A)), !is_needed, "{scopes:?}");
        }
    }

    #[test]
    fn each_kind_of_missing_peer_is_needed_unless_its_member_is_replaced() {
        let scopes = &[scope("b", &["a", "b"])];
        let address = A.parse().unwrap();
        let former = |store: &str| Missing::FormerStore { address, store: store.to_owned() };
        // Whether it is needed outside a group, and in one.
        for (missing, journal, is_needed) in [
            (peer(A), Some("a"), [false, false]),
            (peer(A), Some("c"), [true, true]),
            (peer(A), None, [true, true]),
            (peer(UNKNOWN), Some("a"), [true, false]),
            (former("f1"), Some("a"), [false, false]),
            (former("f1"), Some("c"), [true, true]),
            // These labels contain the member's store id.
            (former("f12"), Some("a"), [true, false]),
            (Missing::Unresolved("pod-f1:9878".into()), Some("a"), [true, false]),
            (Missing::LoadBalanced(address), Some("a"), [true, true]),
        ] {
            let members = &members(journal);
            let needs = |is_in_group| Owners { scopes, members, is_in_group }.needs(&missing);
            assert_eq!([false, true].map(needs), is_needed, "{missing}, {journal:?}");
        }
    }

    #[test]
    fn a_replaced_proxy_is_needed_for_a_queue_that_it_had_taken_over() {
        let mut scopes = [scope("c", &["b", "c"])];
        scopes[0].followed = names(&["a"]);
        scopes[0].holders = names(&["b"]);
        let owners = Owners { scopes: &scopes, members: &BTreeMap::new(), is_in_group: true };
        assert_eq!(Vec::from_iter(owners.silent()), ["b"]);
    }
}
