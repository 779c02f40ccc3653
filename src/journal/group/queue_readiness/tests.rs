use super::CopiesWait::{
    Backfill, MissingEntries, NoMaster, Reading, Rejected, SetAside, SilentPeer,
};
use super::*;
use crate::journal::queue::state::tests::{
    BROKER, OWN, PEER, following, listed, owned, restored, unread,
};
use crate::journal::queue::state::{Completeness, ProblemKind};

fn readiness<'a>(state: &'a QueueState, roster: &'a Overrides) -> QueueReadiness<'a> {
    QueueReadiness {
        state,
        roster,
        proxy: OWN,
        peers: None,
        is_reachable: true,
        has_journal_entries: false,
    }
}

fn reported(row: JournalQueue) -> PeerResponses {
    let row = JournalQueue { journal: PEER.to_owned(), broker: BROKER.to_owned(), ..row };
    PeerResponses { queues: vec![row], silent: None }
}

fn empty() -> QueueState {
    let mut state = QueueState { is_unused: true, ..following(PEER) };
    state.last_entry.owner = None;
    state
}

#[test]
fn a_new_directory_waits_until_it_has_what_its_peer_has() {
    let roster = listed(PEER, PEER);
    let lacks_acknowledged = Completeness::LacksAcknowledged { is_backfilling: false };
    let backfilling = Completeness::LacksUnacknowledged;
    for (case, state, expected) in [
        ("current", following(PEER), None),
        ("own", unread(OWN), None),
        ("unread", unread(PEER), Some(Reading)),
        ("outage", unread(PEER).with_outage(), Some(Reading)),
        ("rejected", unread(PEER).with_problem(ProblemKind::Fault), Some(Rejected)),
        ("expired", following(PEER).with_partial_copies(), Some(MissingEntries)),
        ("listed but empty", empty(), Some(MissingEntries)),
        ("backfill", following(PEER).with_completeness(backfilling), Some(Backfill)),
        ("incomplete", following(PEER).with_completeness(lacks_acknowledged), Some(Backfill)),
        ("takeover", owned(PEER).with_completeness(backfilling), None),
        ("partial takeover", owned(PEER).with_completeness(lacks_acknowledged), Some(Backfill)),
    ] {
        assert_eq!(readiness(&state, &roster).copies_wait(), expected, "{case}");
    }
}

#[test]
fn the_peers_decide_what_the_broker_cannot_show() {
    let silent = PeerResponses { silent: Some(PEER.to_owned()), ..PeerResponses::default() };
    let idle = reported(JournalQueue { role: Role::Standby, ..JournalQueue::default() });
    let busy = reported(JournalQueue { messages: 1, ..JournalQueue::default() });
    let set_aside = reported(JournalQueue { set_aside: true, ..JournalQueue::default() });
    let none = Overrides::default();
    let listed = listed(PEER, PEER);
    for (case, state, roster, is_reachable, peers, expected) in [
        ("never run", empty(), &none, true, &idle, None),
        ("silent", empty(), &none, true, &silent, Some(SilentPeer(PEER.to_owned()))),
        ("lost", empty(), &none, true, &busy, Some(MissingEntries)),
        ("set aside", following(PEER), &listed, true, &set_aside, Some(SetAside)),
        ("down and empty", unread(PEER), &listed, false, &idle, None),
        ("down", unread(PEER), &listed, false, &busy, Some(NoMaster)),
        ("down and silent", unread(PEER), &listed, false, &silent, Some(NoMaster)),
        ("down and unlisted", unread(PEER), &none, false, &silent, None),
    ] {
        let readiness =
            QueueReadiness { is_reachable, peers: Some(peers), ..readiness(&state, roster) };
        assert_eq!(readiness.copies_wait(), expected, "{case}");
    }
}

#[test]
fn a_start_waits_for_its_own_queue_unless_the_store_has_all_that_can_be_had() {
    let absent = unread(OWN).with_outage().with(|it| it.broker.never_had_queue = true);
    for (case, state, expected) in [
        ("owner", owned(OWN), false),
        ("connecting", restored(OWN), true),
        ("outage", restored(OWN).with_outage(), false),
        ("rejected", restored(OWN).with_problem(ProblemKind::Fault), true),
        ("obstacle", restored(OWN).with_outage().with_problem(ProblemKind::Obstacle), true),
        ("conflict", restored(OWN).with_outage().with(|it| it.has_name_conflict = true), true),
        ("new directory", unread(OWN).with_outage(), true),
        ("absent", absent, false),
    ] {
        assert_eq!(is_recovering(&state, &Overrides::default()), expected, "{case}");
    }
}
