//! The coordinator's rules, with a scripted kind of request and one scripted peer.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use super::*;
use crate::api::changes::{Changed, MessageResult, Transferred};
use crate::api::client::{ClientError, Response};
use crate::api::journal::JournalScope;
use crate::api::messages::MatchedBy;
use crate::clock::simulate_boot;
use crate::peers::{Candidate, PeerJournal, ScopeSnapshot, Transport};

const PEER: &str = "10.0.0.2:9878";
/// When a request that began with its deadline makes its last attempt, if every peer responds.
const LAST_ATTEMPT: Duration = Duration::from_millis(2_675);

/// The peer's response to each request. `None`, or the end of the script, is silence.
#[derive(Clone)]
pub(crate) struct ScriptedPeer(Arc<Mutex<VecDeque<Option<Bytes>>>>);

impl ScriptedPeer {
    pub(crate) fn new<T: Serialize>(script: impl IntoIterator<Item = Option<T>>) -> Self {
        let encode = |body: T| Bytes::from(serde_json::to_vec(&body).unwrap());
        Self(Arc::new(Mutex::new(script.into_iter().map(|it| it.map(encode)).collect())))
    }

    /// This proxy owns its own journal, and cannot read those in `unread`.
    pub(crate) fn group(&self, unread: &[&str]) -> Arc<Peers> {
        let scope = JournalScope {
            name: "a".to_owned(),
            owned: ["a".to_owned()].into(),
            unread: unread.iter().map(|it| (*it).to_owned()).collect(),
            ..JournalScope::default()
        };
        self.group_with(move || scope.clone())
    }

    fn group_with(&self, scope: impl Fn() -> JournalScope + Send + Sync + 'static) -> Arc<Peers> {
        let peers = Peers::with_transport(&[PEER.parse().unwrap()], self.clone());
        peers.set_journal(PeerJournal {
            scope: Box::new(move |_| Some(ScopeSnapshot { scope: scope(), checks: Vec::new() })),
            is_unused: Box::new(|_| ready(false).boxed()),
            is_in_group: false,
            has_standbys: false,
        });
        peers
    }

    pub(crate) fn unused_responses(&self) -> usize {
        self.0.lock().len()
    }
}

impl Transport for ScriptedPeer {
    fn send<'a>(
        &'a self,
        _peer: &'a Candidate,
        _request: &'a Request,
        _limit: Duration,
    ) -> BoxFuture<'a, Result<Response, ClientError>> {
        let body = self.0.lock().pop_front().flatten();
        let response = body.map(|body| Response(hyper::Response::new(body)));
        ready(response.ok_or_else(|| ClientError::NoResponse(anyhow::anyhow!("silent")))).boxed()
    }
}

/// Has the same local results in every attempt.
struct ScriptedChange {
    local: Results,
    is_repeatable: bool,
}

impl Kind for ScriptedChange {
    type Part = Changed;

    async fn run_here(&self) -> Result<Changed, Problem> {
        Ok(changed(self.local.clone()))
    }

    fn request(&self, _peer: &str) -> Request {
        Request::get("/")
    }

    fn copies(&self) -> Option<CopyChange<'_>> {
        None
    }

    fn is_repeatable(&self) -> bool {
        self.is_repeatable
    }
}

struct Group {
    all: Arc<Peers>,
    peers: FanOut,
    peer: ScriptedPeer,
}

impl Group {
    fn new(script: Vec<Option<Results>>, unread: &[&str]) -> Self {
        simulate_boot(Some(Instant::now()));
        let peer = ScriptedPeer::new(script.into_iter().map(|it| it.map(changed)));
        let peers = peer.group(unread);
        Self::of(peers, peer)
    }

    fn of(all: Arc<Peers>, peer: ScriptedPeer) -> Self {
        let peers = FanOut::new(&all, None, Duration::from_secs(1)).for_messages(Extent::Names);
        Self { all, peers, peer }
    }

    /// The peer responds, and this proxy's journal has no owner for `time`.
    fn in_handback(time: Duration) -> Self {
        let started = Instant::now();
        simulate_boot(Some(started));
        let peer = ScriptedPeer::new((0..1_000).map(|_| Some(changed(nothing()))));
        let peers = peer.group_with(move || {
            let mut scope = JournalScope { name: "a".to_owned(), ..JournalScope::default() };
            let state =
                if started.elapsed() < time { &mut scope.changing } else { &mut scope.owned };
            state.insert("a".to_owned());
            scope
        });
        Self::of(peers, peer)
    }

