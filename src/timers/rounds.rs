//! Runs concurrent cancels together: one lookup, one request to each peer and one sync.
//!
//! A round handles the keys that have exactly one message in the group. Any other step leaves it,
//! and its caller continues alone.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use hyper::Method;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use super::change::RECALL_TIMEOUT;
use super::recall::{RecallRequest, query_of};
use super::resolve::Operation;
use super::target::{SearchScope, Target};
use super::timer::Timer;
use super::{CHANGE_TIMEOUT, TimerService};
use crate::api::cancel_steps::{
    CancelStep, CancelSteps, ForwardedStep, MAX_CANCEL_STEPS, StepResults,
};
use crate::api::changes::Results;
use crate::api::client::Request;
use crate::api::copies::SendIdentity;
use crate::api::path;
use crate::clock::EpochMs;
use crate::domain::actor::Actor;
use crate::net::fence::FenceToken;
use crate::peers::{Extent, FanOut, LOCAL, Missing, Peers, SHORT_TIMEOUT, ScopeSnapshot};
use crate::store::{Found, KeyQuery, SoleMatch};
use crate::util::rounds::Rounds;
use crate::util::slowdown::RequestTimeout;

/// Leaves a step enough time to run alone afterwards.
const SELECT_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(200);
/// A slower step must not delay the response to a peer. It continues, and the peer repeats it.
const FORWARDED_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(100);
/// A message that is due sooner may be in flight, and would delay the response to a peer.
const MIN_DELAY_MS: i64 = 1_000;

pub(crate) enum RoundOutcome {
    /// Every proxy has contributed, and the results are not empty.
    Done(Results),
    /// The caller must continue alone. It need not wait for these peers again.
    Left { unanswered: BTreeSet<Missing> },
}

impl RoundOutcome {
    /// Without results, prepares `peers` for continuing alone.
    pub(crate) fn into_results(self, peers: &mut FanOut) -> Option<Results> {
        match self {
            Self::Done(results) => return Some(results),
            Self::Left { unanswered } => peers.skip(unanswered),
        }
        None
    }
}

/// Must not block.
type Reply = Box<dyn FnOnce(&CancelStep, RoundOutcome) + Send + Sync>;

/// It leaves its round when it is dropped.
struct QueuedStep {
    step: CancelStep,
    actor: Actor,
    /// For the peers. `None`: the proxy's own token.
    token: Option<String>,
    fence: FenceToken,
    reply: Option<Reply>,
}

impl QueuedStep {
    fn reply(&mut self, outcome: RoundOutcome) {
        if let Some(reply) = self.reply.take() {
            reply(&self.step, outcome);
        }
    }
}

impl Drop for QueuedStep {
    fn drop(&mut self) {
        self.reply(RoundOutcome::Left { unanswered: BTreeSet::new() });
    }
}

pub(crate) struct CancelRounds {
    timers: Arc<TimerService>,
    peers: Arc<Peers>,
    /// Each step belongs to a running request, whose number is limited.
    rounds: Rounds<QueuedStep>,
}

impl CancelRounds {
    pub(crate) fn new(timers: Arc<TimerService>, peers: Arc<Peers>) -> Arc<Self> {
        Arc::new(Self { timers, peers, rounds: Rounds::new(Semaphore::MAX_PERMITS) })
    }

    /// Like [`Self::submit`], for a caller that has a task.
    pub(crate) async fn join(
        self: &Arc<Self>,
        step: CancelStep,
        actor: Actor,
        token: Option<String>,
        fence: FenceToken,
    ) -> Option<RoundOutcome> {
        let (sender, outcome) = oneshot::channel();
        self.submit(step, actor, token, fence, Box::new(|_, outcome| drop(sender.send(outcome))));
        outcome.await.ok()
    }

    pub(crate) fn submit(
        self: &Arc<Self>,
        step: CancelStep,
        actor: Actor,
        token: Option<String>,
        fence: FenceToken,
        reply: Reply,
    ) {
        let (this, step) =
            (Arc::clone(self), QueuedStep { step, actor, token, fence, reply: Some(reply) });
        let has_room = |steps: &[_]| steps.len() < MAX_CANCEL_STEPS;
        self.rounds.submit(step, has_room, || |steps| this.run(steps).boxed());
    }

