//! Every route of a change, against every way in which a lookup can miss a matching message.

use std::fs;

use futures_util::FutureExt;
use futures_util::future::{join, join_all};

use self::Route::{Bulk, Copies, DueTime, Key, Name, Recalled, Round, UniqueKey};
use super::cancel_records::{far_files, roll_the_log};
use super::disk_faults::FaultSwitch;
use super::far::{HOUR, MINUTE};
use super::scripted_journal::{BLOCKED_BROKER, ScriptedJournal};
use super::withdraw::cancel;
use super::*;
use crate::api::cancel_steps::{CancelStep, ForwardedStep};
use crate::api::changes::{self, Recall, Results};
use crate::api::copies::SendIdentity;
use crate::api::names::{NameAction, NameStep, NameWithdrawal, TopicAndName, WithdrawalCause};
use crate::api::undo::backup_id;
use crate::config::topic_scope::TopicScope;
use crate::disk::DiskOp;
use crate::dispatch::attempt_bound::AttemptBound;
use crate::domain::import_kind::ImportKind;
use crate::domain::stamp::Stamp;
use crate::names::{ImportVerdict, NameService, NamedImport};
use crate::overrides::store::OverrideStore;
use crate::peers::{PeerNetwork, Peers};
use crate::remoting::command::Command;
use crate::remoting::stored;
use crate::timers::{
    Action, Confirm, Operation, RangePreview, RecallRequest, Selection, Selector, TimerError,
    TimerService, TimerSettings,
};

const DUE: EpochMs = NOW + 3 * HOUR;
const ROUTES: [Route; 8] = [UniqueKey, Key, Bulk, DueTime, Recalled, Copies, Name, Round];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    UniqueKey,
    Key,
    Bulk,
    DueTime,
    Recalled,
    Copies,
    Name,
    Round,
}

/// Each cell of the table has its own topic and keys.
#[derive(Clone, Copy)]
struct Cell {
    route: Route,
    has_other_match: bool,
}

fn cells(has_other_match: bool) -> [Cell; 8] {
    ROUTES.map(|route| Cell { route, has_other_match })
}

fn hidden_messages(broker: &str, due_ms: EpochMs) -> Vec<Hold> {
    [false, true].into_iter().flat_map(cells).map(|it| it.message(broker, due_ms)).collect()
}

impl Cell {
    fn label(self, kind: &str) -> String {
        format!("{kind}-{:?}-{}", self.route, self.has_other_match)
    }

    fn message(self, broker: &str, due_ms: EpochMs) -> Hold {
        let mut message = hold(due_ms, b"x");
        (message.lane.broker, message.lane.topic) = (broker.into(), self.label("topic").into());
        (message.unique_key, message.keys) =
            (self.label("unique").into(), self.label("key").into());
        message.header = stored::encode(&Command::request(310, &[("b", "T")], Bytes::new()).header);
        message.set_name(&self.label("name"), Stamp { time: 1, store: 1 });
        message
    }

    /// `None` if the result is undecided.
    async fn cancel(self, names: &NameService) -> Option<()> {
        let (timers, actor) = (&names.timers, &Actor::default());
        let [topic, unique_key, key, name] =
            ["topic", "unique", "key", "name"].map(|it| self.label(it));
        let change =
            async |selector| match timers.change(&selector, Operation::Cancel(actor), None).await {
                Err(TimerError::NotFound) => Some(Results::default()),
                changed => Some(changed.ok()?.results),
            };
        let results = match self.route {
            UniqueKey => change(timers.selector(&unique_key, false, TopicScope::All)).await?,
            Key => change(Selector::key(Some(topic), key, None, TopicScope::All)).await?,
            Bulk => {
                let all =
                    timers.cancel_all(Some(&topic), &[&key], false, &TopicScope::All, actor).await;
                all.ok()?.0.remove(0).results
            }
            DueTime => cancel_topic(timers, topic).await?,
            Recalled => {
                let recall = Recall { topic, key: unique_key, due_ms: None, broker: None };
                RecallRequest::new(timers, &recall, actor).run_here(None).await.ok()?.results
            }
            Copies => {
                let hash =
                    |seed, part: &str| xxhash_rust::xxh3::xxh3_64_with_seed(part.as_bytes(), seed);
                let content_hash = Some(["x", "", ""].into_iter().fold(0, hash));
                let key_hash = Some(unique_key_hash(unique_key.as_bytes()));
                let times = SendIdentity { due_ms: DUE, sent_due_ms: Some(DUE), ..<_>::default() };
                let of = [SendIdentity { topic, key_hash, content_hash, ..times }];
                timers.change_copies(&of, Operation::Cancel(actor)).await.ok()?.0.remove(0).results
            }
            Name => {
                let withdrawal = NameWithdrawal::new(
                    Stamp { time: 2, store: 1 },
                    WithdrawalCause::Cancel,
                    actor.clone(),
                );
                let (of, action) = (TopicAndName { topic, name }, NameAction::Withdraw(withdrawal));
                let result = names.run_here(&[NameStep::new(of, action)]).await.results.remove(0);
                result.undecided.is_none().then(Results::default)?
            }
            Round => {
                let step = ForwardedStep {
                    step: CancelStep::Key { topic, key },
                    may_cancel: true,
                    actor: actor.clone(),
                };
                timers.run_steps(&[step]).await.0.remove(0)?
            }
        };
        results.messages.iter().all(|it| it.outcome != changes::Outcome::Undecided).then_some(())
    }
}

