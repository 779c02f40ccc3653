use super::*;
use crate::journal::queue::state::tests::{BROKER, OWN, PEER, following, owned, restored, unread};
use crate::journal::queue::state::{Completeness, ProblemKind, TenureActivity};

fn report(state: QueueState) -> QueueReport {
    QueueReport { state: Arc::new(state), ..QueueReport::default() }
}

fn paused_load() -> QueueState {
    let load_problem = Some("the disk is full".to_owned());
    QueueState { load_problem, ..restored(OWN).with_activity(TenureActivity::Loading) }
}

/// The name servers list several clusters.
fn shared(state: QueueState, has_delayed_a_send: bool) -> QueueReport {
    let diagnostics = Diagnostics { has_delayed_a_send, ..Diagnostics::default() };
    QueueReport { has_several_clusters: true, diagnostics, ..report(state) }
}

fn future_standby() -> QueueReport {
    let absent = unread(PEER).with_outage().with(|it| it.broker.never_had_queue = true);
    QueueReport { is_of_standby: true, ..report(absent) }
}

#[test]
fn each_state_has_its_conditions() {
    let expired = owned(OWN).with_tenure(|it| it.has_expired_base = true);
    let mut with_loss = Overrides::default();
    with_loss.record_loss(OWN, BROKER, 1);
    let no_slave = Diagnostics { slave_code: 11, ..Diagnostics::default() };
    let late = MAX_LAG * 2;
    let owner = || report(owned(OWN));
    let standby = || report(following(PEER));
    let waiting = |wait| QueueReport { copies_wait: Some(wait), ..standby() };
    let cases: [(_, _, &[ConditionCode]); _] = [
        ("owner", owner(), &[]),
        ("standby", standby(), &[]),
        ("future standby", future_standby(), &[]),
        ("takeover", report(owned(PEER)), &[JournalTakenOver]),
        ("outage", report(owned(OWN).with_outage()), &[JournalUnavailable]),
        ("empty outage among clusters", shared(owned(OWN).with_outage(), false), &[]),
        ("its standby", shared(following(PEER).with_outage(), false), &[]),
        ("with sends", shared(owned(OWN).with_outage(), true), &[JournalUnavailable]),
        ("unread", shared(unread(OWN).with_outage(), false), &[JournalUnavailable]),
        ("standby's outage", report(following(PEER).with_outage()), &[JournalStandbyBlocked]),
        ("few copies", report(following(PEER).with_partial_copies()), &[JournalStandbyBlocked]),
        ("reading", waiting(CopiesWait::Reading), &[]),
        ("not ready", waiting(CopiesWait::Backfill), &[JournalStandbyBlocked]),
        ("paused load", report(paused_load()), &[JournalLoadPaused]),
        ("expired", report(expired), &[JournalEntriesExpired]),
        ("slave down", QueueReport { diagnostics: no_slave, ..owner() }, &[JournalSlaveDown]),
        ("owner's lag", QueueReport { outbox_lag: late, ..owner() }, &[JournalLag]),
        ("standby's lag", QueueReport { now: late, ..standby() }, &[JournalLag]),
        ("loss", QueueReport { roster: with_loss.into(), ..owner() }, &[JournalLoss]),
        (
            "missing",
            QueueReport { is_missing: true, ..report(unread(OWN)) },
            &[JournalNotRecovered],
        ),
    ];
    for (case, report, expected) in cases {
        let conditions = report.problems().into_iter().chain(report.other_conditions());
        assert_eq!(conditions.map(|it| it.code).collect::<Vec<_>>(), expected, "{case}");
    }
}

#[test]
fn each_state_has_its_unfinished_work() {
    let backfill = owned(OWN).with_completeness(Completeness::LacksUnacknowledged);
    let blocked = following(OWN).with_problem(ProblemKind::Obstacle);
    let deferred = QueueReport { is_load_deferred: true, ..report(paused_load()) };
    let removal = restored(OWN).with_activity(TenureActivity::Removing(PEER.into()));
    // The work, and whether a fault blocks it.
    for (case, report, expected) in [
        ("owner", report(owned(OWN)), None),
        ("standby", report(following(PEER)), None),
        ("future standby", future_standby(), None),
        ("deferred load", deferred, None),
        ("first read", report(unread(PEER)), Some((Work::Read, false))),
        ("outage", report(unread(PEER).with_outage()), Some((Work::Read, true))),
        ("restart", report(restored(PEER)), Some((Work::Claim, false))),
        ("obstacle", report(blocked), Some((Work::Claim, true))),
        ("paused load", report(paused_load()), Some((Work::Load, true))),
        ("backfill", report(backfill), Some((Work::Backfill, false))),
        ("removal", report(removal), Some((Work::Removal, false))),
    ] {
        assert_eq!(report.work().map(|(work, cause)| (work, cause.is_some())), expected, "{case}");
    }
}
