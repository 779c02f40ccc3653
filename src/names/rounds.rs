//! Runs steps at every proxy. The steps of concurrent sends form a round, which is one attempt of
//! the coordinator. So they share a request to each peer, and a search for floors.

use std::sync::Weak;

use futures_util::future::BoxFuture;
use hyper::Method;
use tokio::sync::oneshot;

use super::NameService;
use super::one_exchange::coverage_of;
use crate::api::changes::Results;
use crate::api::client::Request;
use crate::api::names::{MAX_STEPS, NameResult, NameResults, NameStep, NameSteps};
use crate::api::problem::Problem;
use crate::api::{Merged, path};
use crate::coordinator::{
    ChangeResponse, Coordinator, CopyChange, Kind, RoundRequest, Verdict, change_in_rounds,
};
use crate::peers::Extent;
use crate::util::deadline::Deadline;
use crate::util::rounds::Rounds;

/// Several rounds keep a slow message from delaying all sends. The limit bounds peer connections.
pub(super) const MAX_CONCURRENT_ROUNDS: usize = 8;
/// A round takes no further send once it has this many steps.
pub(super) const ROUND_STEPS: usize = 1_024;

const _: () = assert!(ROUND_STEPS + crate::intercept::batch::MAX_NAMES <= MAX_STEPS);

/// The steps come back with their results, in case they must be repeated.
type Job = (Vec<NameStep>, oneshot::Sender<(Vec<NameStep>, Vec<NameResult>)>);

/// Running requests are limited. The job of one that has timed out is dropped with the next round.
pub(super) type RoundQueue = Rounds<Job>;

impl NameService {
    /// A round is as slow as its slowest step, so withdrawals are grouped by what they wait for.
    /// A step cannot leave a running round, because a repeat would not report a late cancel.
    pub(super) fn rounds_for(&self, found: &[NameResult], has_cancel: bool) -> &RoundQueue {
        if found.iter().any(|it| it.is_due) {
            &self.due_rounds
        } else if has_cancel || found.iter().any(|it| it.pending > 0) {
            &self.write_rounds
        } else {
            &self.send_rounds
        }
    }

    /// Returns one result for each step. The deadline ends only the repeats across a handover.
    pub(super) async fn run_everywhere(
        &self,
        queue: &RoundQueue,
        steps: Vec<NameStep>,
        deadline: Deadline,
    ) -> Vec<NameResult> {
        let shares_search = steps.iter().any(|it| it.wants_floor() || it.wants_ending());
        let results = if steps.is_empty() || (self.is_alone() && !shares_search) {
            Box::pin(self.run_here(&steps)).await.results
        } else {
            self.run_in_rounds(queue, steps, deadline).await
        };
        results.into_iter().map(NameResult::into_final).collect()
    }

    /// For background work of any size. Runs one round at a time, and returns one result for each step.
    pub(super) async fn run_in_turn(
        &self,
        queue: &RoundQueue,
        steps: &[NameStep],
    ) -> Vec<NameResult> {
        let mut results = Vec::with_capacity(steps.len());
        for round in steps.chunks(ROUND_STEPS) {
            results.extend(self.run_everywhere(queue, round.to_vec(), Deadline::NONE).await);
        }
        results
    }

    async fn run_in_rounds(
        &self,
        queue: &RoundQueue,
        steps: Vec<NameStep>,
        deadline: Deadline,
    ) -> Vec<NameResult> {
        let count = steps.len();
        let mut request = QueuedSteps { service: self, queue, steps, results: None };
        change_in_rounds(&self.peers, &mut request, deadline).await;
        let stopping = || vec![NameResult::undecided("the proxy is stopping"); count];
        request.results.unwrap_or_else(stopping)
    }

    fn join_round(
        &self,
        queue: &RoundQueue,
        steps: Vec<NameStep>,
    ) -> oneshot::Receiver<(Vec<NameStep>, Vec<NameResult>)> {
        let (reply, results) = oneshot::channel();
        let has_room = |jobs: &[Job]| jobs.iter().map(|it| it.0.len()).sum::<usize>() < ROUND_STEPS;
        let service = self.this.clone();
        queue.submit((steps, reply), has_room, || |jobs| Self::run_jobs(service, jobs));
        results
    }

