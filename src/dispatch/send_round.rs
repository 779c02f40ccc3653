//! Sends a round: the messages that a lane started together. Its requests are sent sequentially to
//! preserve their order. Messages are combined during a burst, or once the round turns out slow.
//!
//! A rejected batch is split and retried immediately, without counting as a rejection of its
//! messages. Driven by [`super::broker_worker`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::batch_support::BatchTarget;
use super::batching::{Combine, SendGroup, pack};
use super::classify::{Judgement, judge, judge_batch, judge_batch_of_one};
use super::forward::forbid_topic_creation;
use super::send_attempt::{Classifier, SendJob, SendOutcome, deliver};
use crate::clock::Clock;
use crate::metrics::{ByWhy, Why};
use crate::remoting::command::Command;
use crate::upstream::broker_stores::may_have_new_store;
use crate::upstream::client::Client;

/// A message below this size is never too large for a single-message batch.
const SAFE_BATCH_BYTES: usize = 64 << 10;
/// A round combines its messages if this many requests remain after [`SLOW_ROUND`].
const SLOW_ROUND_REQUESTS: usize = 16;
const SLOW_ROUND: Duration = Duration::from_millis(50);

pub(super) struct SendRound {
    client: Client,
    /// Set if the broker supports batches.
    target: Option<Arc<BatchTarget>>,
    groups: VecDeque<SendGroup>,
    /// When to combine the remaining messages. `None` once they were combined or split.
    combine_at: Option<Instant>,
}

/// The result of one request in a round.
pub(super) struct RequestResult {
    pub(super) jobs: Vec<SendJob>,
    pub(super) outcome: SendOutcome,
    /// The unsent remainder of the round.
    pub(super) rest: SendRound,
    /// Set if the broker accepted a plain send after rejecting the same message in a batch.
    pub(super) batch_rejected_by: Option<Arc<BatchTarget>>,
    pub(super) batch_accepted: bool,
}

impl SendRound {
    /// `messages` pairs each job with its single send request.
    pub(super) fn new(
        messages: Vec<(SendJob, Command)>,
        client: Client,
        target: Option<Arc<BatchTarget>>,
    ) -> Self {
        let in_burst = messages.iter().any(|(job, _)| job.attempt.in_burst);
        let combine = if in_burst { Combine::AnyBornTime } else { Combine::SameBornTime };
        let combine_at = (!in_burst).then(|| Instant::now() + SLOW_ROUND);
        let mut groups = pack(messages, target.as_deref(), combine);
        let can_share = Some(groups.iter().any(SendGroup::is_batch));
        for job in groups.iter_mut().flat_map(|group| &mut group.jobs) {
            job.can_share = can_share;
        }
        Self { client, target, groups, combine_at }
    }

    fn combine_if_slow(&mut self) {
        if self.groups.len() >= SLOW_ROUND_REQUESTS
            && self.combine_at.take_if(|at| *at <= Instant::now()).is_some()
        {
            let rest = std::mem::take(&mut self.groups);
            let messages = rest.into_iter().flat_map(SendGroup::into_messages);
            self.groups = pack(messages, self.target.as_deref(), Combine::AnyBornTime);
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.groups.is_empty()
    }

    /// Abandons the round and returns its unsent jobs.
    pub(super) fn into_jobs(self) -> impl Iterator<Item = SendJob> {
        self.groups.into_iter().flat_map(|group| group.jobs)
    }

    /// Sends the next request, which is enqueued on the first poll.
    pub(super) async fn send_next(
        mut self,
        clock: Arc<dyn Clock>,
        retries: ByWhy,
    ) -> RequestResult {
        let mut jobs = Vec::new();
        let mut outcome = SendOutcome::NotStarted;
        let mut batch_rejected_by = None;
        let mut batch_accepted = false;
        self.combine_if_slow();
        while let Some(mut group) = self.groups.pop_front() {
            outcome = self.send(&group, &*clock).await;
            if outcome.is_denied() && group.use_fallback() {
                outcome = self.send(&group, &*clock).await;
            }
            if outcome.is_topic_missing()
                && let [job] = &mut group.jobs[..]
                && !job.may_create_topic
                && Box::pin(may_have_new_store(&self.client, job.accepted_ms)).await
            {
                // The topic was lost with the broker's store, not deleted.
                job.may_create_topic = true;
                outcome = self.send(&group, &*clock).await;
            }
            group.jobs.iter_mut().for_each(|job| job.maybe_stored |= outcome.is_maybe_stored());
            if let SendOutcome::Judged { position: Some((queue, first)), .. } = outcome {
                for (job, offset) in group.jobs.iter_mut().zip(first..) {
                    job.stored_at = Some((queue, offset));
                }
            }
            if let SendOutcome::Judged { judgement: Judgement::Apart, .. } = outcome {
                self.combine_at = None;
                let split_count = group.jobs.len() as u64;
                retries.get_or_create(&Why { why: "batch" }).inc_by(split_count);
                let later = std::mem::take(&mut self.groups);
                self.groups = group.split_rejected().into_iter().chain(later).collect();
                continue;
            }
            let stored =
                matches!(outcome, SendOutcome::Judged { judgement: Judgement::Stored { .. }, .. });
            batch_accepted = stored && group.is_batch();
            let accepts_batches =
                self.target.as_ref().is_some_and(|target| target.has_accepted_batch);
            let may_be_too_large =
                accepts_batches && group.jobs.iter().any(|job| job.bytes() >= SAFE_BATCH_BYTES);
            if stored && group.is_batch_fallback && !may_be_too_large {
                batch_rejected_by = self.target.take();
                let rest = std::mem::take(&mut self.groups);
                self.groups = rest.into_iter().flat_map(SendGroup::into_plain).collect();
            }
            jobs = group.jobs;
            break;
        }
        RequestResult { jobs, outcome, rest: self, batch_rejected_by, batch_accepted }
    }

    async fn send(&self, group: &SendGroup, clock: &dyn Clock) -> SendOutcome {
        let judge: Classifier = match (group.is_batch(), group.jobs.len()) {
            (false, _) => judge,
            (true, 1) => judge_batch_of_one,
            (true, _) => judge_batch,
        };
        let mut request = group.request(self.target.as_deref());
        if let Some(request) = &mut request
            && group.jobs.iter().all(|job| !job.may_create_topic)
        {
            forbid_topic_creation(&mut request.header);
        }
        match request.map(|request| self.client.sign(request, group.grant())) {
            Some(request) => deliver(&self.client, &group.jobs, request, judge, clock).await,
            None => SendOutcome::Judged {
                judgement: Judgement::Apart,
                maybe_stored: false,
                sent_at: Duration::ZERO,
                latency: Duration::ZERO,
                position: None,
            },
        }
    }
}
