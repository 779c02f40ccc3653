//! Runs concurrent cancels together: one lookup, one request to each peer and one sync.
//!
//! A round handles the keys that have exactly one message in the group, while every owner responds
//! and that message is not in transit. Any other step leaves it, and its caller continues alone.
//! Without peers, a step ends in a callback of the store.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join_all;
use hyper::Method;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::api::cancel_steps::{
    CancelStep, CancelSteps, ForwardedStep, MAX_CANCEL_STEPS, StepResults,
};
use crate::api::changes::Results;
use crate::api::client::Request;
use crate::api::path;
use crate::domain::actor::Actor;
use crate::net::fence::FenceToken;
use crate::peers::{Extent, FanOut, LOCAL, Missing, Peers, SHORT_TIMEOUT, ScopeSnapshot};
use crate::timers::{CHANGE_TIMEOUT, RECALL_TIMEOUT, ScopeVersion, SelectedStep, TimerService};
use crate::util::deadline::Deadline;
use crate::util::rounds::Rounds;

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
    deadline: Deadline,
    reply: Option<Reply>,
}

impl QueuedStep {
    /// When a cancel that starts now is undecided. Its round began at `started`.
    fn deadline(&self, started: Instant) -> Instant {
        self.deadline.cap(match self.step {
            CancelStep::Recall(_) => started + RECALL_TIMEOUT.get(),
            CancelStep::Key { .. } => Instant::now() + CHANGE_TIMEOUT.get(),
        })
    }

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
        let rounds = Rounds::new(Semaphore::MAX_PERMITS).lingering_if(peers.is_enabled());
        Arc::new(Self { timers, peers, rounds })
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
        let reply: Reply = Box::new(|_, outcome| drop(sender.send(outcome)));
        self.submit(step, actor, token, fence, Deadline::NONE, reply);
        outcome.await.ok()
    }

    pub(crate) fn submit(
        self: &Arc<Self>,
        step: CancelStep,
        actor: Actor,
        token: Option<String>,
        fence: FenceToken,
        deadline: Deadline,
        reply: Reply,
    ) {
        let (this, step) = (
            Arc::clone(self),
            QueuedStep { step, actor, token, fence, deadline, reply: Some(reply) },
        );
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
        let fast_scope = self.timers.fast_path_scope().filter(|_| !peers.has_peers());
        let requests = steps.iter().map(|it| (&it.step, &it.actor)).collect();
        let selected = self.timers.select_steps(requests).await;
        let mut remaining = Vec::with_capacity(steps.len());
        remaining.extend(steps.into_iter().zip(selected).filter_map(|(step, own)| {
            Some((step, own.filter(|it| it.has_message() || peers.may_delegate())?))
        }));
        let steps = remaining;
        if steps.is_empty() {
            return;
        }
        let remote = ask_peers(&mut peers, scope.as_ref(), &steps).await;
        let local =
            steps.iter().zip(&remote).filter(|((_, own), it)| own.has_message() && it.is_some());
        self.timers.store.expect_cancels(local.count());
        let (fast, mut others) = (TaskTracker::new(), Vec::new());
        for ((step, own), remote) in steps.into_iter().zip(remote) {
            match fast_scope {
                Some(scope) if remote.is_some() && self.timers.may_cancel_step_at_once(&own) => {
                    self.cancel_at_once(step, own, scope, started, &fast);
                }
                _ => others.push((step, own, remote)),
            }
        }
        let finish = async |(step, own, remote): &mut (QueuedStep, _, Option<Results>)| {
            let results = self.add_local(own, remote.take(), step.deadline(started)).await;
            step.reply(match results {
                Some(results) if !scope.iter().any(ScopeSnapshot::has_missed) => {
                    RoundOutcome::Done(results)
                }
                _ => RoundOutcome::Left { unanswered: peers.unanswered().clone() },
            });
        };
        join_all(others.iter_mut().map(finish)).await;
        // Meanwhile, the next round collects its steps.
        fast.close();
        fast.wait().await;
    }

    /// `running` counts the step until it has its reply.
    fn cancel_at_once(
        &self,
        mut step: QueuedStep,
        own: SelectedStep,
        scope: ScopeVersion,
        started: Instant,
        running: &TaskTracker,
    ) {
        let token = running.token();
        self.timers.cancel_step_at_once(own, scope, step.deadline(started), move |results| {
            if let Some(results) = results {
                step.reply(RoundOutcome::Done(results));
            }
            drop((step, token));
        });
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
        results.names_message().then_some(results)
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
            may_cancel: may_delegate && !own.has_message(),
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