    /// Boxed, because a round's request can join rounds itself.
    fn run_jobs(service: Weak<Self>, jobs: Vec<Job>) -> BoxFuture<'static, ()> {
        Box::pin(Self::run_round(service, jobs))
    }

    async fn run_round(service: Weak<Self>, jobs: Vec<Job>) {
        let (mut steps, mut callers) = (Vec::new(), Vec::new());
        for (own, reply) in jobs.into_iter().filter(|(_, reply)| !reply.is_closed()) {
            callers.push((own.len(), reply));
            steps.extend(own);
        }
        let Some(service) = service.upgrade().filter(|_| !steps.is_empty()) else { return };
        let body = NameSteps { steps, latest_half: service.table.latest_half() };
        let round = NameRound { service: &service, body };
        let mut peers = service.peers.fan_out().for_messages(Extent::Names);
        let mut results = match Coordinator::new(&mut peers).change_once(&round).await {
            Ok(verdict) => results_of(verdict),
            Err(problem) => vec![NameResult::undecided(problem); round.body.steps.len()],
        };
        let is_conclusive = coverage_of(&peers).is_conclusive();
        results
            .iter_mut()
            .for_each(|it| it.needs_no_withdrawal &= is_conclusive && it.undecided.is_none());
        service.table.raise_latest_half(results.iter().map(|it| it.latest_half).max().unwrap_or(0));
        let mut answered = round.body.steps.into_iter().zip(results);
        for (count, reply) in callers {
            drop(reply.send(answered.by_ref().take(count).unzip()));
        }
    }
}

/// What is missing from the verdict goes into each result, because they have different callers.
fn results_of(Verdict { merged, unsearched, .. }: Verdict<NameResults>) -> Vec<NameResult> {
    let mut missing = Merged::complete(());
    let mut results = missing.add_missing(merged).into_results();
    missing.problems.extend(unsearched);
    if let Err(cause) = missing.into_complete() {
        for result in &mut results {
            result.undecided.get_or_insert_with(|| cause.to_string());
        }
    }
    results
}

/// The steps of one request.
struct QueuedSteps<'a> {
    service: &'a NameService,
    queue: &'a RoundQueue,
    steps: Vec<NameStep>,
    /// Those of all its rounds so far.
    results: Option<Vec<NameResult>>,
}

impl RoundRequest for QueuedSteps<'_> {
    async fn attempt(&mut self) -> bool {
        let round = self.service.join_round(self.queue, std::mem::take(&mut self.steps));
        let Ok((steps, mut results)) = round.await else { return true };
        if let Some(earlier) = self.results.take() {
            results =
                earlier.into_iter().zip(results).map(|(it, next)| it.followed_by(next)).collect();
        }
        let is_final = results.iter().all(|it| it.undecided.is_none() && !it.has_moved);
        (self.steps, self.results) = (steps, Some(results));
        is_final
    }
}

struct NameRound<'a> {
    service: &'a NameService,
    body: NameSteps,
}

impl Kind for NameRound<'_> {
    type Part = NameResults;

    async fn run_here(&self) -> Result<NameResults, Problem> {
        Ok(self.service.run_here(&self.body.steps).await)
    }

    fn request(&self, _peer: &str) -> Request {
        Request::new(Method::POST, path::NAMES).json(&self.body)
    }

    /// Copies have the name of their original.
    fn copies(&self) -> Option<CopyChange<'_>> {
        None
    }
}

/// A step has one result for all messages of its name.
impl ChangeResponse for NameResults {
    fn results(&mut self) -> impl Iterator<Item = &mut Results> {
        std::iter::empty()
    }

    /// A name can always have a further message.
    fn lacks_match(&mut self) -> bool {
        true
    }

    fn has_message_in_transit(&mut self) -> bool {
        self.results.iter().any(|it| it.is_transferring || it.has_moved)
    }

    fn add_repeat(&mut self, repeat: Self) {
        self.append_exchange(repeat);
    }
}