async fn cancel_topic(timers: &TimerService, topic: String) -> Option<Results> {
    // The clock stands still, so concurrent cancels with one id would write the same file.
    let backup_id = backup_id(&topic, None);
    let filter = Filter { topic: Some(topic.into()), ..Filter::default() };
    let selection = &Selection { filter, ..Selection::default() };
    let (pin, end) = match timers.preview_range(RequestId::random(), selection, 0).await.ok()? {
        RangePreview::Empty(changed) => return Some(changed.results),
        RangePreview::Matches { pin, end, .. } => (pin, end),
    };
    let (action, actor) = (Action::Cancel { backup_id }, &Actor::default());
    let confirm = Confirm { timers, selection, pin, handover_mark: Box::new(|| 0), action, actor };
    Some(confirm.run_until(end).await.ok()?.results)
}

pub(super) fn services(fixture: &StoreFixture, dir: &Path) -> Arc<NameService> {
    let (admin, network) = (([127, 0, 0, 1], 0).into(), PeerNetwork::default());
    let peers = Peers::new(vec![], admin, fixture.store.disk(), dir, 1, network, Box::new(|| None));
    services_with_peers(fixture, dir, peers.unwrap().into())
}

pub(super) fn services_with_peers(
    fixture: &StoreFixture,
    dir: &Path,
    peers: Arc<Peers>,
) -> Arc<NameService> {
    let store = &fixture.store;
    let clock: Arc<dyn Clock> = Arc::new(fixture.clock.clone());
    let attempts =
        Arc::new(AttemptBound::load(dir, None, store.clone(), Arc::clone(&clock)).unwrap());
    let bound = Arc::clone(&attempts);
    let overrides =
        OverrideStore::load(store.disk(), dir, Arc::clone(&clock), move || bound.latest_ms());
    let settings = TimerSettings {
        history: Duration::from_hours(72),
        backup_dir: dir.join("cancelled"),
        expired_dir: dir.join("expired"),
        expire_after: <_>::default(),
        account: None,
        paused_at_start: BTreeMap::new(),
        attempts,
        delay_levels: Box::new(|_| None),
        journal_lease: None,
    };
    let timers = TimerService::new(store.clone(), clock, settings);
    let metrics = fixture.metrics.names.clone();
    NameService::new(timers.into(), peers, overrides.unwrap().into(), None, metrics)
}

struct Table {
    fixture: StoreFixture,
    journal: Arc<ScriptedJournal>,
    sync: Arc<FaultSwitch>,
    dir: tempfile::TempDir,
    has_unstored_holds: bool,
}

impl Table {
    fn new() -> Self {
        Self::open(tempfile::tempdir().unwrap(), NOW)
    }

    fn open(dir: tempfile::TempDir, now_ms: EpochMs) -> Self {
        let (journal, sync) =
            (Arc::<ScriptedJournal>::default(), FaultSwitch::blocking(DiskOp::Sync));
        let (history, fault) = (Duration::from_hours(72), Arc::clone(&sync) as _);
        let options = Options { history, stall: history, fault, ..options(dir.path()) };
        let replicator = Some(Arc::clone(&journal) as _);
        let fixture = StoreFixture::try_start_with(options, ManualClock::new(now_ms), replicator);
        Self { fixture: fixture.unwrap(), journal, sync, dir, has_unstored_holds: false }
    }

    /// Cancels the hidden messages, and reclaims their records.
    fn with_cancelled(broker: &str) -> Self {
        let mut table = Self::new();
        table.fixture.clock.set_wall(NOW + 1_000);
        for message in hidden_messages(broker, NOW + 4 * MINUTE) {
            let id = table.fixture.hold(message).unwrap();
            cancel(&mut table.fixture, &mut Vec::new(), id);
        }
        while block_on(table.fixture.store.current().lookup_key(None, b"key-Round-true", 1))
            != Ok(vec![])
        {
            roll_the_log(&mut table.fixture, table.dir.path());
        }
        table
    }

