//! Runs steps at every proxy. The steps of concurrent sends share a request to each peer,
//! and a search for floors.

use std::sync::Arc;

use hyper::Method;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::NameService;
use crate::api::client::Request;
use crate::api::names::{MAX_STEPS, NameResult, NameStep, NameSteps};
use crate::api::{Merged, path};
use crate::peers::Extent;

/// Several rounds keep a slow message from delaying all sends. The limit bounds peer connections.
const MAX_CONCURRENT_ROUNDS: usize = 8;
/// A round takes no further send once it has this many steps.
pub(super) const ROUND_STEPS: usize = 1_024;
const MAX_QUEUED_SENDS: usize = 4_096;

const _: () = assert!(ROUND_STEPS + crate::intercept::batch::MAX_NAMES <= MAX_STEPS);

type Job = (Vec<NameStep>, oneshot::Sender<Vec<NameResult>>);

pub(super) struct RoundQueue(mpsc::Sender<Job>);

pub(super) struct RoundRunner(mpsc::Receiver<Job>);

impl RoundQueue {
    pub(super) fn new() -> (Self, RoundRunner) {
        let (sender, jobs) = mpsc::channel(MAX_QUEUED_SENDS);
        (Self(sender), RoundRunner(jobs))
    }

    async fn run(&self, steps: Vec<NameStep>) -> Vec<NameResult> {
        let count = steps.len();
        let (reply, results) = oneshot::channel();
        // If the task has ended, the reply is dropped with the job.
        drop(self.0.send((steps, reply)).await);
        let stopping = |_| vec![NameResult::undecided("the proxy is stopping"); count];
        results.await.unwrap_or_else(stopping)
    }
}

impl RoundRunner {
    pub(super) async fn run(mut self, service: Arc<NameService>) {
        let mut rounds = JoinSet::new();
        while let Some(first) = self.0.recv().await {
            while rounds.try_join_next().is_some() {}
            if rounds.len() == MAX_CONCURRENT_ROUNDS {
                rounds.join_next().await;
            }
            let mut steps = Vec::new();
            let mut replies = Vec::new();
            let mut next = Some(first);
            while let Some((own, reply)) = next {
                if !reply.is_closed() {
                    replies.push((own.len(), reply));
                    steps.extend(own);
                }
                next = (steps.len() < ROUND_STEPS).then(|| self.0.try_recv().ok()).flatten();
            }
            if steps.is_empty() {
                continue;
            }
            let service = Arc::clone(&service);
            rounds.spawn(async move {
                let mut results = service.run_round(steps).await.into_iter();
                for (count, reply) in replies {
                    drop(reply.send(results.by_ref().take(count).collect()));
                }
            });
        }
    }
}

impl NameService {
    pub(super) async fn run_once(
        &self,
        queue: &RoundQueue,
        steps: Vec<NameStep>,
    ) -> Vec<NameResult> {
        if steps.is_empty() {
            Vec::new()
        } else if self.is_alone() && !steps.iter().any(NameStep::wants_floor) {
            Box::pin(self.run_here(&steps)).await.results
        } else {
            queue.run(steps).await
        }
    }

    /// Returns one result for each step. A message in transit can be missed by both its owners, so
    /// the steps are then repeated.
    pub(super) async fn run_everywhere(
        &self,
        queue: &RoundQueue,
        steps: Vec<NameStep>,
    ) -> Vec<NameResult> {
        let wait = self.peers.handover_wait();
        let repeated = self.peers.is_enabled().then(|| steps.clone());
        let mut results = self.run_once(queue, steps).await;
        if let Some(steps) = repeated {
            let mut may_have_missed = results.iter().any(|it| it.is_transferring || it.has_moved);
            let is_undecided = |it: &NameResult| it.undecided.is_some() || it.has_moved;
            while std::mem::take(&mut may_have_missed)
                || (results.iter().any(is_undecided) && wait.should_repeat().await)
            {
                let repeated = self.run_once(queue, steps.clone()).await;
                for (first, second) in results.iter_mut().zip(repeated) {
                    *first = std::mem::take(first).followed_by(second);
                }
            }
        }
        results.into_iter().map(NameResult::into_final).collect()
    }

    async fn run_round(&self, steps: Vec<NameStep>) -> Vec<NameResult> {
        let mut peers = self.peers.fan_out().for_messages(Extent::Names);
        let steps = NameSteps { steps, latest_half: self.table.latest_half() };
        let request = Request::new(Method::POST, path::NAMES);
        let request = if peers.has_peers() { request.json(&steps) } else { request };
        let local = async { Ok(self.run_here(&steps.steps).await) };
        let responses = peers.gather(&request, local).await;
        let older = responses.errors.iter().filter(|(_, problem)| problem.is_not_found());
        let older: Vec<_> = older
            .map(|(peer, _)| format!("{peer} runs a release that does not support named messages"))
            .collect();
        let (mut results, mut missing) = match responses.merge() {
            Ok(Merged { body, unanswered, problems }) => {
                (body.results, Merged { body: (), unanswered, problems })
            }
            Err(problem) => return vec![NameResult::undecided(problem); steps.steps.len()],
        };
        self.table.raise_latest_half(results.iter().map(|it| it.latest_half).max().unwrap_or(0));
        missing.problems.extend(older.into_iter().chain(peers.unsearched()));
        if let Err(cause) = missing.into_complete() {
            for result in &mut results {
                result.undecided.get_or_insert_with(|| cause.clone());
            }
        }
        results
    }
}