    /// Returns whether the cancel is confirmed, and how long it has taken from now on.
    async fn cancel(&self, arrival: Instant) -> (bool, Duration) {
        let mut peers = self.peers.clone().until(Deadline::from_arrival(arrival));
        let change = ScriptedChange { local: result(Outcome::Cancelled), is_repeatable: true };
        let started = Instant::now();
        let verdict = Coordinator::new(&mut peers).change(&change).await.unwrap();
        (verdict.is_confirmed, started.elapsed())
    }

    async fn change(&mut self, local: Results, is_repeatable: bool) -> Verdict<Changed> {
        let change = ScriptedChange { local, is_repeatable };
        Coordinator::new(&mut self.peers).change(&change).await.unwrap()
    }

    fn unused_responses(&self) -> usize {
        self.peer.unused_responses()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        simulate_boot(None);
    }
}

fn changed(results: Results) -> Changed {
    Changed::new(MatchedBy::Id, results)
}

fn nothing() -> Results {
    Results::default()
}

fn result(outcome: Outcome) -> Results {
    let message = MessageResult { id: "A1".to_owned(), outcome, ..MessageResult::default() };
    Results { messages: vec![message], ..nothing() }
}

fn transferred() -> Results {
    let transfer = Transferred { id: "A1".to_owned(), to: PEER.to_owned(), accepted_ms: None };
    Results { transferred: vec![transfer], ..nothing() }
}

fn summary(verdict: &Verdict<Changed>) -> (Vec<Outcome>, bool) {
    let messages = &verdict.merged.body.results.messages;
    (messages.iter().map(|it| it.outcome).collect(), verdict.is_confirmed)
}

#[tokio::test(start_paused = true)]
async fn a_message_in_transit_is_asked_for_once_more() {
    let cancelled = || Some(result(Outcome::Cancelled));
    for (script, expected) in [
        (vec![Some(nothing()), cancelled()], (vec![Outcome::Cancelled], true)),
        (vec![Some(nothing()), Some(nothing()), cancelled()], (vec![Outcome::Undecided], false)),
    ] {
        let verdict = Group::new(script, &[]).change(transferred(), true).await;
        assert_eq!(summary(&verdict), expected);
    }
}

/// Its message arrives at this proxy after the first exchange.
#[derive(Default)]
struct ArrivingChange {
    has_arrived: AtomicBool,
}

impl Kind for ArrivingChange {
    type Part = Changed;

    async fn run_here(&self) -> Result<Changed, Problem> {
        let has_arrived = self.has_arrived.swap(true, Ordering::Relaxed);
        Ok(changed(if has_arrived { result(Outcome::Cancelled) } else { nothing() }))
    }

    fn request(&self, _peer: &str) -> Request {
        Request::get("/")
    }

    fn copies(&self) -> Option<CopyChange<'_>> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_exchange_that_an_owner_misses_is_partial_but_keeps_its_results() {
    let (mut group, change) =
        (Group::new(vec![Some(transferred())], &[]), ArrivingChange::default());
    let verdict = Coordinator::new(&mut group.peers).change_once(&change).await.unwrap();
    assert_eq!(summary(&verdict), (vec![Outcome::Cancelled], false));
    assert_eq!(verdict.merged.unanswered, [PEER]);
}