    fn restart(self, damage: impl FnOnce(&Path)) -> Self {
        let now_ms = self.fixture.clock.wall_ms();
        self.fixture.close();
        damage(self.dir.path());
        Self::open(self.dir, now_ms)
    }

    fn services(&self) -> Arc<NameService> {
        services(&self.fixture, self.dir.path())
    }

    /// The routes that confirm their change: without, and with another match. None of them may
    /// leave a message pending. `hide` runs just before the changes.
    fn confirming_routes<T>(
        mut self,
        hide: impl FnOnce(&Self, &TimerService) -> T,
    ) -> [Vec<Route>; 2] {
        for cell in cells(true) {
            self.fixture.hold(cell.message("healthy", DUE)).unwrap();
        }
        let routes = block_on(async {
            let (store, names) = (self.fixture.store.clone(), self.services());
            store.wait_ready(tokio::time::Instant::now() + Duration::from_secs(60)).await.unwrap();
            let _hidden = hide(&self, &names.timers);
            let (sync, journal) = (Arc::clone(&self.sync), Arc::clone(&self.journal));
            let run = |has_other| {
                join_all(cells(has_other).map(async |it| it.cancel(&names).await.map(|()| it)))
            };
            let dispatcher = async {
                while let Some(notice) = self.fixture.notices.recv().await {
                    self.fixture.handle_notice(notice);
                }
            };
            let confirmed: [_; 2] = tokio::select! {
                both = join(run(false).inspect(|_| sync.open_gate()), run(true)) => both.into(),
                () = dispatcher => unreachable!(),
            };
            store.sync().await.unwrap();
            // A range covers only what its preview has listed, and no hold is acknowledged yet.
            let is_exempt = |it: &Cell| self.has_unstored_holds && it.route == DueTime;
            for cell in confirmed.iter().flatten().flatten().filter(|it| !is_exempt(it)) {
                let filter =
                    Filter { topic: Some(cell.label("topic").into()), ..Filter::default() };
                assert_eq!(store.current().list_page(&filter, None, 9).await.unwrap().0, []);
            }
            journal.unloaded.lock().clear();
            confirmed.map(|cells| cells.into_iter().flatten().map(|it| it.route).collect())
        });
        self.fixture.close();
        routes
    }
}

#[test]
fn every_route_confirms_if_nothing_can_be_missed() {
    assert_eq!(Table::new().confirming_routes(|_, _| ()), [ROUTES; 2]);
}

#[test]
fn every_route_waits_for_an_unstored_hold() {
    // The writer continues when the first half has given up, so the second half may succeed.
    let table = Table { has_unstored_holds: true, ..Table::new() };
    let [alone, _] = table.confirming_routes(|table, _| {
        let blocked = table.sync.block_writer();
        for message in hidden_messages("healthy", DUE) {
            table.fixture.store.submit(message, Box::new(drop));
        }
        blocked.recv().unwrap();
        blocked
    });
    assert_eq!(alone, []);
}

#[test]
fn an_open_commit_stops_the_changes_of_its_keys() {
    let routes = Table::new().confirming_routes(|_, timers| {
        let begin = |it: &Hold| timers.commits.begin_with_keys(&it.unique_key, &it.keys);
        Vec::from_iter(hidden_messages("healthy", DUE).iter().map(begin))
    });
    // A range covers only what its preview has listed. The floor of a name voids the commit.
    assert_eq!(routes, [[DueTime, Name]; 2]);
}

#[test]
fn every_route_loads_its_matches_from_an_unloaded_queue() {
    let routes = Table::new().confirming_routes(|table, _| {
        for message in hidden_messages("healthy", DUE) {
            let (store, copy) = (table.fixture.store.clone(), message.clone());
            let load = async move { drop(store.submit_async(copy).await) };
            table.journal.unloaded.lock().push((message, load.boxed().shared()));
        }
    });
    // A key with two messages leaves its round.
    assert_eq!(routes, [&ROUTES[..], &ROUTES[..7]]);
}

