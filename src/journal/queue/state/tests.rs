//! Tables of the decisions that depend on a queue's state.

use super::*;
use crate::journal::format::coverage::Coverage;
use crate::journal::tests::header;

/// The journal of this proxy, and that of its peer.
pub(crate) const OWN: &str = "a";
pub(crate) const PEER: &str = "b";
pub(crate) const BROKER: &str = "broker-1";

/// A queue that the worker has not read yet.
pub(crate) fn unread(journal: &str) -> QueueState {
    let name = QueueName { journal: journal.into(), broker: BROKER.into(), is_own: journal == OWN };
    QueueState { name, ..QueueState::default() }
}

/// A standby that has read to the end of a queue of the named proxy.
pub(crate) fn following(journal: &str) -> QueueState {
    let standby = StandbyState {
        activity: StandbyActivity::Following,
        caught_up_at: Some(Duration::ZERO),
        ..StandbyState::default()
    };
    let mut state = QueueState { phase: Phase::Standby(standby), ..unread(journal) };
    state.last_entry.owner = Some(journal.to_owned());
    state
}

/// The tenure of an earlier process.
pub(crate) fn restored(journal: &str) -> QueueState {
    let phase = Phase::Tenure(TenureState::default());
    QueueState { phase, ..unread(journal) }
}

pub(crate) fn owned(journal: &str) -> QueueState {
    let mut state = restored(journal).with_activity(TenureActivity::Owning);
    state.history.has_been_owned = true;
    state
}

pub(crate) fn listed(journal: &str, owner: &str) -> Overrides {
    let mut roster = Overrides::default();
    roster.set_listing(journal, BROKER, Listing::Owned(owner), 1);
    roster
}

impl QueueState {
    pub(crate) fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    pub(crate) fn with_tenure(mut self, change: impl FnOnce(&mut TenureState)) -> Self {
        let Phase::Tenure(tenure) = &mut self.phase else { panic!("it is a standby") };
        change(tenure);
        self
    }

    pub(crate) fn with_activity(self, activity: TenureActivity) -> Self {
        self.with_tenure(|it| it.activity = activity)
    }

    pub(crate) fn with_problem(self, kind: ProblemKind) -> Self {
        Self { problem: Some(Problem { cause: "it failed".to_owned(), kind }), ..self }
    }

    pub(crate) fn with_outage(self) -> Self {
        let mut state = self.with_problem(ProblemKind::Fault);
        match &mut state.phase {
            Phase::Standby(standby) => standby.activity = StandbyActivity::Waiting,
            Phase::Tenure(tenure) => tenure.activity = TenureActivity::Waiting,
        }
        state.broker.is_outage = true;
        state
    }

    pub(crate) fn with_partial_copies(mut self) -> Self {
        let Phase::Standby(standby) = &mut self.phase else { panic!("only a standby has copies") };
        standby.replay.copies = CopiesState::Partial;
        self
    }

    pub(crate) fn with_completeness(mut self, completeness: Completeness) -> Self {
        self.last_entry.completeness = completeness;
        self
    }
}

const LACKS_ACKNOWLEDGED: Completeness = Completeness::LacksAcknowledged { is_backfilling: false };

fn inputs(roster: &Overrides) -> ScopeInputs<'_> {
    ScopeInputs {
        proxy: OWN,
        roster,
        extent: Extent::AllMessages,
        has_searchable_load: false,
        is_directory_current: true,
        has_lapsed_lease: false,
        has_last_holds: false,
    }
}

#[test]
fn a_standby_with_complete_copies_claims_when_no_lease_can_be_running() {
    use Ownership::{Leased, Released, ReleasedToNamedProxy, Retired, Unclaimed, UnfinishedClaim};
    use Silence::{Long, Short};
    // Whether the named proxy may claim, and whether another one may.
    for (ownership, silence, expected) in [
        (Unclaimed, Long, [true, false]),
        (Retired, Long, [true, false]),
        (Leased, Short, [false, false]),
        (Leased, Long, [true, true]),
        (UnfinishedClaim, Short, [true, true]),
        (Released, Short, [true, true]),
        (ReleasedToNamedProxy, Short, [true, false]),
        (ReleasedToNamedProxy, Long, [true, true]),
    ] {
        let replay = ReplayState { ownership, silence, ..ReplayState::default() };
        for is_forced in [false, true] {
            let may_claim = [true, false].map(|is_own| replay.may_claim(is_own, is_forced));
            assert_eq!(may_claim, expected, "{replay:?}");
        }
    }
}

#[test]
fn a_standby_that_lacks_copies_claims_only_as_the_last_resort() {
    use CopiesState::{Missing, Partial};
    use Ownership::{Leased, Released, Unclaimed};
    use Silence::{Long, Short, VeryLong};
    // Whether the named proxy may claim, another one, and another one with a forced takeover.
    for (copies, ownership, silence, is_last_writer, expected) in [
        (Partial, Released, Short, true, [false, false, false]),
        (Partial, Leased, VeryLong, false, [false, false, true]),
        (Partial, Leased, Long, true, [false, false, true]),
        (Partial, Leased, VeryLong, true, [true, true, true]),
        (Partial, Unclaimed, Long, false, [true, true, true]),
        (Missing, Unclaimed, Long, false, [true, false, false]),
    ] {
        let replay = ReplayState { copies, ownership, silence, is_last_writer };
        let may_claim = [(true, false), (false, false), (false, true)]
            .map(|(is_own, is_forced)| replay.may_claim(is_own, is_forced));
        assert_eq!(may_claim, expected, "{replay:?}");
    }
}