    async fn run(self: Arc<Self>, mut steps: Vec<QueuedStep>) {
        steps.retain(|it| !it.fence.is_fenced());
        // The remaining steps have equal fence tokens.
        let Some(fence) = steps.first().map(|it| it.fence.clone()) else { return };
        let mut by_token: HashMap<_, Vec<_>> = HashMap::new();
        for mut step in steps {
            by_token.entry(step.token.take()).or_default().push(step);
        }
        let groups = by_token.into_iter().map(|(token, steps)| self.run_group(token, steps));
        fence.guard(join_all(groups)).await;
    }

    async fn run_group(&self, token: Option<String>, steps: Vec<QueuedStep>) {
        let started = Instant::now();
        let token = token.or_else(|| self.peers.own_token());
        let mut peers =
            FanOut::new(&self.peers, token, SHORT_TIMEOUT.get()).for_messages(Extent::Names);
        let scope = peers.own_scope();
        let requests = steps.iter().map(|it| (&it.step, &it.actor)).collect();
        let selected = self.timers.select_steps(requests).await;
        let mut steps =
            Vec::from_iter(steps.into_iter().zip(selected).filter_map(|(step, own)| {
                Some((step, own.filter(|it| it.timer.is_some() || peers.may_delegate())?))
            }));
        if steps.is_empty() {
            return;
        }
        let remote = ask_peers(&mut peers, scope.as_ref(), &steps).await;
        let local =
            steps.iter().zip(&remote).filter(|((_, own), it)| own.timer.is_some() && it.is_some());
        self.timers.store.expect_cancels(local.count());
        let finish = async |((step, own), remote): (&mut (QueuedStep, _), _)| {
            let deadline = match step.step {
                CancelStep::Recall(_) => started + RECALL_TIMEOUT.get(),
                CancelStep::Key { .. } => Instant::now() + CHANGE_TIMEOUT.get(),
            };
            let results = self.add_local(own, remote, deadline).await;
            step.reply(match results {
                Some(results) if !scope.iter().any(ScopeSnapshot::has_missed) => {
                    RoundOutcome::Done(results)
                }
                _ => RoundOutcome::Left { unanswered: peers.unanswered().clone() },
            });
        };
        join_all(steps.iter_mut().zip(remote).map(finish)).await;
    }

    async fn add_local(
        &self,
        own: &mut SelectedStep,
        remote: Option<Results>,
        deadline: Instant,
    ) -> Option<Results> {
        let remote = remote?;
        let mut results = self.timers.cancel_step(own, deadline).await?;
        if self.peers.is_enabled() {
            results.label(LOCAL);
        }
        results.extend(remote);
        let has_message = results.messages.iter().any(|it| !it.id.is_empty());
        if has_message { Some(results) } else { None }
    }
}

/// The peers' results for each step.
async fn ask_peers(
    peers: &mut FanOut,
    scope: Option<&ScopeSnapshot>,
    steps: &[(QueuedStep, SelectedStep)],
) -> Vec<Option<Results>> {
    let request = |may_delegate: bool| {
        let steps = steps.iter().map(|(queued, own)| ForwardedStep {
            step: queued.step.clone(),
            may_cancel: may_delegate && own.timer.is_none(),
            actor: queued.actor.clone(),
        });
        Request::new(Method::POST, path::CANCEL_STEPS).json(&CancelSteps { steps: steps.collect() })
    };
    let responses = peers.ask_after_search(scope, request).await;
    let is_complete = responses.errors.is_empty() && responses.unanswered.is_empty();
    let result = if is_complete { Some(Results::default()) } else { None };
    let empty = StepResults(vec![result; steps.len()]);
    responses.with_local(Ok(empty)).merge().map(|it| it.body.0).unwrap_or_default()
}

// === This proxy's part of a round ===

/// A step whose key has at most one message at this proxy.
struct SelectedStep {
    targets: [Target; 1],
    timer: Option<Timer>,
    actor: Actor,
}