#[test]
fn lookups_include_the_history_of_an_unloaded_queue() {
    let table = Table::new();
    let (store, message) = (&table.fixture.store, cells(false)[0].message("healthy", DUE));
    let query = || HistoryQuery::default().or_key(None, &message.unique_key);
    let identity = Identity::of(&Held { id: TimerId(7), hold: message.clone() });
    let (_, record) = identity.completion(Completion::Delivered, NOW);
    table.journal.unloaded_history.lock().push(record.clone());
    let by_key = KeyQuery::any_key(Some(&message.lane.topic), &message.keys);
    let sole_matches =
        block_on(store.current().find_sole_matches(vec![by_key], EpochMs::MAX)).unwrap();
    assert!(matches!(sole_matches[..], [SoleMatch::Unknown]));
    let find = |query, limit| block_on(store.current().query_history(query, limit)).unwrap();
    assert_eq!(find(query(), 9), std::slice::from_ref(&record));

    // The load has stored that record and an earlier one.
    let (_, earlier) = identity.completion(Completion::Delivered, NOW - 1);
    [&earlier, &record].into_iter().for_each(|it| store.insert_history(it));
    assert_eq!(find(query(), 1), std::slice::from_ref(&record));
    assert_eq!(find(query(), 9), [record, earlier]);
}

#[test]
fn an_unreachable_queue_stops_the_changes_of_its_keys() {
    let (table, hidden) = (Table::new(), hidden_messages("down", DUE));
    table.journal.unreachable.lock().extend(hidden.iter().flat_map(LookupHashes::hashes_of));
    // For a range, the journal scope reports that such a queue has no owner.
    assert_eq!(table.confirming_routes(|_, _| ()), [[DueTime]; 2]);
}

#[test]
fn a_set_aside_slot_stops_every_route() {
    let mut table = Table::new();
    for message in hidden_messages("healthy", DUE) {
        table.fixture.hold(message).unwrap();
    }
    let id = table.fixture.hold(cells(false)[0].message("healthy", DUE)).unwrap();
    table.fixture.flush_to_slots(0);
    cancel(&mut table.fixture, &mut Vec::new(), id);
    roll_the_log(&mut table.fixture, table.dir.path());
    let table = table.restart(|dir| {
        let lost = ["ends", "cancels"].into_iter().flat_map(|kind| far_files(dir, kind));
        lost.for_each(|file| fs::remove_file(file).unwrap());
    });
    assert_eq!(table.confirming_routes(|_, _| ()), [[]; 2]);
}

#[test]
fn a_damaged_history_stops_the_routes_that_would_report_an_unknown_message() {
    let table = Table::with_cancelled("healthy").restart(|dir| {
        let files = fs::read_dir(dir.join("history")).unwrap().map(|it| it.unwrap().path());
        for file in files.filter(|it| it.extension().is_some_and(|kind| kind == "hist")) {
            fs::write(file, b"").unwrap();
        }
    });
    assert_eq!(table.confirming_routes(|_, _| ()), [&[DueTime, Copies, Name][..], &ROUTES]);
}

#[test]
fn an_unconfirmed_cancel_stops_every_route() {
    assert_eq!(Table::with_cancelled(BLOCKED_BROKER).confirming_routes(|_, _| ()), [[]; 2]);
}

#[test]
fn an_evacuation_out_of_the_group_stops_the_changes_of_names() {
    let table = Table::new();
    let mut overrides = crate::overrides::Overrides::default();
    overrides.name_targets.insert("store".into(), "elsewhere:9878".into());
    let mut json = serde_json::to_value(&overrides).unwrap();
    json["format"] = 1.into();
    fs::write(table.dir.path().join("steering.json"), json.to_string()).unwrap();
    // The other routes find the transfer in the history.
    let others = Vec::from_iter(ROUTES.into_iter().filter(|it| *it != Name));
    assert_eq!(table.confirming_routes(|_, _| ()), [&others[..]; 2]);
}

#[test]
fn a_withdrawal_covers_the_message_of_a_file_between_its_search_and_its_hold() {
    let table = Table::new();
    block_on(async {
        let (store, names) = (&table.fixture.store, table.services());
        store.wait_ready(tokio::time::Instant::now() + Duration::from_secs(60)).await.unwrap();
        for (kind, is_held) in
            [(ImportKind::Line, false), (ImportKind::Row, false), (ImportKind::Handoff, true)]
        {
            let of = TopicAndName { topic: "T".into(), name: format!("{kind:?}") };
            let mut imported = hold(DUE, b"x");
            imported.set_name(&of.name, Stamp { time: 1_000_000, store: 1 });
            let messages = vec![NamedImport::of(&imported, kind).unwrap()];
            let (name, verdict) = names.judge_imports(messages).await.unwrap().remove(0);
            assert_eq!(verdict, ImportVerdict::Hold);
            let below = Stamp { time: 2_000_000, store: 1 };
            let withdrawal = NameWithdrawal::new(below, WithdrawalCause::Replace, Actor::default());
            names.run_here(&[NameStep::new(of, NameAction::Withdraw(withdrawal))]).await;
            assert_eq!(name.unless_withdrawn(imported, drop).is_ok(), is_held);
        }
    });
    table.fixture.close();
}
