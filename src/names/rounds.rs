//! Runs steps at every proxy. The steps of concurrent sends share a request to each peer,
//! and a search for floors.

use std::sync::Weak;

use futures_util::FutureExt;
use hyper::Method;
use tokio::sync::oneshot;

use super::NameService;
use crate::api::client::Request;
use crate::api::names::{MAX_STEPS, NameResult, NameStep, NameSteps};
use crate::api::{Merged, path};
use crate::peers::Extent;
use crate::util::rounds::Rounds;

/// Several rounds keep a slow message from delaying all sends. The limit bounds peer connections.
pub(super) const MAX_CONCURRENT_ROUNDS: usize = 8;
/// A round takes no further send once it has this many steps.
pub(super) const ROUND_STEPS: usize = 1_024;

const _: () = assert!(ROUND_STEPS + crate::intercept::batch::MAX_NAMES <= MAX_STEPS);

type Job = (Vec<NameStep>, oneshot::Sender<Vec<NameResult>>);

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

    pub(super) async fn run_once(
        &self,
        queue: &RoundQueue,
        steps: Vec<NameStep>,
    ) -> Vec<NameResult> {
        if steps.is_empty() {
            return Vec::new();
        } else if self.is_alone() && !steps.iter().any(|it| it.wants_floor() || it.wants_ending()) {
            return Box::pin(self.run_here(&steps)).await.results;
        }
        let count = steps.len();
        let (reply, results) = oneshot::channel();
        let has_room = |jobs: &[Job]| jobs.iter().map(|it| it.0.len()).sum::<usize>() < ROUND_STEPS;
        let service = self.this.clone();
        queue.submit((steps, reply), has_room, || |jobs| Self::run_jobs(service, jobs).boxed());
        let stopping = |_| vec![NameResult::undecided("the proxy is stopping"); count];
        results.await.unwrap_or_else(stopping)
    }

    async fn run_jobs(service: Weak<Self>, jobs: Vec<Job>) {
        let (mut steps, mut replies) = (Vec::new(), Vec::new());
        for (own, reply) in jobs.into_iter().filter(|(_, reply)| !reply.is_closed()) {
            replies.push((own.len(), reply));
            steps.extend(own);
        }
        let Some(service) = service.upgrade().filter(|_| !steps.is_empty()) else { return };
        let mut results = service.run_round(steps).await.into_iter();
        for (count, reply) in replies {
            drop(reply.send(results.by_ref().take(count).collect()));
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
        let mut missing = Merged::complete(());
        let mut results = match responses.merge() {
            Ok(merged) => missing.add_missing(merged).into_results(),
            Err(problem) => return vec![NameResult::undecided(problem); steps.steps.len()],
        };
        self.table.raise_latest_half(results.iter().map(|it| it.latest_half).max().unwrap_or(0));
        missing.problems.extend(peers.unsearched());
        if let Err(cause) = missing.into_complete() {
            for result in &mut results {
                result.undecided.get_or_insert_with(|| cause.to_string());
            }
        }
        results
    }
}