impl TimerService {
    pub(crate) fn may_be_in_flight(&self, record: &Found) -> bool {
        record.held.hold.due_ms <= self.now_ms() + MIN_DELAY_MS
    }

    /// Runs the steps of a peer's round.
    pub(crate) async fn run_steps(&self, steps: &[ForwardedStep]) -> StepResults {
        let deadline = Instant::now() + CHANGE_TIMEOUT.get();
        let requests = steps.iter().map(|it| (&it.step, &it.actor)).collect();
        let mut selected = self.select_steps(requests).await;
        for (own, step) in selected.iter_mut().zip(steps) {
            own.take_if(|it| it.timer.is_some() && !step.may_cancel);
        }
        self.store.expect_cancels(selected.iter().flatten().flat_map(|it| &it.timer).count());
        let cancel = async |it: &mut Option<_>| {
            timeout(FORWARDED_TIMEOUT.get(), self.cancel_step(it.as_mut()?, deadline)).await.ok()?
        };
        StepResults(join_all(selected.iter_mut().map(cancel)).await)
    }

    /// Gives `None` for each step that would have to wait, to choose or to read the history.
    async fn select_steps(&self, steps: Vec<(&CancelStep, &Actor)>) -> Vec<Option<SelectedStep>> {
        let (mut targets, queries): (Vec<_>, Vec<_>) =
            steps.iter().map(|(step, _)| search_for(step)).unzip();
        // The history matters if it may have a delivered copy, or a transfer.
        let history_until_ms = match self.has_recent_transfers() {
            true => EpochMs::MAX,
            false => SendIdentity::due_at(self.settings.attempts.recent_ms()).copy_due_times().end,
        };
        let search = async {
            self.begin_change(&mut targets, Duration::ZERO).await;
            self.store.current().find_sole_matches(queries, history_until_ms).await.ok()
        };
        let found = timeout(SELECT_TIMEOUT.get(), search).await.ok().flatten();
        let mut found = found.into_iter().flatten();
        let select = |((step, actor), mut target): ((&CancelStep, &Actor), Target)| {
            let sole_match = found.next()?;
            if target.cause.is_some() {
                return None;
            }
            let timer = match sole_match {
                SoleMatch::None => None,
                SoleMatch::One(record) if !self.may_be_in_flight(&record) => {
                    let timer: Timer = record.into();
                    if self.blocked_state(&timer).is_some() {
                        return None;
                    }
                    target.search_scope = self.search_scope_of(step, actor, &timer)?;
                    Some(timer)
                }
                SoleMatch::One(_) | SoleMatch::Unknown => return None,
            };
            Some(SelectedStep { targets: [target], timer, actor: actor.clone() })
        };
        steps.into_iter().zip(targets).map(select).collect()
    }

    /// `None` if a recall may be meant for another message.
    fn search_scope_of(
        &self,
        step: &CancelStep,
        actor: &Actor,
        timer: &Timer,
    ) -> Option<SearchScope> {
        let CancelStep::Recall(recall) = step else { return Some(SearchScope::Pending) };
        if !RecallRequest::new(self, recall, actor).is_target(timer) {
            return None;
        }
        Some(SearchScope::of_send([timer]))
    }

    /// `None` if the message has moved to another proxy.
    async fn cancel_step(
        &self,
        SelectedStep { targets, timer, actor }: &mut SelectedStep,
        deadline: Instant,
    ) -> Option<Results> {
        let cancel = Operation::Cancel(actor);
        self.execute_change(cancel, targets, timer.as_mut_slice(), deadline).await;
        let results = self.results_of(cancel, &targets[0], timer.iter());
        if results.transferred.is_empty() { Some(results) } else { None }
    }
}

fn search_for(step: &CancelStep) -> (Target, KeyQuery) {
    match step {
        CancelStep::Recall(recall) => (Target::of_recall(recall), query_of(recall)),
        CancelStep::Key { topic, key } => {
            let (topic, key) = (Some(topic.as_bytes()), key.as_bytes());
            (Target::key(topic, key), KeyQuery::any_key(topic, key))
        }
    }
}