#[tokio::test(start_paused = true)]
async fn a_change_is_repeated_until_the_missing_owner_responds() {
    let mut group = Group::new(vec![None, None, Some(result(Outcome::Cancelled)), None], &[]);
    assert_eq!(summary(&group.change(nothing(), true).await), (vec![Outcome::Cancelled], true));
    assert_eq!(group.unused_responses(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_the_first_requests_wait_for_a_lost_owner() {
    let mut group = Group::new(Vec::new(), &[]);
    for wait in [Duration::from_millis(1_500), Duration::ZERO] {
        let started = Instant::now();
        let verdict = group.change(result(Outcome::Cancelled), true).await;
        assert_eq!(summary(&verdict), (vec![Outcome::Cancelled], false));
        assert_eq!(verdict.merged.unanswered, [PEER]);
        assert!((wait..wait + 2 * REPEAT_INTERVAL).contains(&started.elapsed()), "{wait:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_handback_leaves_no_cancel_unconfirmed() {
    for handback in [1_600, 2_200, 2_650].map(Duration::from_millis) {
        let group = Group::in_handback(handback);
        let cancel_after = async |delay: Duration| {
            sleep(delay).await;
            assert_eq!(group.cancel(Instant::now()).await, (true, handback - delay));
        };
        join_all([0, 500, 1_550].map(Duration::from_millis).map(cancel_after)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn earlier_waits_of_a_request_shorten_its_repeats() {
    let (group, arrival) = (Group::in_handback(Duration::MAX), Instant::now());
    let at_gate = Duration::from_secs(1);
    sleep(at_gate).await;
    assert_eq!(group.cancel(arrival).await, (false, LAST_ATTEMPT - at_gate));
}

#[tokio::test(start_paused = true)]
async fn requests_stop_waiting_for_a_journal_that_gets_no_owner() {
    let group = Group::in_handback(Duration::MAX);
    for wait in [LAST_ATTEMPT, Duration::from_secs(3) - LAST_ATTEMPT, Duration::ZERO] {
        assert_eq!(group.cancel(Instant::now()).await, (false, wait));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unread_journal_gets_only_the_wait_of_a_fault() {
    let (mut group, started) = (Group::new(vec![Some(nothing()); 200], &["b"]), Instant::now());
    assert!(!group.change(nothing(), true).await.is_confirmed);
    assert_eq!(started.elapsed(), Duration::from_millis(1_500));
}

/// Its attempts succeed from this time on.
struct SucceedsAt(Instant);

impl RoundRequest for SucceedsAt {
    async fn attempt(&mut self) -> bool {
        Instant::now() >= self.0
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_joins_rounds_until_its_deadline() {
    for (handback, expected) in [(2_200, 2_200), (9_000, 2_675)] {
        let (group, started) = (Group::in_handback(Duration::MAX), Instant::now());
        let mut request = SucceedsAt(started + Duration::from_millis(handback));
        // Some round has seen the handback.
        let change = ScriptedChange { local: nothing(), is_repeatable: true };
        Coordinator::new(&mut group.peers.clone()).change_once(&change).await.unwrap();
        change_in_rounds(&group.all, &mut request, Deadline::from_arrival(started)).await;
        assert_eq!(started.elapsed(), Duration::from_millis(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn nested_changes_share_one_wait() {
    // Each group has its own handover, and so would wait in full.
    let [mut outer, mut first, mut second] = [(); 3].map(|()| Group::in_handback(Duration::MAX));
    let started = Instant::now();
    let change = ScriptedChange { local: result(Outcome::Cancelled), is_repeatable: true };
    let mut coordinator = Coordinator::new(&mut outer.peers);
    for group in [&mut first, &mut second] {
        let verdict = coordinator.change_nested(&mut group.peers, &change).await.unwrap();
        assert!(!verdict.is_confirmed);
        assert_eq!(started.elapsed(), LAST_ATTEMPT);
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_that_is_not_repeatable_asks_once() {
    for first in [None, Some(nothing())] {
        let mut group = Group::new(vec![first, Some(result(Outcome::Cancelled))], &[]);
        let verdict = group.change(transferred(), false).await;
        assert_eq!(summary(&verdict), (vec![Outcome::Undecided], false));
        assert_eq!(group.unused_responses(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unread_journal_matters_only_if_nothing_matches() {
    for (local, has_match) in [(result(Outcome::Cancelled), true), (nothing(), false)] {
        let verdict = Group::new(vec![Some(nothing())], &["b"]).change(local, false).await;
        assert_eq!((verdict.is_confirmed, verdict.unsearched.is_none()), (has_match, has_match));
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_is_repeated_until_the_missing_owner_responds() {
    let mut group = Group::new(vec![None, Some(nothing()), None], &[]);
    let (request, local) = (Request::get("/"), || ready(Ok(changed(nothing()))));
    let all = Coordinator::new(&mut group.peers).read(&request, local).await;
    assert_eq!((all.bodies.len(), all.unanswered.len(), group.unused_responses()), (2, 0, 1));
}