#[test]
fn the_header_shows_what_the_queue_lacks() {
    let lacks_acknowledged = |is_backfilling| Completeness::LacksAcknowledged { is_backfilling };
    for (writer, filled, was_complete_at_claim, awaits_backfill, expected) in [
        (PEER, 10, false, false, Completeness::Complete),
        (PEER, 9, true, false, Completeness::LacksUnacknowledged),
        (PEER, 9, false, false, lacks_acknowledged(true)),
        (PEER, 10, true, true, lacks_acknowledged(false)),
        // The outdated flag of release 0.5.0.
        (PEER, 10, false, true, Completeness::Complete),
        (OWN, 10, false, false, Completeness::Complete),
        (OWN, 9, true, false, Completeness::LacksUnacknowledged),
        (OWN, 10, false, true, lacks_acknowledged(false)),
    ] {
        let header = EntryHeader {
            writer: writer.to_owned(),
            coverage: Coverage { filled, start: 10, end: 10 },
            was_complete_at_claim,
            awaits_backfill,
            former_owners: Vec::new(),
            ..header()
        };
        assert_eq!(Completeness::of(&header, PEER), expected, "{header:?}");
    }
}

#[test]
fn each_state_has_its_scope() {
    use QueueScope::{Changing, Followed, Owned, Stored, Unread, Unused};
    use TenureActivity::{Forced, Loading, Removing, Waiting};
    let interrupted = restored(OWN).with_tenure(|it| it.load = LoadProgress::Interrupted);
    let retired = StandbyState { activity: StandbyActivity::Retired, ..StandbyState::default() };
    let roster = Overrides::default();
    for (case, state, expected) in [
        ("owner", owned(OWN), Owned),
        ("after a takeover", owned(PEER), Owned),
        ("partial takeover", owned(PEER).with_completeness(LACKS_ACKNOWLEDGED), Followed),
        ("own backfill", owned(OWN).with_completeness(LACKS_ACKNOWLEDGED), Owned),
        ("loading", owned(PEER).with_activity(Loading), Changing),
        ("outage", owned(OWN).with_outage(), Stored),
        ("superseded", owned(OWN).with_outage().with(|it| it.is_superseded = true), Changing),
        ("handed back", owned(PEER).with_activity(Waiting), Changing),
        ("forced", restored(OWN).with_activity(Forced), Stored),
        ("restart in an outage", restored(OWN).with_outage(), Unread),
        ("obstacle", restored(OWN).with_problem(ProblemKind::Obstacle), Changing),
        ("name conflict", restored(OWN).with(|it| it.has_name_conflict = true), Changing),
        ("interrupted", interrupted, Changing),
        ("removal", restored(OWN).with_activity(Removing(PEER.into())), Changing),
        ("standby", following(PEER), Followed),
        ("standby in an outage", unread(PEER).with_outage(), Followed),
        ("before a handback", following(OWN), Changing),
        ("unused", following(PEER).with(|it| it.is_unused = true), Unused),
        ("absent", unread(PEER).with_outage().with(|it| it.broker.never_had_queue = true), Unused),
        ("retired", unread(OWN).with(|it| it.phase = Phase::Standby(retired)), Unused),
    ] {
        assert_eq!(state.scope(&inputs(&roster)), expected, "{case}");
    }
}

#[test]
fn the_scope_depends_on_the_lease_the_load_and_the_roster() {
    use QueueScope::{Changing, Followed, Owned, Stored};
    let empty = Overrides::default();
    let listed_here = listed(PEER, OWN);
    let mut removed = Overrides::default();
    removed.set_membership(PEER, Membership::Removed, 1);
    let usual = inputs(&empty);
    let lapsed = ScopeInputs { has_lapsed_lease: true, ..usual };
    let searchable = ScopeInputs { has_searchable_load: true, ..usual };
    let outdated = ScopeInputs { is_directory_current: false, ..usual };
    let names = ScopeInputs { extent: Extent::Names, ..usual };
    let offline = |journal| restored(journal).with_outage();
    let absent = unread(PEER).with_outage().with(|it| it.broker.never_had_queue = true);
    let partial = owned(PEER).with_completeness(LACKS_ACKNOWLEDGED);
    for (case, state, inputs, expected) in [
        ("own lease", owned(OWN), lapsed, Owned),
        ("lease after a takeover", owned(PEER), lapsed, Stored),
        ("load", restored(PEER).with_activity(TenureActivity::Loading), searchable, Owned),
        ("load in an outage", offline(PEER), searchable, Stored),
        ("outdated directory", offline(OWN), outdated, Changing),
        ("own names", offline(OWN), names, Stored),
        ("unlisted names", offline(PEER), names, Followed),
        ("listed names", offline(PEER), ScopeInputs { roster: &listed_here, ..names }, Stored),
        ("listed, so not absent", absent, inputs(&listed_here), Followed),
        ("removed proxy", partial, inputs(&removed), Owned),
        ("last holds", following(PEER), ScopeInputs { has_last_holds: true, ..names }, Stored),
    ] {
        assert_eq!(state.scope(&inputs), expected, "{case}");
    }
}
